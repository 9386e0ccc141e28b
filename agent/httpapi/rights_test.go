package httpapi

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
	"lictor/test/harness/routetable"
)

// fakeTokens implements Tokens. The zero value has no access control.
type fakeTokens struct {
	control handler.AccessControl

	tokensMu sync.Mutex // guards the fields below
	slots    map[tokens.Slot]string
	callers  map[string]*acl.Caller // by secret
}

func (f *fakeTokens) AccessControl() handler.AccessControl {
	if !f.control.Enabled {
		return handler.AccessControl{DefaultPolicy: "allow"}
	}
	return f.control
}

func (f *fakeTokens) Authorize(_ context.Context, secret string) (*acl.Caller, error) {
	f.tokensMu.Lock()
	defer f.tokensMu.Unlock()
	if !f.control.Enabled {
		return acl.Unrestricted(), nil
	}
	if c := f.callers[secret]; c != nil {
		return c, nil
	}
	return nil, wire.ErrACLNotFound
}

func (f *fakeTokens) TokenFor(slot tokens.Slot) (string, tokens.Slot) {
	f.tokensMu.Lock()
	defer f.tokensMu.Unlock()
	return f.slots[slot], slot
}

func (f *fakeTokens) SetToken(slot tokens.Slot, secret string) error {
	f.tokensMu.Lock()
	defer f.tokensMu.Unlock()
	if f.slots == nil {
		f.slots = map[tokens.Slot]string{}
	}
	f.slots[slot] = secret
	return nil
}

// holder is a token for tests: its secret is also its accessor ID.
func (f *fakeTokens) holder(secret string, rules ...acl.Rule) {
	f.tokensMu.Lock()
	defer f.tokensMu.Unlock()
	if f.callers == nil {
		f.callers = map[string]*acl.Caller{}
	}
	c := acl.NewCaller(secret, acl.Merge(acl.Deny, rules))
	c.Anonymous = secret == ""
	f.callers[secret] = c
}

// controlled returns a fake agent with access control. The anonymous token permits nothing.
func controlled(t testing.TB, n int) *fake {
	t.Helper()
	f := newFake(t, n)
	f.control = handler.AccessControl{Enabled: true, DefaultPolicy: "deny"}
	f.holder("")
	return f
}

// Every route says who decides about the token of a request. The tests have their own table, so that
// every change must be made twice.
func TestWhatATokenMustPermit(t *testing.T) {
	a, _ := serve(t, Config{}, false)
	values := map[routetable.Right]right{
		routetable.NoRightNeeded: noRightNeeded, routetable.ByServers: byServers, routetable.ByHandler: byHandler,
		routetable.AgentRights: agentRights, routetable.NodeRights: nodeRights, routetable.OperatorRights: operatorRights,
		routetable.ACLRights: aclRights,
	}
	for _, row := range a.table() {
		if want := routetable.Find(row.path).Right; want == "" || row.right != values[want] {
			t.Errorf("%s has another right than its row in test/harness/routetable/rows.go, which says %q", row.path, want)
		}
	}
	for _, r := range []right{{}, {by: 99}, {resource: acl.Agent}} {
		if err := a.authorize(&handler.Request{Request: httptest.NewRequest(http.MethodGet, "/", nil)}, &compiledRoute{route: route{right: r}}); err == nil {
			t.Errorf("a route with the right %+v is open", r)
		}
	}
}

// exact returns a rule for one name.
func exact(res acl.Resource, name string, level acl.Level) acl.Rule {
	return acl.Rule{Resource: res, Name: name, Level: level}
}

// everything returns rules that permit all, except for one resource.
func everythingBut(res acl.Resource) []acl.Rule {
	var rules []acl.Rule
	for r := acl.ACL; r <= acl.Session; r++ {
		if r != res {
			rules = append(rules, acl.Rule{Resource: r, Prefix: r.Named(), Level: acl.Write})
		}
	}
	for _, child := range []acl.Resource{acl.Mesh, acl.Peering} {
		rules = append(rules, exact(child, "", acl.Write))
	}
	return rules
}

// What this agent decides itself needs exactly the right in the table: no other right helps,
// and no other one is needed.
func TestRightsThatTheAgentDecides(t *testing.T) {
	t.Parallel()
	f := controlled(t, 3)
	_, addr := serve(t, Config{Backend: f, EnableDebug: true}, false)
	f.addService("web-1", "web")
	f.addCheck("web-ttl", "web-1")
	f.addCheck("disk", "")
	web, node, agent, operator := exact(acl.Service, "web", acl.Write), exact(acl.Node, "node-0", acl.Write), exact(acl.Agent, "node-0", acl.Write), exact(acl.Operator, "", acl.Write)
	reads := func(r acl.Rule) acl.Rule { r.Level = acl.Read; return r }
	for _, row := range []struct {
		request, body string
		needs         acl.Rule
	}{
		{"GET /v1/agent/self", "", reads(agent)},
		{"GET /v1/agent/encryption", "", reads(agent)},
		{"GET /v1/agent/metrics", "", reads(agent)},
		{"GET /v1/agent/host", "", reads(operator)},
		{"GET /debug/pprof/symbol", "", reads(operator)},
		{"PUT /v1/agent/join/10.0.0.1", "", agent},
		{"PUT /v1/agent/leave", "", agent},
		{"PUT /v1/agent/reload", "", agent},
		{"PUT /v1/agent/token/dns", `{"Token":"x"}`, agent},
		{"PUT /v1/agent/force-leave/node-1", "", operator},
		{"PUT /v1/operator/encryption/verify", "", operator},
		{"PUT /v1/agent/maintenance?enable=true", "", node},
		{"PUT /v1/agent/check/register", `{"Name":"load","TTL":"1m"}`, node},
		{"PUT /v1/agent/check/pass/disk", "", node},
		{"PUT /v1/agent/check/update/disk", `{"Status":"passing"}`, node},
		{"PUT /v1/agent/service/register", `{"Name":"web"}`, web},
		{"PUT /v1/agent/service/maintenance/web-1?enable=true", "", web},
		{"PUT /v1/agent/check/register", `{"Name":"ping","TTL":"1m","ServiceID":"web-1"}`, web},
		{"PUT /v1/agent/check/warn/web-ttl", "", web},
		{"GET /v1/agent/service/web-1", "", reads(web)},
		{"GET /v1/agent/health/service/id/web-1", "", reads(web)},
		{"GET /v1/agent/health/service/name/web", "", reads(web)},
		{"PUT /v1/event/fire/deploy", "", exact(acl.Event, "deploy", acl.Write)},
		{"GET /v1/acl/templated-policies", "", exact(acl.ACL, "", acl.Read)},
		{"GET /v1/acl/templated-policy/name/builtin/dns", "", exact(acl.ACL, "", acl.Read)},
		{"POST /v1/acl/templated-policy/preview/builtin/dns", "{}", exact(acl.ACL, "", acl.Read)},
		{"PUT /v1/agent/check/deregister/web-ttl", "", web},
		{"PUT /v1/agent/service/deregister/web-1", "", web},
		{"PUT /v1/agent/check/deregister/disk", "", node},
	} {
		weaker := row.needs
		weaker.Level--
		if weaker.Level == acl.List {
			weaker.Level = acl.Read
		}
		f.holder("weaker", append(everythingBut(row.needs.Resource), weaker)...)
		f.holder("enough", row.needs)
		method, path, _ := strings.Cut(row.request, " ")
		for _, c := range []struct{ token, want string }{
			{"", "anonymous token lacks permission"},
			{"unknown", "ACL not found"},
			{"weaker", "token with AccessorID 'weaker' lacks permission"},
			{"enough", ""},
		} {
			resp := do(t, method, "http://"+addr+path, row.body, "X-Consul-Token", c.token)
			body, _ := io.ReadAll(resp.Body)
			if strings.HasPrefix(path, "/debug/") && c.want != "" {
				if resp.StatusCode != http.StatusForbidden || len(body) > 0 {
					t.Errorf("%s with the token %q: %d %s", row.request, c.token, resp.StatusCode, body)
				}
				continue
			}
			status := http.StatusOK
			switch {
			case c.want != "":
				status = http.StatusForbidden
			case strings.HasPrefix(path, "/v1/agent/health/"): // the service is in maintenance
				status = http.StatusServiceUnavailable
			}
			if resp.StatusCode != status || !strings.Contains(string(body), c.want) {
				t.Errorf("%s with the token %q: %d %.200s, want %q", row.request, c.token, resp.StatusCode, body, c.want)
			}
			if got := resp.Header.Get("X-Consul-Default-Acl-Policy"); got != "deny" && !strings.HasPrefix(path, "/debug/") {
				t.Errorf("%s: the default policy is %q", row.request, got)
			}
		}
	}
}

// A registration cannot take the place of what belongs to somebody else.
func TestRegistrationsReplaceOnlyTheirOwn(t *testing.T) {
	t.Parallel()
	f := controlled(t, 1)
	_, addr := serve(t, Config{Backend: f}, false)
	f.addService("db", "db")
	f.addCheck("db-ttl", "db")
	f.addCheck("disk", "")
	f.holder("web", exact(acl.Service, "web", acl.Write))
	for what, body := range map[string]string{
		"service/register a service":                `{"ID":"db","Name":"web"}`,
		"service/register the check of a service":   `{"Name":"web","Check":{"CheckID":"db-ttl","TTL":"1m"}}`,
		"service/register a check of the node":      `{"Name":"web","Checks":[{"TTL":"1m"},{"CheckID":"disk","TTL":"1m"}]}`,
		"check/register a check of the node":        `{"Name":"disk","TTL":"1m","ServiceID":"web"}`,
		"check/register one for another service":    `{"Name":"x","TTL":"1m","ServiceID":"db"}`,
		"check/register the check of a service too": `{"ID":"db-ttl","Name":"x","TTL":"1m","ServiceID":"web"}`,
	} {
		path, _, _ := strings.Cut(what, " ")
		if resp := do(t, "PUT", "http://"+addr+"/v1/agent/"+path, body, "X-Consul-Token", "web"); resp.StatusCode != http.StatusForbidden {
			t.Errorf("%s: %d", what, resp.StatusCode)
		}
	}
	if resp := do(t, "PUT", "http://"+addr+"/v1/agent/service/register", `{"Name":"web","Check":{"TTL":"1m"}}`, "X-Consul-Token", "web"); resp.StatusCode != http.StatusOK {
		t.Errorf("its own service: %d", resp.StatusCode)
	}
}

// Lists that this agent answers have only what the caller may read, and say if something is
// missing, also to callers without a token.
func TestListsAreFiltered(t *testing.T) {
	t.Parallel()
	f := controlled(t, 3)
	_, addr := serve(t, Config{Backend: f}, false)
	f.events = []wire.UserEvent{{ID: "1", Name: "deploy"}, {ID: "2", Name: "secret"}}
	f.addService("web-1", "web")
	f.addService("db-1", "db")
	f.addCheck("web-ttl", "web-1")
	f.addCheck("disk", "")
	f.holder("some", exact(acl.Node, "node-1", acl.Read), exact(acl.Service, "web", acl.Read), exact(acl.Event, "deploy", acl.Read))
	f.holder("all", everythingBut(0)...)
	for path, parts := range map[string][]string{ // what "some" sees, and then what it does not
		"/v1/agent/members":  {`"node-1"`, `"node-0"`},
		"/v1/agent/services": {`"web-1"`, `"db-1"`},
		"/v1/agent/checks":   {`"web-ttl"`, `"disk"`},
		"/v1/event/list":     {`"deploy"`, `"secret"`},
	} {
		for _, token := range []string{"all", "some", "", "all"} {
			resp := do(t, "GET", "http://"+addr+path, "", "X-Consul-Token", token)
			body, _ := io.ReadAll(resp.Body)
			sees := func(part string) bool { return strings.Contains(string(body), part) }
			if sees(parts[0]) != (token != "") || sees(parts[1]) != (token == "all") || resp.StatusCode != http.StatusOK {
				t.Errorf("%s with the token %q: %d %s", path, token, resp.StatusCode, body)
			}
			if got := resp.Header.Get("X-Consul-Results-Filtered-By-Acls"); (got == "true") != (token == "some") {
				t.Errorf("%s with the token %q: filtered is %q", path, token, got)
			}
			if got := resp.Header.Get("X-Lictor-Sees-Nothing"); (got == "true") != (token == "") {
				t.Errorf("%s with the token %q: sees nothing is %q", path, token, got)
			}
		}
	}
}

// A blocking query that this agent authorizes ends when the permissions for its answer change, and not for other rules.
func TestEditsEndOnlyTheWaitsThatTheyConcern(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := controlled(t, 1)
		f.addService("web-1", "web")
		events, web := exact(acl.Event, "deploy", acl.Read), exact(acl.Service, "web", acl.Read)
		f.holder("", events, web)
		agent := serveRemotely(t, Config{Backend: f})
		get := func(path string) func() string { return agent.connectWithBodies(1, false)("GET", path, nil) }
		hash := regexp.MustCompile(`"ContentHash":"(\w+)"`).FindStringSubmatch(get("/v1/agent/service/web-1")())[1]
		for _, step := range []struct {
			rules       []acl.Rule
			events, web string
		}{
			{[]acl.Rule{events, web, exact(acl.Key, "a", acl.Read)}, "waits", "waits"},
			{[]acl.Rule{web}, "200", "waits"},
			{[]acl.Rule{events}, "waits", "403"},
		} {
			f.holder("", events, web)
			forEvents, forWeb := get("/v1/event/list?index=1"), get("/v1/agent/service/web-1?hash="+hash)
			synctest.Wait()
			f.holder("", step.rules...)
			time.Sleep(acl.RecheckEvery)
			if !strings.HasPrefix(forEvents(), step.events) || !strings.HasPrefix(forWeb(), step.web) {
				t.Errorf("with %v: got %.50s and %.50s, want %s and %s", step.rules, forEvents(), forWeb(), step.events, step.web)
			}
		}
	})
}
