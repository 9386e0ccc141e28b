package access

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode"

	"lictor/agent/acl"
	"lictor/test/harness"
	"lictor/test/harness/routetable"
)

// statedRoute is one method of a route in the manual.
type statedRoute struct {
	request string   // such as "GET /v1/kv/KEY"
	rights  []string // such as "key:read"
}

// statedRoutes returns the routes for which the manual names rights.
func statedRoutes(t *testing.T) (routes []statedRoute) {
	page, err := os.ReadFile("../../docs/reference/http-api.md")
	harness.Must(t, err)
	path, right := regexp.MustCompile("/v1/[^`]+"), regexp.MustCompile(`\w+:\w+`)
	for _, row := range regexp.MustCompile("(?m)^\\| ([A-Z/]+ `/v1/.*?) \\| (`[^|]*) \\|").FindAllStringSubmatch(string(page), -1) {
		for group := range strings.SplitSeq(row[1], "; ") {
			methods, paths, _ := strings.Cut(group, " ")
			for method := range strings.SplitSeq(methods, "/") {
				level := "write"
				if method == http.MethodGet {
					level = "read"
				}
				rights := right.FindAllString(strings.ReplaceAll(row[2], "read/write", level), -1)
				for _, p := range path.FindAllString(paths, -1) {
					routes = append(routes, statedRoute{method + " " + p, rights})
				}
			}
		}
	}
	if len(routes) < 100 {
		t.Fatalf("found only %d routes in the manual", len(routes))
	}
	return routes
}

// notTried matches the requests that would stop the agent or never end, and the changes of mesh data, which nobody may make. Without
// data from Consul, there is no mesh data to hide either: the table of rights in agent/server covers these reads.
var notTried = regexp.MustCompile(`/v1/(agent/(leave|monitor|metrics/stream)|config|connect/intentions)|PUT /v1/connect/ca/`)

// hideSilently has the requests whose answer omits an object without saying so in a header.
var hideSilently = []string{"GET /v1/session/info/ID", "GET /v1/query"}

const unknownID = "11111111-2222-3333-4444-555555555555"

// sampleFor returns the query string and the body for a request of the manual, from the route's row.
func sampleFor(request string) routetable.Sample {
	method, path, _ := strings.Cut(request, " ")
	return routetable.Find(strings.TrimRightFunc(path, unicode.IsUpper)).Samples[method]
}

// The rights that the manual names for a route are enough, and each of them is necessary.
func TestRightsAsStated(t *testing.T) {
	t.Parallel()
	a := harness.NewChecked(t).AddServer("server")
	harness.Configure(t, a, harness.Keys{"bootstrap_expect": 1, "encrypt": harness.GossipKey, "acl": harness.Keys{"enabled": true, "default_policy": "deny",
		"tokens": harness.Keys{"initial_management": harness.RootToken, "default": harness.RootToken}}},
		harness.TLSFiles, harness.VerifyKeys(true, true, true)) // join tokens need TLS
	ca := harness.MustCA(t, "CA")
	harness.PutTLSFiles(t, a, harness.Issue(t, ca, "server.dc1.consul"), ca)
	harness.Must(t, a.Start())
	harness.Await(t, "a write", func() error { _, err := a.Do("PUT", "/v1/kv/KEY", nil); return err })
	create(t, a, "PUT", "/v1/agent/service/register", `{"Name": "web", "Connect": {"Native": true}, "Check": {"CheckID": "web", "TTL": "1h"}}`)
	harness.Await(t, "the check in the catalog", func() error {
		if checks, err := a.Get("/v1/health/checks/web"); !strings.Contains(string(checks), `"web"`) {
			return fmt.Errorf("got the checks %s and the error %v, want the check web", checks, err)
		}
		return nil
	})
	session := create(t, a, "PUT", "/v1/session/create", `{"NodeChecks": []}`).ID
	query := create(t, a, "POST", "/v1/query", `{"Name": "web", "Service": {"Service": "web"}}`).ID
	area := create(t, a, "POST", "/v1/operator/area", `{"PeerDatacenter": "dc2", "UseTLS": true}`).ID
	create(t, a, "PUT", "/v1/agent/service/register", `{"Name": "spare"}`)
	create(t, a, "PUT", "/v1/agent/check/register", `{"Name": "spare", "TTL": "1h", "ServiceID": "web"}`)
	createACL := func(kind, name string) string {
		return create(t, a, "PUT", "/v1/acl/"+kind, fmt.Sprintf(`{"Name": %q}`, name)).ID
	}
	createACL("policy", "NAME")
	createACL("role", "NAME")
	names := strings.NewReplacer("policy/ID", "policy/"+createACL("policy", "spare"), "role/ID", "role/"+createACL("role", "spare"),
		"acl/token/ID", "acl/token/"+create(t, a, "PUT", "/v1/acl/token", "{}").AccessorID, "KIND", "dns",
		"templated-policy/name/NAME", "templated-policy/name/builtin/dns", "preview/NAME", "preview/builtin/dns",
		"deregister/ID", "deregister/spare", "renew/ID", "renew/"+session,
		"service/ID", "service/web", "id/ID", "id/web", "info/ID", "info/"+session, "query/ID", "query/"+query,
		"leave/NODE", "leave/other", "revoke/NODE", "revoke/other", "evict/NODE", "evict/other", "ADDRESS", a.Addr(harness.LANPort),
		"pass/ID", "pass/web", "warn/ID", "warn/web", "fail/ID", "fail/web", "update/ID", "update/web", "maintenance/ID", "maintenance/web",
		"area/ID", "area/"+area, "ID", unknownID, "NODE", a.Name, "SERVICE", "web", "STATE", "any")

	tokens := map[string]string{} // by their rules
	try := func(request string, rights []string) (refused bool, err error) {
		rules := rulesFor(rights)
		if tokens[rules] == "" {
			policy := create(t, a, "PUT", "/v1/acl/policy", fmt.Sprintf(`{"Name": "p%d", "Rules": %q}`, len(tokens), rules))
			tokens[rules] = create(t, a, "PUT", "/v1/acl/token", fmt.Sprintf(`{"Policies": [{"ID": %q}]}`, policy.ID)).SecretID
		}
		method, path, _ := strings.Cut(names.Replace(request), " ")
		valid := sampleFor(request)
		if method != http.MethodGet {
			valid.Body = cmp.Or(valid.Body, "{}")
		}
		answer, header, err := a.Request(t.Context(), method, path+"?token="+tokens[rules]+valid.Query, []byte(valid.Body))
		if _, answered := errors.AsType[*harness.StatusError](err); err != nil && !answered {
			t.Fatalf("%s: got %v, want a response", request, err)
		}
		hidden := header.Get("X-Consul-Results-Filtered-By-Acls") != "" || header.Get("X-Lictor-Sees-Nothing") != ""
		if slices.Contains(hideSilently, request) {
			hidden = strings.TrimSpace(string(answer)) == "[]"
		}
		return hidden || strings.Contains(fmt.Sprint(err), "Permission denied"), err
	}
	for _, route := range statedRoutes(t) {
		if notTried.MatchString(route.request) {
			continue
		}
		for i, right := range route.rights {
			weaker := slices.Clone(route.rights)
			weaker[i] = strings.NewReplacer(":write", ":read", ":read", ":deny").Replace(right)
			if refused, err := try(route.request, weaker); !refused {
				t.Errorf("%s does not need %s: %v", route.request, right, err)
			}
		}
		refused, err := try(route.request, route.rights)
		failure, failed := errors.AsType[*harness.StatusError](err)
		switch want := sampleFor(route.request); {
		case refused:
			t.Errorf("%s needs more than %v: %v", route.request, route.rights, err)
		case want.Fails >= http.StatusInternalServerError && want.Says == "":
			t.Errorf("%s has Fails: %d in test/harness/routetable, want Says too", route.request, want.Fails)
		case want.Fails == 0 && failed:
			t.Errorf("%s is permitted, and returns %v; want success (see Samples in test/harness/routetable)", route.request, err)
		case want.Fails != 0 && (!failed || failure.Code != want.Fails || !strings.Contains(failure.Body, want.Says)):
			t.Errorf("%s is permitted, and returns %v; want status %d with %q (see Samples in test/harness/routetable)",
				route.request, err, want.Fails, want.Says)
		}
	}
}

// create makes an object with the agent's default token.
func create(t *testing.T, a *harness.Agent, method, path, body string) (made struct{ ID, AccessorID, SecretID string }) {
	t.Helper()
	answer, err := a.Do(method, path, []byte(body))
	harness.Must(t, err)
	if len(answer) > 0 {
		harness.Must(t, json.Unmarshal(answer, &made))
	}
	return made
}

// rulesFor returns a policy that gives rights such as "key:read" for all names.
func rulesFor(rights []string) (rules string) {
	for _, right := range rights {
		resource, level, _ := strings.Cut(right, ":")
		if acl.ParseResource(resource).Named() {
			rules += fmt.Sprintf("%s_prefix \"\" { policy = %q }\n", resource, level)
		} else {
			rules += fmt.Sprintf("%s = %q\n", resource, level)
		}
	}
	return rules
}
