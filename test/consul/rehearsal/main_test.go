// Package rehearsal_test shows with the real Consul what an operator relies on before and after a takeover: the rehearsal, and
// snapshots of Lictor that Consul restores.
package rehearsal_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"lictor/test/harness"
)

func TestMain(m *testing.M) {
	harness.Parallel(6)
	os.Exit(harness.Main(m))
}

type keys = map[string]any

const (
	management = "7a1b2c3d-0000-4000-8000-000000000001"
	reader     = "7a1b2c3d-0000-4000-8000-000000000002" // may read the keys below app/
	value      = "the-value-of-a-key"
)

var (
	must       = harness.Must
	accessKeys = keys{"acl": keys{"enabled": true, "default_policy": "deny", "tokens": keys{"master": management, "agent": management}}}
)

func newCluster(t *testing.T) *harness.Cluster {
	c := harness.New(t, t.TempDir())
	c.Token(management)
	return c
}

// startServer starts a server that is a cluster of its own, and waits until it leads. program is "" for Lictor.
func startServer(t *testing.T, c *harness.Cluster, name, program string, settings ...keys) *harness.Agent {
	t.Helper()
	s := c.AddServer(name)
	s.Alone = true
	s.Run(program)
	for _, set := range append(settings, keys{"bootstrap": true, "performance": keys{"raft_multiplier": 1}}) {
		s.Set(set)
	}
	must(t, s.Start())
	awaitServer(t, s)
	return s
}

// awaitServer waits until a server leads, has registered itself, and has its access control ready.
func awaitServer(t *testing.T, s *harness.Agent) {
	t.Helper()
	must(t, harness.Poll(s.Name+" to lead", func() error {
		var checks []any
		if err := s.GetJSON("/v1/health/node/"+s.Name+"?consistent", &checks); err != nil || len(checks) > 0 {
			return err
		}
		return fmt.Errorf("%s is not in the catalog", s.Name)
	}))
	// Old releases of Consul begin with legacy ACLs after each start. They leave them, and give tokens an accessor ID, in the background.
	must(t, harness.Poll(s.Name+" to know its management token", func() error {
		var token struct{ AccessorID string }
		err := s.GetJSON("/v1/acl/token/self", &token)
		switch {
		case err != nil && strings.Contains(err.Error(), "ACL support disabled"):
			return nil
		case err == nil && token.AccessorID == "":
			return errors.New("it has no accessor ID")
		}
		return err
	}))
}

// write changes something, and returns the ID in the answer if there is one.
func write(t *testing.T, a *harness.Agent, method, path, body string) string {
	t.Helper()
	b, err := a.Do(method, path, []byte(body))
	if err != nil {
		t.Fatalf("%s %s: %v", method, path, err)
	}
	var made struct{ ID string }
	json.Unmarshal(b, &made) // some answers are no object
	return made.ID
}

// fill gives a cluster objects of each kind. They are on a node without an agent, which no leader removes.
func fill(t *testing.T, a *harness.Agent) {
	t.Helper()
	put := func(path, body string) string { t.Helper(); return write(t, a, http.MethodPut, path, body) }
	for _, key := range []string{"app/a?flags=7", "app/b/", "other", "with%20space%3F", "%C3%A4", "gone"} {
		put("/v1/kv/"+key, value)
	}
	put("/v1/kv/empty", "")
	write(t, a, http.MethodDelete, "/v1/kv/gone", "")
	put("/v1/catalog/register", `{"Node": "ext", "Address": "192.0.2.1", "NodeMeta": {"rack": "7"}, "TaggedAddresses": {"wan": "192.0.2.2"},
		"Service": {"ID": "db1", "Service": "db", "Port": 5432, "Tags": ["b", "a"], "Meta": {"v": "1"}, "Weights": {"Passing": 3, "Warning": 1}},
		"Checks": [{"CheckID": "up", "Name": "up", "Status": "passing"}, {"CheckID": "db", "Name": "db", "ServiceID": "db1", "Status": "warning", "Output": "slow"}]}`)
	put("/v1/catalog/register", `{"Node": "ext", "SkipNodeUpdate": true, "Service": {"Service": "odd name/1"}}`)
	put("/v1/kv/lock?acquire="+put("/v1/session/create", `{"Node": "ext", "Name": "holder", "TTL": "1h", "NodeChecks": ["up"], "Behavior": "delete"}`), value)
	write(t, a, http.MethodPost, "/v1/query", `{"Name": "any-db", "Service": {"Service": "db", "Tags": ["a"]}}`)
	write(t, a, http.MethodPost, "/v1/query", `{"Name": "all-", "Template": {"Type": "name_prefix_match"}, "Service": {"Service": "${name.suffix}"}}`)
	if _, err := a.Get("/v1/acl/token/self"); err != nil {
		return // there is no access control
	}
	put("/v1/acl/policy", `{"Name": "app", "Rules": "key_prefix \"app/\" { policy = \"read\" }"}`)
	put("/v1/acl/role", `{"Name": "app", "Policies": [{"Name": "app"}], "ServiceIdentities": [{"ServiceName": "db"}]}`)
	put("/v1/acl/token", `{"AccessorID": "acce5502-0000-4000-8000-000000000002", "SecretID": "`+reader+`", "Roles": [{"Name": "app"}], "ExpirationTTL": "1h"}`)
}

// run runs a command against the HTTP API of an agent, and expects an exit status.
func run(t *testing.T, a *harness.Agent, status int, command []string, args ...string) harness.Result {
	t.Helper()
	line := append(append(command, "-http-addr="+a.Addr(harness.HTTPPort), "-token="+management), args...)
	r, err := a.CLI(a.Dir, line...)
	if err != nil || r.Code != status {
		t.Fatalf("%v at %s: exit status %d, %v\n%s%s", line, a.Name, r.Code, err, r.Stdout, r.Stderr)
	}
	return r
}
