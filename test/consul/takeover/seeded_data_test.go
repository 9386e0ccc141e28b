package takeover_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"lictor/test/harness"
)

// This file has the random writes of TestRandomTakeovers, and compares what the servers make of them.

// Each write is "METHOD PATH BODY". <a|b> is a random choice, and <kind> is the ID of some earlier object of that kind. The few names
// make many writes conflict with earlier ones, so that the servers refuse them, some only after they are in the log.
var (
	plainWrites = []string{
		`PUT /v1/kv/r/<a|b|c>?flags=<0|7> <x|y|>`,
		`PUT /v1/kv/r/<a|b|c>?cas=<0|1> z`,
		`PUT /v1/kv/r/<a|b|c>?<acquire|release>=<session> held`,
		`DELETE /v1/kv/r/<a|b|c|?recurse>`,
		`PUT /v1/catalog/register {"Node": "<n1|n2>", "Address": "192.0.2.<2|3>", "NodeMeta": {"k": "<x|y>"},
			"Service": {"Service": "<a|b>", "Port": <1|2>, "Tags": ["<x|y>"]}}`,
		`PUT /v1/catalog/register {"Node": "<n1|n2>", "Address": "192.0.2.2",
			"Check": {"Name": "<up|other>", "Status": "<passing|passing|critical>", "ServiceID": "<||a>"}}`,
		`PUT /v1/catalog/deregister {"Node": "<n1|n2>"<|, "ServiceID": "a"|, "CheckID": "up">}`,
		`PUT /v1/session/create {"Node": "<n1|n2|outside>", "NodeChecks": ["up"], "Behavior": "<release|delete>", "LockDelay": "0s"}`,
		`PUT /v1/session/destroy/<session>`,
		`PUT /v1/txn [{"KV": {"Verb": "set", "Key": "r/txn", "Flags": <1|2|3>}}, {"KV": {"Verb": "<get|check-not-exists|delete>", "Key": "r/<a|b>"}}]`,
		`PUT /v1/txn [{"Node": {"Verb": "<set|cas|delete>", "Node": {"Node": "<n1|n2>", "Address": "192.0.2.4"}}}]`,
		`PUT /v1/txn [{"Service": {"Verb": "<set|cas|delete>", "Node": "<n1|n2>", "Service": {"ID": "b", "Service": "b", "Port": 3}}}]`,
		`PUT /v1/txn [{"Check": {"Verb": "<set|cas|delete>", "Check": {"Node": "<n1|n2>", "CheckID": "up", "Name": "up", "Status": "passing"}}}]`,
		`POST /v1/query {"Name": "<a|b>", "Service": {"Service": "<a|b>"}<|, "Session": "<session>">}`,
		`PUT /v1/query/<query> {"Name": "<a|b|c>", "Service": {"Service": "c"}}`,
		`DELETE /v1/query/<query>`,
	}
	aclWrites = []string{
		`PUT /v1/acl/policy<||/<policy>> {"Name": "<a|b|c>", "Rules": "key \"<x|y>\" { policy = \"read\" }"}`,
		`PUT /v1/acl/role<||/<role>> {"Name": "<a|b>", "Policies": [{"Name": "<a|b|user>"}]}`,
		`PUT /v1/acl/token<||/<token>> {"Description": "<x|y>", "Policies": [{"Name": "<a|user>"}], "Roles": [{"Name": "<a|user>"}]}`,
		`DELETE /v1/acl/<policy/<policy>|role/<role>|token/<token>>`,
	}
	meshWrites = []string{
		`PUT /v1/config<|||?cas=0|?cas=1> {"Kind": "service-defaults", "Name": "<a|b>", "Protocol": "<http|http|tcp>"}`,
		`PUT /v1/config {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "<http|tcp>"}}`,
		`PUT /v1/config {"Kind": "service-router", "Name": "<a|b>", "Routes": [{"Match": {"HTTP": {"PathPrefix": "/<x|y>"}}}]}`,
		`PUT /v1/config {"Kind": "service-splitter", "Name": "<a|b>", "Splits": [{"Weight": 100, "Service": "<a|b>"}]}`,
		`PUT /v1/config {"Kind": "service-resolver", "Name": "<a|b>", "Redirect": {"Service": "<a|b>"}}`,
		`DELETE /v1/config/<proxy-defaults/global|service-<defaults|router|splitter|resolver>/<a|b>>`,
		`POST /v1/connect/intentions {"SourceName": "<a|b|*>", "DestinationName": "<a|b>", "Action": "<allow|deny>"}`,
		`PUT /v1/connect/intentions/<intentions> {"SourceName": "<a|b|*>", "DestinationName": "<a|b>", "Action": "<allow|deny>"}`,
		`DELETE /v1/connect/intentions/<intentions>`,
	}
)

// The reads that are compared. Each lacks only the parameter stale.
var (
	catalogReads = []string{"/v1/catalog/nodes?", "/v1/health/state/any?", "/v1/catalog/service/a?", "/v1/catalog/service/b?", "/v1/catalog/service/db?"}
	plainReads   = []string{"/v1/kv/?recurse&", "/v1/session/list?", "/v1/query?"}
	aclReads     = []string{"/v1/acl/policies?", "/v1/acl/roles?", "/v1/acl/tokens?"}
	meshReads    = []string{
		"/v1/config/service-defaults?", "/v1/config/proxy-defaults?", "/v1/config/service-router?", "/v1/config/service-splitter?",
		"/v1/config/service-resolver?", "/v1/connect/intentions?",
	}
)

// commonFields are the fields that Lictor and all releases of Consul show alike.
var commonFields = strings.Fields(`ID Name Key Value Flags Session LockIndex Behavior Node Address CheckID Status Service ServiceID ServiceName
	ServicePort ServiceTags Meta k AccessorID Policies Roles Kind Protocol Redirect SourceName DestinationName Action CreateIndex ModifyIndex`)

type randomData struct {
	*cluster
	random *rand.Rand
	ids    map[string][]string // of the objects that were created, by kind

	accepted, refused int
	acknowledged      int // the keys acknowledged/0 and upwards must exist
	// mesh has the answers of Consul to meshReads. It is nil if a server of Consul may have changed them since the last comparison.
	mesh map[string]string
}

func newRandomData(m *cluster, seed uint64) *randomData {
	return &randomData{cluster: m, random: rand.New(rand.NewPCG(seed, 1)), ids: map[string][]string{}}
}

func (d *randomData) String() string {
	return fmt.Sprintf("%d writes were accepted, and %d refused", d.accepted, d.refused)
}

func (d *randomData) consulServers() []*harness.Agent {
	return slices.DeleteFunc(slices.Clone(d.servers), func(s *harness.Agent) bool { return !s.RunsConsul() })
}

// placeholder matches the innermost <...>, and createdKind the kind of object in the path of a write.
var placeholder, createdKind = regexp.MustCompile(`<[^<>]*>`), regexp.MustCompile(`session|query|policy|role|token|intentions`)

func (d *randomData) expand(template string) string {
	for placeholder.MatchString(template) {
		template = placeholder.ReplaceAllStringFunc(template, func(found string) string {
			choices := strings.Split(strings.Trim(found, "<>"), "|")
			if len(choices) == 1 {
				ids := d.ids[choices[0]]
				choices = slices.Concat(ids[max(0, len(ids)-3):], []string{"00000000-0000-0000-0000-00000000dead"})
			}
			return choices[d.random.Uint64()%uint64(len(choices))] // one number for each choice, whichever writes have succeeded
		})
	}
	return template
}

// write sends some random writes, each to any agent that runs.
func (d *randomData) write() {
	templates := slices.Concat(plainWrites, meshWrites, meshWrites)
	if d.secured != nil {
		templates = append(templates, aclWrites...)
	}
	if len(d.consulServers()) > 0 {
		d.mesh = nil
	}
	agents := d.agents.Running()
	for range 30 {
		template := templates[d.random.IntN(len(templates))]
		method, rest, _ := strings.Cut(d.expand(template), " ")
		path, body, _ := strings.Cut(rest, " ")
		answer, err := agents[d.random.Uint64()%uint64(len(agents))].Do(method, path, []byte(body))
		if err != nil || strings.TrimSpace(string(answer)) == "false" {
			d.refused++
			continue
		}
		d.accepted++
		var created struct{ ID, AccessorID string }
		json.Unmarshal(answer, &created) // most answers have no ID
		if id, kind := created.ID+created.AccessorID, createdKind.FindString(path); id != "" && !slices.Contains(d.ids[kind], id) {
			d.ids[kind] = append(d.ids[kind], id)
		}
	}
}

// writeAcknowledged waits until the cluster accepts a write. From then on, compare demands that key.
func (d *randomData) writeAcknowledged(what string) {
	d.Helper()
	poll(d, what, func() error {
		_, err := d.client.Do(http.MethodPut, fmt.Sprint("/v1/kv/acknowledged/", d.acknowledged), nil)
		return err
	})
	d.acknowledged++
}

// compare waits until all servers have the same data. The servers of Consul must agree in every field, and have the mesh data that Consul
// had before. The others must agree in the commonFields.
func (d *randomData) compare() {
	d.Helper()
	d.writeAcknowledged("a write before the comparison")
	reads := slices.Concat(plainReads, catalogReads, meshReads)
	if d.secured != nil {
		reads = append(reads, aclReads...)
	}
	consuls := d.consulServers()
	mesh := map[string]string{}
	for _, path := range reads {
		poll(d, "equal answers to "+path+"stale", func() error {
			common, err := d.agreedAnswer(d.servers, path, func(field string) bool { return slices.Contains(commonFields, field) })
			if err != nil {
				return err
			}
			if n := strings.Count(common, `"acknowledged/`); path == plainReads[0] && n != d.acknowledged {
				return fmt.Errorf("%d of %d acknowledged keys are left", n, d.acknowledged)
			}
			whole, err := d.agreedAnswer(consuls, path, func(string) bool { return true })
			if slices.Contains(meshReads, path) {
				mesh[path] = whole
			}
			return err
		})
	}
	if len(consuls) == 0 {
		return
	}
	if d.mesh != nil && !maps.Equal(d.mesh, mesh) {
		d.Fatalf("Consul had this mesh data:\n%s\nand now it has:\n%s", d.mesh, mesh)
	}
	d.mesh = mesh
}

// agreedAnswer returns the answer of the servers to a stale read, with one object in each line, or an error if they differ.
func (d *randomData) agreedAnswer(servers []*harness.Agent, path string, isCompared func(field string) bool) (string, error) {
	renumbered := d.release.Before("1.10") && slices.Contains(catalogReads, path) // by a server that starts from a snapshot
	// Consul leaves old tags in the checks that a registration does not name, until it starts from a snapshot.
	mayHaveOldTags := strings.HasPrefix(path, "/v1/health/")
	var first []string
	for i, s := range servers {
		var objects []any
		if err := s.GetJSON(path+"stale", &objects); err != nil {
			return "", fmt.Errorf("%s: %w", s.Name, err)
		}
		var lines []string
		for _, object := range objects {
			line, err := json.Marshal(pruned(object, func(field string) bool {
				return isCompared(field) && !(renumbered && strings.HasSuffix(field, "Index")) && !(mayHaveOldTags && field == "ServiceTags")
			}))
			must(d, err)
			lines = append(lines, string(line))
		}
		if slices.Sort(lines); i == 0 {
			first = lines
		}
		if !slices.Equal(lines, first) {
			return "", errors.Join(onlyOn(servers[0], first, lines), onlyOn(s, lines, first))
		}
	}
	return strings.Join(first, "\n"), nil
}

func onlyOn(s *harness.Agent, own, others []string) error {
	own = slices.DeleteFunc(slices.Clone(own), func(line string) bool { return slices.Contains(others, line) })
	return fmt.Errorf("only on %s (Consul: %t): %s", s.Name, s.RunsConsul(), own)
}

// pruned returns a JSON value without the fields that are empty or not wanted.
func pruned(value any, isWanted func(field string) bool) any {
	switch value := value.(type) {
	case []any:
		for i := range value {
			value[i] = pruned(value[i], isWanted)
		}
	case map[string]any:
		maps.DeleteFunc(value, func(field string, inner any) bool {
			return !isWanted(field) || slices.Contains([]string{"", "<nil>", "[]", "map[]"}, fmt.Sprint(pruned(inner, isWanted)))
		})
	}
	return value
}
