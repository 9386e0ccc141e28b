package access

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/routetable"
)

// Callers without a token, and with one that permits one small thing, try all routes of an agent about things that are not
// theirs. Nothing changes.
func TestOutsidersChangeNothing(t *testing.T) {
	t.Parallel()
	a := harness.NewChecked(t).AddServer("server")
	harness.Configure(t, a, harness.Keys{"bootstrap_expect": 1, "acl": harness.Keys{"enabled": true, "default_policy": "deny",
		"tokens": harness.Keys{"initial_management": harness.RootToken, "default": harness.RootToken}}})
	harness.Must(t, a.Start())
	root := func(method, path, body string) (out map[string]string) { // the agent has this token for requests without one
		t.Helper()
		b, err := a.Do(method, path, []byte(body))
		harness.Must(t, err)
		_ = json.Unmarshal(b, &out) // some answers are no objects of texts
		return out
	}
	harness.Await(t, "a write", func() error { _, err := a.Do("PUT", "/v1/kv/secret/app", []byte("1")); return err })
	root("PUT", "/v1/agent/service/register", `{"ID":"db-1","Name":"db","Port":5432,"Check":{"CheckID":"db-ttl","TTL":"10h","Status":"passing"}}`)
	root("PUT", "/v1/agent/check/register", `{"ID":"disk","Name":"disk","TTL":"10h","Status":"passing"}`)
	root("PUT", "/v1/catalog/register", `{"Node":"ext","Address":"10.0.0.7","Service":{"ID":"mail","Service":"mail"},"Check":{"CheckID":"ping","Name":"ping","Status":"passing"}}`)
	session := root("PUT", "/v1/session/create", `{"Node":"ext","NodeChecks":["ping"],"TTL":"10h"}`)["ID"]
	query := root("POST", "/v1/query", `{"Name":"mails","Service":{"Service":"mail"}}`)["ID"]
	root("PUT", "/v1/acl/policy", `{"Name":"weak","Rules":"key \"mine\" { policy = \"write\" } service \"mine\" { policy = \"write\" }"}`)
	weak := root("PUT", "/v1/acl/token", `{"Policies":[{"Name":"weak"}]}`)["SecretID"]

	state := func() string {
		t.Helper()
		var all strings.Builder
		for _, path := range []string{
			"/v1/kv/?recurse", "/v1/catalog/nodes", "/v1/internal/ui/nodes", "/v1/health/state/any", "/v1/agent/services", "/v1/agent/checks", "/v1/session/list", "/v1/query",
			"/v1/acl/tokens", "/v1/acl/policies", "/v1/acl/roles", "/v1/acl/permitted?resource=key", "/v1/acl/auth-methods", "/v1/operator/autopilot/configuration", "/v1/operator/area", "/v1/event/list", "/v1/authority/join-tokens",
		} {
			b, err := a.Get(path)
			harness.Must(t, err)
			fmt.Fprintf(&all, "%s: %s\n", path, b)
		}
		return all.String()
	}
	harness.Await(t, "the agent's services in the catalog", func() error {
		if s := state(); !strings.Contains(s, `"ServiceID":"db-1"`) || !strings.Contains(s, `"CheckID":"disk"`) || !strings.Contains(s, "consul-network-segment") { // the last one is of its node
			return errors.New(s)
		}
		return nil
	})
	before := state()

	var routes, deregistrations []routetable.Request
	for _, row := range routetable.Rows {
		for _, r := range row.Requests() {
			switch {
			case strings.Contains(r.Path, "/deregister"):
				deregistrations = append(deregistrations, r)
			case row.NoBadInput == "" || r.Method != http.MethodGet:
				routes = append(routes, r)
			}
		}
	}
	routes = append(routes, deregistrations...) // they come last, so that the weak token removes the service that it may register
	bodies := []string{"",
		`{"Node":%[1]q,"Address":"10.0.0.8","ServiceID":%[1]q,"CheckID":%[1]q,"Name":%[1]q,"ID":%[1]q,"Status":"critical"}`,
		`{"Node":"ext","ServiceID":%[1]q}`, `{"Node":"ext","CheckID":%[1]q}`,
		`{"Name":"mine","ID":%[1]q}`, `{"Name":"mine","CheckID":%[1]q,"TTL":"1h"}`,
		`{"Node":"ext","SkipNodeUpdate":true,"Service":{"Service":"mine","ID":%[1]q}}`,
		`[{"Service":{"Verb":"delete","Node":"ext","Service":{"ID":%[1]q}}}]`, `[{"Check":{"Verb":"delete","Check":{"Node":"ext","CheckID":%[1]q}}}]`,
		`[{"KV":{"Verb":"delete","Key":%[1]q}}]`, `[{"Session":{"Verb":"delete","Session":{"ID":%[1]q}}}]`, `[{"Node":{"Verb":"delete","Node":{"Node":%[1]q}}}]`,
	}
	sent := map[[3]string]bool{} // many requests contain no name
	for _, name := range []string{"db-1", "db-ttl", "disk", "ext", "mail", "ping", "secret/app", session, query, a.Name} {
		spellings := []string{name, strings.ToUpper(name), " " + name + " "}
		if testing.Short() {
			spellings = spellings[:1]
		}
		for _, spelled := range spellings {
			for _, token := range []string{"anonymous", weak} {
				for _, row := range routes {
					path := strings.ReplaceAll(row.Path, "{}", strings.ReplaceAll(url.PathEscape(spelled), "%2F", "/"))
					path += map[bool]string{true: "&", false: "?"}[strings.Contains(path, "?")] + "token=" + token
					for _, body := range bodies {
						if body != "" {
							body = fmt.Sprintf(body, spelled)
						}
						if body != "" && !row.JSON {
							continue
						}
						if request := [3]string{row.Method, path, body}; !sent[request] {
							sent[request] = true
							_, _ = a.Do(row.Method, path, []byte(body)) // most are refused
						}
					}
				}
				if after := state(); after != before {
					t.Fatalf("with the token %q and the name %q, the state was and is\n%s\n%s", token, spelled, before, after)
				}
			}
		}
	}
}
