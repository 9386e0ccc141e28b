package ui

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/serf/coordinate"
	"lictor/agent/config"
	"lictor/agent/encryption"
	"lictor/internal/limit"
)

// api answers like the HTTP API of an agent: texts by method and path. It records the requests.
type api struct {
	answers  map[string]string
	asked    []string // method, path, and the token
	sent     string   // the body of the last request with one
	bodies   []string // those of all requests
	broken   string   // a path that answers with an error
	filtered bool     // answers lack something that the visitor may not see
	// index returns the index of an answer. It may wait until there is news. If it is nil, the index is 1.
	index func(r *http.Request) string
}

func (a *api) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.asked = append(a.asked, r.Method+" "+r.URL.Path+" "+r.Header.Get("X-Consul-Token"))
	if b, _ := io.ReadAll(r.Body); len(b) > 0 {
		a.sent, a.bodies = string(b), append(a.bodies, string(b))
	}
	index := "1"
	if a.index != nil {
		index = a.index(r)
	}
	w.Header().Set("X-Consul-Index", index)
	if a.filtered {
		w.Header().Set("X-Consul-Results-Filtered-By-Acls", "true")
	}
	text, ok := a.answers[r.Method+" "+r.URL.Path]
	switch {
	case r.URL.Path == a.broken, strings.Contains(text, `"Unanswered":true`) && !r.URL.Query().Has("explain"):
		w.WriteHeader(http.StatusInternalServerError)
		text = "No cluster leader"
	case !ok && strings.HasPrefix(r.URL.Path, "/v1/acl/"):
		w.WriteHeader(http.StatusForbidden)
	case !ok:
		w.WriteHeader(http.StatusNotFound)
	}
	io.WriteString(w, text)
}

// leftAt says when agents have left.
var leftAt = map[string]time.Time{"gone": time.Date(2026, 12, 21, 10, 0, 0, 0, time.UTC)}

func pagesOf(t testing.TB, answers map[string]string) (*UI, *api) {
	t.Helper()
	a := &api{answers: answers}
	u := New(Config{API: a, Path: "/ui/", Log: hclog.NewNullLogger(), Node: "n1", Datacenter: "dc1", Domain: "consul", DNSPort: 8600, Version: "1", Program: "lictor",
		LeftAt: func(node string) time.Time { return leftAt[node] }, Reports: func() *encryption.Gathered { return nil },
		ParseDuration: config.ParseFlagDuration})
	return u, a
}

// An agent parses a template only when somebody opens its page.
func TestAllTemplatesParse(t *testing.T) {
	u, _ := pagesOf(t, nil)
	for _, p := range u.pages {
		p.template()
	}
}

// ask sends a request from an address, with the cookies of an answer before, and the form token for them.
func ask(u *UI, from, method, path string, form url.Values, before *httptest.ResponseRecorder) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, "/ui/"+path, strings.NewReader(form.Encode()))
	r.RemoteAddr, r.Host = from, "127.0.0.1:8500"
	if form != nil {
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	if before != nil {
		for _, c := range before.Result().Cookies() {
			r.AddCookie(c)
		}
		r.Body = io.NopCloser(strings.NewReader(form.Encode() + "&" + formTokenField + "=" + u.visit(r).FormToken()))
	}
	w := httptest.NewRecorder()
	u.ServeHTTP(w, r)
	return w
}

const near, far, farther = "127.0.0.1:1000", "192.0.2.1:1000", "192.0.2.2:1000"

// The pages refuse nobody themselves. They call the API with the token of the visitor's login, or else without one.
func TestFormsGoToTheAPIWithTheLogin(t *testing.T) {
	u, a := pagesOf(t, map[string]string{"PUT /v1/kv/x": "true", "GET /v1/acl/token/self": "{}"})
	savesWith := func(what, from string, login *httptest.ResponseRecorder, token string) {
		t.Helper()
		w := ask(u, from, "POST", "keys/x", url.Values{"index": {"0"}, "value": {"v"}}, login)
		if last := a.asked[len(a.asked)-1]; w.Code != http.StatusSeeOther || last != "PUT /v1/kv/x "+token {
			t.Errorf("%s: status %d after %q", what, w.Code, last)
		}
	}
	savesWith("from the agent's machine", near, nil, "")
	savesWith("from afar", far, nil, "")
	login := ask(u, far, "POST", "access", url.Values{"token": {"secret"}}, nil)
	savesWith("after a login", far, login, "secret")
	if c := login.Header().Get("Set-Cookie"); strings.Contains(c, "secret") || !strings.Contains(c, "HttpOnly") || !strings.Contains(c, "SameSite=Strict") {
		t.Errorf("the cookie is %s", c)
	}
	savesWith("with the cookie of somebody else", farther, login, "")
	ask(u, far, "POST", "access/logout", url.Values{}, login)
	if w := ask(u, far, "POST", "access", url.Values{"token": {"anonymous"}}, nil); w.Code != http.StatusBadRequest {
		t.Errorf("a login with the token of everybody: %d", w.Code)
	}
	savesWith("after logging out", far, login, "")
}

func TestSessionsEnd(t *testing.T) {
	refusals := 0
	s := sessions{onLimit: func(limit.Name, error) { refusals++ }}
	from, elsewhere := source{addr: addrOf(far)}, source{addr: addrOf(near)}
	lives := func(id string, from source) bool {
		token, _ := s.token(id, from)
		return token != ""
	}
	other := s.begin("of somebody else", elsewhere)
	first := s.begin("first", from)
	s.byID[first].lastUsed = time.Now().Add(-time.Minute)
	for range maxSessions {
		s.begin("other", from)
	}
	if !lives(other, elsewhere) {
		t.Error("many sessions of one address ended that of another")
	}
	if len(s.byID) > maxSessions || lives(first, from) {
		t.Errorf("%d sessions are kept, and the oldest is among them: %t", len(s.byID), lives(first, from))
	}
	if refusals == 0 {
		t.Error("the limit was not reported")
	}

	// An unused session ends only if another one needs its place, which is no refusal.
	refusals = 0
	s.byID[other].lastUsed = time.Now().Add(-1000 * time.Hour)
	if !lives(other, elsewhere) {
		t.Error("a session has ended because it was not used")
	}
	s.byID[other].lastUsed = time.Now().Add(-2 * abandonedAfter)
	s.begin("last", from)
	if lives(other, elsewhere) || refusals > 0 {
		t.Errorf("the abandoned session has not made room; %d refusals", refusals)
	}
}

func TestValuesKeepTheirBytes(t *testing.T) {
	for value, want := range map[string]struct{ text, crlf bool }{
		"": {true, false}, "a\nb\n": {true, false}, "a\r\nb\r\n": {true, true}, "a\r\nb\n": {false, true}, "a\rb": {false, false},
		"\x00": {false, false}, strings.Repeat("a", 5000) + "\x00": {false, false}, "\xff": {false, false}, "Grüße\t☃": {true, false},
		strings.Repeat("a\n", 256<<10): {true, false}, "\nfirst line is empty": {true, false},
	} {
		value = strings.Clone(value)
		list, _ := json.Marshal([]map[string]any{{"Value": []byte(value), "ModifyIndex": 7}})
		var got string
		u, _ := pagesOf(t, map[string]string{"GET /v1/kv/x": string(list)})
		v := u.visit(httptest.NewRequest("GET", "/ui/keys/x", nil))
		k, err := u.value(v, "x")
		if err != nil {
			t.Fatal(err)
		}
		if got = k.Text; (k.Hex == "") != want.text || want.text && (got != value || k.CRLF != want.crlf) {
			t.Errorf("%.100q is shown as %.100q, %.100q", value, k.Text, k.Hex)
		}
	}
}

// A proxy on the agent's machine passes on what others ask.
func TestProxiesAreNotTheMachine(t *testing.T) {
	u, _ := pagesOf(t, nil)
	for _, c := range []struct {
		from, host, header string
		want               bool
	}{
		{near, "localhost:8500", "", true}, {near, "[::1]:8500", "", true}, {"[::1]:1000", "127.0.0.1:8500", "", true}, {far, "127.0.0.1:8500", "", false},
		{near, "consul.example.com", "", false}, {near, "192.0.2.7", "", false}, {near, "localhost:8500", "X-Forwarded-For", false}, {near, "localhost:8500", "Via", false},
	} {
		r := httptest.NewRequest("GET", "/ui/", nil)
		r.RemoteAddr, r.Host = c.from, c.host
		if c.header != "" {
			r.Header.Set(c.header, "192.0.2.1")
		}
		if got := u.visit(r).browserIsLocal(); got != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
}

// A service may have any name, and operators copy the commands into their shells.
func TestCommandsAreSafe(t *testing.T) {
	for name, want := range map[string]bool{"web-1.a_b": true, "web;touch${IFS}x;#": false, "a'b": false, "a b": false, "$(x)": false} {
		u, _ := pagesOf(t, map[string]string{"GET /v1/health/service/" + name: `[{"Service":{"ID":"a"}}]`})
		w := ask(u, near, "GET", "services/"+url.PathEscape(name), nil, nil)
		if got := strings.Contains(w.Body.String(), "data-copy"); got != want || w.Code != http.StatusOK {
			t.Errorf("%s: %d, with commands: %v", name, w.Code, got)
		}
	}
	u, _ := pagesOf(t, map[string]string{"GET /v1/health/service/web": `[{"Service":{"ID":"a"}}]`})
	r := httptest.NewRequest("GET", "/ui/services/web", nil)
	r.Host = "a';id;'.localhost"
	w := httptest.NewRecorder()
	if u.ServeHTTP(w, r); strings.Contains(w.Body.String(), "data-copy") {
		t.Error("a command has a part of the Host header that a shell runs")
	}
}

// wants reports what a page lacks.
func wants(t *testing.T, w *httptest.ResponseRecorder, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(w.Body.String(), text) {
			t.Errorf("%d: the page lacks %q:\n%s", w.Code, text, w.Body)
		}
	}
}

// small returns the answers of a cluster with a server and a client.
func small() map[string]string {
	return map[string]string{
		"GET /v1/health/failing": `{"Nodes":[],"Services":[]}`, "GET /v1/catalog/datacenters": `["dc1","dc2"]`, "GET /v1/status/leader": `"192.0.2.1:8300"`,
		"GET /v1/agent/members": `[{"Name":"s1","Addr":"192.0.2.1","Status":1,"Tags":{"role":"consul","port":"8300","dc":"dc1"}},{"Name":"c1","Addr":"192.0.2.2","Status":1,"Tags":{"role":"node"}},
			{"Name":"old","Addr":"192.0.2.3","Status":3,"Tags":{"role":"node"}}]`,
	}
}

func TestOverview(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the clock stands still: it may be midnight
		u, a := pagesOf(t, small())
		wants(t, ask(u, near, "GET", "", nil, nil), "1 server and 1 client.", `The leader is <a href="/ui/nodes/s1">s1</a>`, `<a href="/ui/encryption">`, "Everything is healthy")
		a.filtered = true
		wants(t, ask(u, far, "GET", "", nil, nil), "No problems in what you have permission to view", "log in with a token")
		a.filtered = false

		begun := time.Now().Add(-5 * time.Minute).UTC()
		a.answers["GET /v1/health/failing"] = fmt.Sprintf(`{"Services":[{"Service":"web","Status":"critical","Since":%q,"Instances":3,"Failing":1,
			"Checks":[{"Node":"a/../b","Name":"answers","Status":"critical","Output":"\n  no route to host\nand more"}],"MoreChecks":70}],"Nodes":[{"Node":"c1","Status":"warning","Checks":[{"Name":"disk","Status":"warning"}]}]}`,
			begun.Format(time.RFC3339))
		wants(t, ask(u, near, "GET", "", nil, nil), "1 service and 1 node are not healthy", `<a class="name" href="/ui/services/web">`, "1 of 3 instances",
			"since "+since{begun, time.Now().UTC()}.Clock()+", 5 min</time>", "<code>no route to host</code>", "and 70 more checks", `href="/ui/nodes?name=a%2F..%2Fb"`, `<a class="name" href="/ui/nodes/c1">`)

		a.answers["GET /v1/health/failing"] = `{"Services":[{"Service":"web","Status":"critical"}],"Nodes":[{"Node":"c1","Status":"critical"}],"NodesNotRead":7}`
		wants(t, ask(u, near, "GET", "", nil, nil), "At least 1 service and 1 node are not healthy", "The services on 7 of the nodes")

		a.answers["GET /v1/health/failing"] = fmt.Sprintf(`{"Nodes":[{"Node":"s3","Status":"critical","Checks":[{"CheckID":"_lost"}]}],"Lost":{"Servers":[{"Node":"s3","Since":%q}]}}`, begun.Format(time.RFC3339))
		wants(t, ask(u, near, "GET", "", nil, nil), "s3 has been lost <time", "since "+since{begun, time.Now().UTC()}.Clock()+"</time>; no other server may fail</h1>", "lictor force-leave s3")

		a.answers["GET /v1/health/failing"] = fmt.Sprintf(`{"Notices":[{"Text":"It is at risk.","Since":%q}]}`, begun.Format(time.RFC3339))
		wants(t, ask(u, near, "GET", "", nil, nil), "Everything is healthy, with 1 notice", "<strong>It is at risk.</strong>  <time")

		a.answers["GET /v1/health/failing"] = `{"Unanswered":true,"Problems":[{"Text":"s2 cannot write.","Advice":"Check it.","Detail":"read-only"}]}`
		wants(t, ask(u, near, "GET", "", nil, nil), "The cluster has 1 problem", "<strong>s2 cannot write.</strong> Check it. <code>read-only</code>")

		// Without the servers, gossip still says who is down.
		a.answers["GET /v1/agent/members"] = `[{"Name":"s1","Addr":"192.0.2.1","Status":4,"Tags":{"role":"consul","port":"8300"}}]`
		a.broken = "/v1/health/failing"
		wants(t, ask(u, near, "GET", "", nil, nil), "The servers are not responding: No cluster leader", `<a class="name" href="/ui/nodes/s1">`)
	})
}

// The front page of another datacenter shows what a few small answers tell, because gossip does not go that far.
func TestOverviewOfAnotherDatacenter(t *testing.T) {
	u, a := pagesOf(t, small())
	a.answers["GET /v1/catalog/service/consul"] = `[{"Node":"far","Address":"198.51.100.1","TaggedAddresses":{"lan":"192.0.2.1"},"ServicePort":8300}]`
	a.answers["GET /v1/operator/usage"] = `{"Usage":{"dc2":{"Nodes":4}}}`
	w := ask(u, near, "GET", "?dc=dc2", nil, nil)
	wants(t, w, "<strong>dc2:</strong> 1 server and 3 other nodes.", `The leader is <a href="/ui/nodes/far?dc=dc2">far</a>`, `<a href="/ui/encryption?dc=dc2">Encryption</a></p>`)
	if slices.ContainsFunc(a.asked, func(s string) bool { return strings.Contains(s, "/internal/ui/") }) {
		t.Errorf("the API was asked for the whole catalog: %q", a.asked)
	}
	u, a = pagesOf(t, map[string]string{"GET /v1/health/failing": `{"Services":[{"Service":"web","Status":"critical"}]}`})
	a.broken = "/v1/catalog/service/consul"
	wants(t, ask(u, near, "GET", "?dc=dc2", nil, nil), "1 service is not healthy", "The list of agents is not available.")
}

// From a datacenter that cannot be reached, there is a way back.
func TestWayBackFromAnotherDatacenter(t *testing.T) {
	u, a := pagesOf(t, small())
	for page, c := range map[string]struct{ broken, back string }{
		"?dc=dc2": {"/v1/health/failing", "/ui/"}, "cluster?dc=dc2": {"/v1/internal/ui/nodes", "/ui/cluster"}, "nodes/x?dc=dc2": {"/v1/internal/ui/node/x", "/ui/nodes"},
	} {
		a.broken = c.broken
		wants(t, ask(u, near, "GET", page, nil, nil), "No cluster leader", `<a href="`+c.back+`">Go back to dc1</a>`)
	}
}

func TestNodePage(t *testing.T) {
	u, a := pagesOf(t, small())
	a.answers["GET /v1/internal/ui/node/c1"] = `{"Node":"c1","Address":"192.0.2.2","Meta":{"rack":"7","consul-version":"1.2.3"},"Services":[{"ID":"web-1","Service":"web","Port":80},{"ID":"db","Service":"db"}],
		"Checks":[{"CheckID":"serfHealth","Name":"alive","Status":"passing"},{"Name":"answers","Status":"critical","ServiceID":"web-1","Output":"refused"}]}`
	a.answers["GET /v1/coordinate/node/n1"] = `[{"Coord":{"Vec":[0],"Height":0.001}}]`
	a.answers["GET /v1/coordinate/node/c1"] = `[{"Coord":{"Vec":[0.01],"Height":0.001}}]`
	wants(t, ask(u, near, "GET", "nodes/c1", nil, nil), "192.0.2.2", "client", "12ms from n1", `<a href="/ui/services/web">web</a> <span class="quiet">web-1</span>`, "<code>refused</code>", "<dt>rack</dt><dd>7</dd>",
		`<a href="/ui/nodes" aria-current="page">`)
	// An agent that has left stays in the catalog until the leader removes it.
	a.answers["GET /v1/internal/ui/node/old"] = `{"Node":"old","Address":"192.0.2.3"}`
	wants(t, ask(u, near, "GET", "nodes/old", nil, nil), "<h1>old</h1>")
}

func TestSince(t *testing.T) {
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	for at, want := range map[time.Time]string{
		now.Add(time.Second): "12:00 UTC, less than 1 min", now.Add(-90 * time.Second): "11:58 UTC, 1 min", now.Add(-3 * time.Hour): "09:00 UTC, 3 h",
		now.Add(-20 * time.Hour): "1 Mar 16:00 UTC, 20 h", now.Add(-72 * time.Hour): "27 Feb 12:00 UTC, 3 days", now.Add(-400 * 24 * time.Hour): "26 Jan 2025, 400 days",
	} {
		if s := (since{at, now}); s.Clock()+", "+s.Ago() != want {
			t.Errorf("%s: %s, %s; want %s", at, s.Clock(), s.Ago(), want)
		}
	}
	if sinceOf("") != nil {
		t.Error("an unknown time is shown")
	}
}

func TestServicesCountInstances(t *testing.T) {
	u, _ := pagesOf(t, map[string]string{"GET /v1/internal/ui/services": `[{"Name":"all-well","InstanceCount":1,"InstancesPassing":1,"ChecksPassing":9},
		{"Name":"web","InstanceCount":2,"InstancesPassing":1,"InstancesCritical":1,"ChecksPassing":7,"ChecksCritical":3}]`})
	w := ask(u, near, "GET", "services", nil, nil)
	wants(t, w, `<td class="number wide">2</td>`, `data-label="critical">1</td>`)
	if text := w.Body.String(); strings.Index(text, "all-well") < strings.Index(text, ">web<") || strings.Contains(text, ">7<") {
		t.Errorf("what fails is not first, or checks are counted:\n%s", text)
	}
}

// Without the right to list keys, the answer of the API is empty. That must not look like lost data.
func TestHiddenKeysAreNotMissing(t *testing.T) {
	u, a := pagesOf(t, map[string]string{"GET /v1/kv/": "[]"})
	wants(t, ask(u, near, "GET", "keys", nil, nil), "There are no keys here.")
	a.filtered = true
	for _, page := range []string{"keys", "keys/folder/"} {
		wants(t, ask(u, far, "GET", page, nil, nil), "There are no keys here that you have permission to view.", `">log in with a token</a>`)
	}
}

func TestOddKeysHaveAddresses(t *testing.T) {
	for _, key := range []string{"a b", "a%2Fb", "100%", "a?b#c", "a+b&c=d", "/a", "a//b", "../x", "a/./b", "Grüße", "a/", "//"} {
		u, a := pagesOf(t, map[string]string{"PUT /v1/kv/" + key: "true"})
		to, err := url.Parse("http://127.0.0.1" + u.pageURL("keys", key, ""))
		if err != nil {
			t.Fatal(err)
		}
		browsers := to.ResolveReference(&url.URL{}) // removes dots, as browsers do
		w := ask(u, near, "POST", strings.TrimPrefix(browsers.RequestURI(), "/ui/"), url.Values{"index": {"0"}, "value": {"v"}}, nil)
		if w.Code != http.StatusSeeOther || a.asked[0] != "PUT /v1/kv/"+key+" " {
			t.Errorf("%q at %s: %d, and the API was asked %q", key, to, w.Code, a.asked)
		}
	}
}

func TestTypedTextIsNotLost(t *testing.T) {
	u, a := pagesOf(t, map[string]string{"PUT /v1/kv/x": "false", "GET /v1/kv/x": `[{"Value":"b3RoZXI=","ModifyIndex":9}]`})
	typed := func(index, name string) url.Values {
		return url.Values{"index": {index}, "value": {"what I typed"}, "name": {name}}
	}
	for _, c := range []struct {
		what, from, page string
		form             url.Values
		code             int
		has              string
	}{
		{"somebody else was faster", near, "keys/x", typed("7", ""), http.StatusConflict, `name="index" value="9"`},
		{"the login has ended", far, "keys/x", typed("7", ""), http.StatusForbidden, `name="index" value="7"`},
		{"the login has ended, a new key", far, "keys/f/", typed("0", "new"), http.StatusForbidden, `action="/ui/keys/f/new"`},
		{"a new key without a name", near, "keys", typed("0", ""), http.StatusBadRequest, `name="name" required value=""`},
		{"a name with a space", near, "keys/f/", typed("0", "a "), http.StatusUnprocessableEntity, `name="name" required value="a "`},
	} {
		u.cfg.API = a
		if c.code == http.StatusForbidden {
			u.cfg.API = guardedAPI{a}
		}
		w := ask(u, c.from, "POST", c.page, c.form, nil)
		if w.Code != c.code {
			t.Errorf("%s: %d, want %d", c.what, w.Code, c.code)
		}
		wants(t, w, "what I typed</textarea>", " in dc1</button>", c.has)
	}
}

// Somebody whose token was deleted must be able to log in again.
func TestDeletedTokenLogsOut(t *testing.T) {
	u, a := pagesOf(t, map[string]string{"GET /v1/acl/token/self": "{}", "GET /v1/acl/tokens": "[]", "GET /v1/acl/policies": "[]"})
	login := ask(u, far, "POST", "access", url.Values{"token": {"secret"}}, nil)
	if text := ask(u, far, "GET", "access", nil, login).Body.String(); !strings.Contains(text, "Log out") {
		t.Fatal(text)
	}
	delete(a.answers, "GET /v1/acl/token/self")
	if w := ask(u, far, "GET", "access", nil, login); w.Code != http.StatusOK || !strings.Contains(w.Body.String(), `name="token"`) {
		t.Errorf("%d\n%s", w.Code, w.Body)
	}
}

func TestGoneAgentsAreNamed(t *testing.T) {
	u, a := pagesOf(t, large())
	a.answers["GET /v1/internal/ui/nodes"] = `[{"Node":"broken","Checks":[{"CheckID":"serfHealth","Status":"critical","Output":"Agent not live or unreachable","Notes":"since 2026-12-21T09:00:00Z"}]}]`
	a.answers["GET /v1/agent/members"] = `[{"Name":"here","Status":1},{"Name":"gone","Status":3},{"Name":"unseen","Status":3}]`
	w := ask(u, near, "GET", "cluster", nil, nil)
	wants(t, w, `<a href="/ui/nodes/broken">broken</a>`, "Agent not live or unreachable", `<time datetime="2026-12-21T09:00:00Z"`,
		"<td>gone</td><td>2026-12-21 10:00:00 UTC</td>", "<td>unseen</td><td></td>")
}

func TestFlattenKeepsDistances(t *testing.T) {
	var list []*coordinate.Coordinate
	for _, at := range []float64{0, 0.010, 0.030} { // seconds, on a line that is in no plane of the coordinates
		c := coordinate.NewCoordinate(coordinate.DefaultConfig())
		for d := range c.Vec {
			c.Vec[d] = at / 2.8284271247461903 // the square root of the 8 dimensions
		}
		list = append(list, c)
	}
	flat, width := flatten(list)
	near, far := flat[1][0]-flat[0][0], flat[2][0]-flat[0][0]
	if ratio := float64(far) / float64(near); ratio < 2.9 || ratio > 3.1 {
		t.Errorf("the points are at %v", flat)
	}
	if took := float64(max(far, -far)) / mapWidth * width; took < 0.029 || took > 0.031 {
		t.Errorf("from the first to the last point it takes %f s", took)
	}
	if flat, _ := flatten([]*coordinate.Coordinate{list[0], list[0]}); flat[0] != [2]int{mapWidth / 2, mapHeight / 2} {
		t.Errorf("agents in one place are at %v", flat)
	}
}

// large returns the answers of a cluster with 2,000 nodes and 5,000 services.
func large() map[string]string {
	services := make([]map[string]any, 5000)
	for i := range services {
		services[i] = map[string]any{"Name": fmt.Sprintf("service-%04d", i), "Tags": []string{"v1", "blue"}, "Nodes": []string{fmt.Sprintf("node-%04d", i%2000)}, "InstanceCount": 1, "InstancesPassing": 1}
	}
	nodes := make([]map[string]any, 2000)
	for i := range nodes {
		nodes[i] = map[string]any{"Node": fmt.Sprintf("node-%04d", i), "Address": "10.0.0.1", "Checks": []map[string]any{{"CheckID": "serfHealth", "Status": "passing", "Output": "Agent alive and reachable"}}}
	}
	a, _ := json.Marshal(services)
	b, _ := json.Marshal(nodes)
	return map[string]string{"GET /v1/internal/ui/services": string(a), "GET /v1/internal/ui/nodes": string(b), "GET /v1/operator/autopilot/health": "{}",
		"GET /v1/catalog/datacenters": `["dc1","dc2"]`, "GET /v1/agent/members": "[]"}
}

func BenchmarkLargeCluster(b *testing.B) {
	u, _ := pagesOf(b, large())
	for _, page := range []string{"services", "nodes", "cluster"} {
		b.Run(page, func(b *testing.B) {
			for b.Loop() {
				if w := ask(u, near, "GET", page, nil, nil); w.Code != http.StatusOK {
					b.Fatal(w.Body)
				}
			}
		})
	}
}
