package pages

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/chromedp"

	"lictor/test/harness"
)

// script is put wherever a stranger can write something.
const script = `<script>attacked=1</script><img src=x onerror=attacked=1>"'`

// start starts a server and a client agent, with entries in the catalog and keys that attack whoever looks at them.
func start(t *testing.T) (server, client *harness.Agent) {
	t.Helper()
	c := cluster(t)
	server, client = c.AddServer("server"), c.AddClient("client")
	config(t, server, keys{"bootstrap_expect": 1})
	must(t, c.StartAll())
	put(t, client, "/v1/agent/service/register", keys{
		"ID": "web" + script, "Name": "web" + script, "Tags": []string{"tag" + script}, "Port": 80, "Meta": keys{"team": "meta" + script},
		"Check": keys{"CheckID": "c", "Name": "check" + script, "TTL": "1h"},
	})
	put(t, client, "/v1/agent/check/update/c", keys{"Status": "passing", "Output": "output" + script})
	put(t, server, "/v1/catalog/register", keys{
		"Node": "stranger" + script, "Address": "192.0.2.1" + script, "NodeMeta": keys{"a": script}, "Service": keys{"Service": "printer"},
		"Check": keys{"Name": "paper", "Status": "critical", "Output": script},
	})
	_, err := client.Do("PUT", "/v1/kv/folder/text", []byte("value"+script))
	must(t, err)
	_, err = client.Do("PUT", "/v1/kv/folder/%3Cscript%3Eattacked=1%3C%2Fscript%3E", []byte("\x00\x01"))
	must(t, err)
	return server, client
}

func put(t testing.TB, a *harness.Agent, path string, body any) {
	t.Helper()
	b, err := json.Marshal(body)
	must(t, err)
	poll(t, path, func() error { _, err := a.Do("PUT", path, b); return err })
}

// TestPages has the tests that can use the same cluster at the same time.
func TestPages(t *testing.T) {
	t.Parallel()
	_, client := start(t)
	for name, test := range map[string]func(*testing.T, *harness.Agent){
		"contents": contents, "from the front page to a node": clicks, "following the cluster": following, "keys": keysInForms, "folders": folders,
		"forms of other sites": otherSites, "phone": phone, "what operators do": operating, "a proxy": behindAProxy,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, client)
		})
	}
}

func contents(t *testing.T, client *harness.Agent) {
	b := open(t, client)
	for page, want := range map[string][]string{
		"":                                 {"1 server and 1 client", "The leader is server", "Not all traffic is encrypted yet", "printer", "critical", "stranger" + script},
		"?dc=dc1":                          {"The leader is server"},
		"encryption":                       {"Next step", "lictor secure", "server", "client"},
		"cluster":                          {"server", "leader", "1 client and 1 node without an agent", "stranger" + script, "paper"},
		"nodes":                            {"server", "client", "lictor-", "stranger" + script, "192.0.2.1" + script},
		"nodes/client":                     {"client", "gossip plain", "web" + script},
		"nodes/stranger" + escaped(script): {"192.0.2.1" + script, "not an agent", "paper", "printer"},
		"nodes/none":                       {`There is no node "none"`},
		"services":                         {"web" + script, "tag" + script, "printer"},
		"services?q=PRINT":                 {"printer", "1 of"},
		"services?status=bad":              {"printer"},
		"services/printer":                 {"1 of 1 instance", "stranger" + script, "paper", "critical", "printer.service.consul"},
		"services/web" + escaped(script):   {"meta" + script, "check" + script, "output" + script},
		"services/none":                    {`There is no service "none"`},
		"keys":                             {"folder/"},
		"keys/folder/":                     {"text", "<script>attacked=1", "2 entries"},
		"keys/folder/?delete":              {"Delete folder/ in dc1?", "This deletes 2 keys", "folder/text"},
		"keys/folder/text":                 {"folder/text", "download"},
		"keys/folder/%3Cscript%3Eattacked=1%3C%2Fscript%3E": {"00 01"},
		"access":                     {"Access control is off"},
		"?dc=none" + escaped(script): {"There is no datacenter"},
		"cluster?dc=none":            {"There is no datacenter"},
		"none" + escaped(script):     {"There is no such page"},
	} {
		b.visit(page)
		eval[bool](b, `document.querySelectorAll(".instance").forEach((e) => e.open = true), true`)
		b.reads(want...)
		if eval[bool](b, `"attacked" in window`) {
			t.Errorf("/ui/%s ran a script that a stranger wrote", page)
		}
	}
	if text, err := client.Get("/ui/services"); err != nil || !strings.Contains(string(text), "printer") {
		t.Errorf("without JavaScript, the services are %v\n%s", err, text)
	}
}

// clicks goes the way of somebody who wants to know what is broken, where, and since when.
func clicks(t *testing.T, client *harness.Agent) {
	b := open(t, client)
	b.visit("")
	b.reads("not healthy", "printer", "since")
	b.click("printer")
	b.reads("1 of 1 instance is not healthy", "since", "paper")
	b.click("stranger" + script)
	b.reads("not an agent", "192.0.2.1", "printer")
	eval[bool](b, `history.go(-2), true`)
	b.reads("1 server and 1 client")
	b.click("server")
	b.reads("Role", "Certificate", "none")
	b.click("Nodes")
	b.click("client")
	b.reads("Role", "client", "gossip plain")
	b.click("Services")
	b.write(`input[type=search]`, "PRINT\r")
	b.reads("printer", "1 of")
	b.gone("web")
}

// phone checks that nothing is beside the screen of a phone. The cells of an instance's row cut off their text.
func phone(t *testing.T, client *harness.Agent) {
	b := open(t, client)
	b.do(chromedp.EmulateViewport(360, 740))
	for _, page := range []string{"", "services", "services/printer", "cluster", "nodes", "nodes/client", "docs", "keys/folder/", "encryption", "access"} {
		b.visit(page)
		if wide := eval[string](b, `[...document.querySelectorAll("body *")].filter((e) => e.checkVisibility() && !e.closest(".skip, thead, .instance summary > * > *") && e.getBoundingClientRect().right > innerWidth)
			.map((e) => e.outerHTML.slice(0, 200)).join("\n")`); wide != "" {
			t.Errorf("/ui/%s is wider than the screen:\n%s", page, wide)
		}
	}
}

func escaped(s string) string {
	var out strings.Builder
	for _, c := range []byte(s) {
		fmt.Fprintf(&out, "%%%02X", c)
	}
	return out.String()
}

func following(t *testing.T, client *harness.Agent) {
	b := open(t, client)
	// What is new is marked, and the passing of time is not.
	put(t, client, "/v1/agent/service/register", keys{"Name": "worker", "Check": keys{"CheckID": "works", "Name": "works", "TTL": "1h", "Status": "passing"}})
	b.visit("")
	eval[bool](b, `window.marked = [], Element.prototype.animate = function (colours) { marked.push(this.textContent) }, true`)
	put(t, client, "/v1/agent/check/update/works", keys{"Status": "critical", "Output": "out of paper"})
	b.reads("worker", "out of paper")
	if marked := eval[string](b, `marked.join("\n")`); !strings.Contains(marked, "out of paper") || strings.Contains(marked, "Encryption") {
		t.Errorf("marked is:\n%s", marked)
	}
	put(t, client, "/v1/agent/check/update/works", keys{"Status": "passing"})
	b.gone("worker")

	b.visit("services")
	b.reads("printer")
	put(t, client, "/v1/agent/service/register", keys{"Name": "newcomer"})
	b.reads("newcomer")
	// The list changes while somebody types, without a click.
	b.write(`input[type=search]`, "newc")
	b.gone("printer")
	b.reads("newcomer")
	put(t, client, "/v1/agent/service/deregister/newcomer", nil)
	b.gone("newcomer")

	// The rest of a page follows the cluster while somebody types into a form.
	_, err := client.Do("PUT", "/v1/kv/growing/first", nil)
	must(t, err)
	b.visit("keys/growing/")
	b.write(`input[name=name]`, "mine")
	_, err = client.Do("PUT", "/v1/kv/growing/another", nil)
	must(t, err)
	b.reads("another", "2 entries")
	if typed := eval[string](b, `document.activeElement.value`); typed != "mine" {
		t.Errorf("what was typed is now %q", typed)
	}
}

func keysInForms(t *testing.T, client *harness.Agent) {
	_, err := client.Do("PUT", "/v1/kv/forms/old", nil)
	must(t, err)
	b := open(t, client)
	value := func(key, want string) {
		t.Helper()
		if got, err := client.Get("/v1/kv/" + key + "?raw"); err != nil || string(got) != want {
			t.Errorf("%s is %q, %v; want %q", key, got, err, want)
		}
	}
	b.visit("keys/forms/")
	b.fill(`input[name=name]`, "new key")
	b.fill(`textarea`, "two\nlines")
	b.press(`form[method=post] button`)
	b.reads("forms/new key", "9 bytes")
	value("forms/new%20key", "two\nlines")

	b.fill(`textarea`, "changed")
	b.press(`form[method=post] button`)
	b.reads("Saved key forms/new key in dc1.", "7 bytes")
	value("forms/new%20key", "changed")

	// Somebody else is faster. His value must not be lost.
	b.fill(`textarea`, "mine")
	_, err = client.Do("PUT", "/v1/kv/forms/new%20key", []byte("of somebody else"))
	must(t, err)
	b.press(`form[method=post] button`)
	b.reads("Someone else changed")
	value("forms/new%20key", "of somebody else")

	b.visit("keys/forms/new%20key")
	b.do(use(css(`summary`), "e.click()")) // the question
	b.reads("This deletes forms/new key (16 bytes)")
	b.click("Delete forms/new key in dc1")
	b.reads("1 entry", "old")
	if _, err := client.Get("/v1/kv/forms/new%20key"); err == nil {
		t.Error("the key was not deleted")
	}
}

func folders(t *testing.T, client *harness.Agent) {
	write := func(key string) {
		t.Helper()
		_, err := client.Do("PUT", "/v1/kv/"+key, []byte("x"))
		must(t, err)
	}
	for part := range 2 { // more keys than a transaction takes
		var ops []keys
		for i := range 75 {
			ops = append(ops, keys{"KV": keys{"Verb": "set", "Key": fmt.Sprintf("old/below/%d", part*75+i)}})
		}
		put(t, client, "/v1/txn", ops)
	}
	write("older")
	b := open(t, client)
	b.visit("keys")
	b.click("old/")
	b.click("Delete this folder")
	b.reads("Delete old/ in dc1?", "deletes 150 keys", "old/below/0", "old/below/149")
	b.click("Cancel")
	b.reads("below/")
	b.click("Delete this folder")
	write("old/new") // the page names it before it can go
	b.reads("deletes 151 keys", "old/new")
	b.click("Delete these 151 keys in dc1")
	b.reads("Deleted 151 keys from the folder old/ in dc1.", "older")
	b.click("Keys")
	b.gone("old/")
	if left, err := client.Get("/v1/kv/old?keys"); err != nil || string(left) != `["older"]` {
		t.Errorf("%v, and what is left is %s", err, left)
	}
}

// operating looks at what an operator has done elsewhere: maintenance, a lock, and a test of the ports.
func operating(t *testing.T, client *harness.Agent) {
	put(t, client, "/v1/agent/service/register", keys{"Name": "resting"})
	put(t, client, "/v1/agent/service/maintenance/resting?enable=true&reason=new+disk"+escaped(script), nil)
	b := open(t, client)
	b.visit("")
	b.reads("In maintenance", "resting", "new disk"+script)
	if text := eval[string](b, `document.querySelector(".card.planned").innerText`); !strings.Contains(text, "1 of 1 instance") {
		t.Errorf("in maintenance is: %s", text)
	}

	var session struct{ ID string }
	answer, err := client.Do("PUT", "/v1/session/create", []byte(`{"Name":"backup"}`))
	must(t, errors.Join(err, json.Unmarshal(answer, &session)))
	put(t, client, "/v1/kv/lock?acquire="+session.ID, nil)
	b.visit("keys/lock")
	b.click("backup on client")
	b.reads("Sessions", session.ID, "if serfHealth fails")

	if result, err := client.CLI(t.TempDir(), "encryption", "verify"); err != nil {
		t.Fatal(result, err)
	}
	b.visit("encryption")
	b.reads("Not proven by client")
}

// behindAProxy takes the agent away from a page, and gives it back.
func behindAProxy(t *testing.T, client *harness.Agent) {
	var down atomic.Bool
	var refused, unbuffered atomic.Int32
	pass := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: client.Addr(harness.HTTPPort)})
	pass.ModifyResponse = func(r *http.Response) error {
		if r.Header.Get("X-Accel-Buffering") == "no" {
			unbuffered.Add(1)
		}
		return nil
	}
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if down.Load() {
			refused.Add(1)
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		pass.ServeHTTP(w, r)
	}))
	t.Cleanup(func() { proxy.CloseClientConnections(); proxy.Close() })
	b := openAt(t, proxy.URL)
	b.visit("keys/proxy/")
	grey := func() bool { return eval[bool](b, `getComputedStyle(document.querySelector("main")).filter != "none"`) }
	until := func(what string, ok func() bool) {
		t.Helper()
		poll(t, what, func() error {
			if !ok() {
				return errors.New("not yet")
			}
			return nil
		})
	}
	until("news that a proxy does not keep", func() bool { return unbuffered.Load() > 0 })
	down.Store(true)
	proxy.CloseClientConnections()
	until("a grey page, and an error of the proxy", func() bool { return grey() && refused.Load() > 0 })
	if text := eval[string](b, `document.getElementById("stale").innerText`); !strings.Contains(text, "agent client since 2") {
		t.Errorf("the page says: %s", text)
	}
	put(t, client, "/v1/kv/proxy/meanwhile", nil)
	down.Store(false)
	b.reads("meanwhile")
	until("a page with colours", func() bool { return !grey() })
}

const rootToken = "9f3c0a52-6b1e-4c7d-8e2f-5a4b3c2d1e0f"

// guarded starts a server that refuses everything without a token. It has the key secret.
func guarded(t *testing.T) *harness.Agent {
	t.Helper()
	c := cluster(t)
	c.Token(rootToken)
	a := c.AddServer("server")
	config(t, a, keys{"bootstrap_expect": 1, "acl": keys{"enabled": true, "default_policy": "deny", "tokens": keys{"initial_management": rootToken, "agent": rootToken}}})
	must(t, c.StartAll())
	_, err := a.Do("PUT", "/v1/kv/secret", []byte("of the house"))
	must(t, err)
	return a
}

func TestLogin(t *testing.T) {
	t.Parallel()
	a := guarded(t)
	b := open(t, a)
	b.visit("")
	b.reads("No problems in what you have permission to view", "You do not have permission to view its agents")
	b.visit("keys/secret")
	b.reads("Permission denied", "Log in")
	b.click("Keys")
	b.reads("There are no keys here that you have permission to view")
	b.click("log in with a token")
	b.fill(`input[name=token]`, "11111111-2222-3333-4444-555555555555")
	b.press(`main button`)
	b.reads("This token was not found in dc1")
	b.fill(`input[name=token]`, rootToken)
	b.press(`main button`)
	b.reads("secret", "1 entry") // the page that has asked for the login
	if header := eval[string](b, `document.querySelector("header").innerText`); !strings.Contains(header, "Logged in as Initial Management Token") {
		t.Errorf("the header says: %s", header)
	}
	b.click("Overview")
	b.reads("Everything is healthy", "1 server")
	b.click("Keys")
	b.click("secret")
	b.reads("secret", "12 bytes")
	kept := eval[string](b, `document.cookie + JSON.stringify(localStorage) + document.documentElement.outerHTML`)
	if strings.Contains(kept, rootToken) || strings.Contains(kept, "lictor_session") {
		t.Error("a script in the page can read the token or the session")
	}
	b.click("Access")
	b.reads("You are logged in", "global-management")
	b.click("Log out")
	b.visit("keys/secret")
	b.reads("Permission denied")

	// The login in the header returns to what the visitor has typed into a search.
	b.visit("nodes")
	b.write(`input[type=search]`, "serv")
	b.do(use(css(`#login[href*=serv]`), ""))
	b.click("Log in")
	b.fill(`input[name=token]`, rootToken)
	b.press(`main button`)
	if at := eval[string](b, `location.pathname + location.search`); !strings.HasPrefix(at, "/ui/nodes?q=serv") {
		t.Errorf("the login leads to %s", at)
	}

	b.visit("keys/secret")
	b.write(`textarea`, "typed ")
	b.forgetLogin()
	b.click("Save in dc1")
	b.reads("Permission denied")
	b.fill(`input[name=token]`, rootToken)
	b.click("Save in dc1")
	b.reads("Saved key secret in dc1.", "18 bytes")
}

// forgetLogin deletes the browser's cookies.
func (b *browser) forgetLogin() {
	b.t.Helper()
	_, err := chromedp.Call(b.ctx, network.ClearBrowserCookies, struct{}{})
	must(b.t, err)
}

// A page of another site makes the browser send forms. The agent refuses them, although the browser runs on its machine.
func otherSites(t *testing.T, client *harness.Agent) {
	b := open(t, client)
	evil := harness.Listen(t, "127.0.0.1:0")
	go http.Serve(evil, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprintf(w, `<form method="post" action="%s/ui/keys/%s"><input name="index" value="0"><input name="value" value="forged"></form>
			<iframe src="%[1]s/ui/keys/folder/text"></iframe><button onclick="document.forms[0].submit()">Win a prize</button>`, b.root, "forged")
	}))
	b.do(chromedp.Navigate("http://" + evil.Addr().String()))
	b.press("button")
	if answer := eval[string](b, `document.body.innerText`); !strings.Contains(answer, "another web site") {
		t.Errorf("the agent answered: %s", answer)
	}
	if _, err := client.Get("/v1/kv/forged"); err == nil {
		t.Error("a page of another site has written a key")
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.wrong = nil // this page was the other site's
}

// BenchmarkFirstPaint opens the front page of a cluster of 21 agents. It reports the median time until the browser has
// shown something, in ms.
func BenchmarkFirstPaint(b *testing.B) {
	c := cluster(b)
	a := c.AddServer("server")
	config(b, a, keys{"bootstrap_expect": 1})
	for i := range 20 {
		c.AddClient(fmt.Sprintf("client-%d", i))
	}
	must(b, c.StartAll())
	tab := open(b, a)
	var times []float64
	for b.Loop() {
		tab.visit("")
		poll(b, "the first paint", func() error {
			at := eval[float64](tab, `performance.getEntriesByName("first-contentful-paint")[0]?.startTime ?? 0`)
			if at == 0 {
				return errors.New("nothing is painted yet")
			}
			times = append(times, at)
			return nil
		})
	}
	slices.Sort(times)
	b.ReportMetric(times[len(times)/2], "ms/paint")
	b.ReportMetric(0, "ns/op")
}
