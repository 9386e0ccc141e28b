package pages

import (
	"fmt"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// This file tests that an open page is current, or says that it is not.

// isCurrent waits until the page has all these texts, and does not say that it may be out of date.
func (b *browser) isCurrent(texts ...string) {
	b.t.Helper()
	b.reads(texts...)
	b.holds(`document.getElementById("stale").hidden`)
}

// hold is something that a visitor does with the element e, and that an update must not undo.
type hold struct{ begin, lasts string }

var (
	selection = hold{`getSelection().selectAllChildren(e), window.selected = String(getSelection())`, `selected && String(getSelection()) === selected`}
	focus     = hold{`e.focus(), window.label = e.textContent`, `document.activeElement === e && e.textContent === label`}
	cursor    = hold{`e.focus()`, `document.activeElement === e`}
	opened    = hold{`e.querySelector("summary").click()`, `e.open && e.isConnected`}
	copied    = hold{`e.focus(), e.click()`, `document.activeElement === e`}
	typed     = hold{`e.focus(), e.value = "my text", e.setSelectionRange(2, 2)`, `document.activeElement === e && e.value === "my text" && e.selectionStart === 2`}
)

// withText finds the first element of a selector that has a text, for use.
func withText(selector, text string) string {
	return fmt.Sprintf(`[...document.querySelectorAll(%q)].find((e) => e.textContent.includes(%q))`, selector, text)
}

func (b *browser) begins(h hold, element string) {
	b.t.Helper()
	b.do(use(element, `navigator.clipboard && (navigator.clipboard.writeText = async () => {}); window.e = e; `+h.begin))
}

func (b *browser) stillHolds(h hold) {
	b.t.Helper()
	if !eval[bool](b, "Boolean("+h.lasts+")") {
		b.t.Errorf("after an update, this is false: %s", h.lasts)
	}
}

// Each change adds a row before the one that the visitor uses, and then removes it.
func TestNothingHoldsBackAnUpdate(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	c := cluster(t)
	a := c.AddServer("server")
	config(t, a, keys{"bootstrap_expect": 1})
	must(t, c.StartAll())
	register := func(node, service string) {
		put(t, a, "/v1/catalog/register", keys{"Node": node, "Address": "192.0.2.1", "Service": keys{"ID": node + "-" + service, "Service": service},
			"Check": keys{"Name": "alive", "Status": "critical"}})
	}
	write := func(method, key, value string) {
		_, err := a.Do(method, "/v1/kv/"+key, []byte(value))
		must(t, err)
	}
	register("zebra", "web")
	write("PUT", "f/zebra", "old")
	addNode := func() { register("antelope", "web"); register("antelope", "antelope") }
	removeNode := func() { put(t, a, "/v1/catalog/deregister", keys{"Node": "antelope"}) }
	addKey, removeKey := func() { write("PUT", "f/antelope", "") }, func() { write("DELETE", "f/antelope", "") }
	grow, shrink := func() { write("PUT", "f/zebra", "123456789") }, func() { write("PUT", "f/zebra", "old") }
	heading, zebra := css("#live :is(h1, h2)"), withText("#live a", "zebra")
	b := open(t, a)
	for _, c := range []struct {
		page, element string
		hold          hold
		change, undo  func()
		news          string
	}{
		{"", zebra, selection, addNode, removeNode, "antelope"},
		{"", zebra, focus, addNode, removeNode, "antelope"},
		{"services", withText("#live a", "web"), selection, addNode, removeNode, "antelope"},
		{"services", withText("#live a", "web"), focus, addNode, removeNode, "antelope"},
		{"services/web", css("details.instance"), opened, addNode, removeNode, "antelope"},
		{"services/web", css("details.instance summary"), cursor, addNode, removeNode, "antelope"},
		{"services/web", css("[data-copy]"), copied, addNode, removeNode, "antelope"},
		{"services/web", css("#reach code"), selection, addNode, removeNode, "antelope"},
		{"nodes", zebra, selection, addNode, removeNode, "antelope"},
		{"nodes", zebra, focus, addNode, removeNode, "antelope"},
		{"nodes/zebra", heading, selection, func() { register("zebra", "antelope") },
			func() { put(t, a, "/v1/catalog/deregister", keys{"Node": "zebra", "ServiceID": "zebra-antelope"}) }, "antelope"},
		{"cluster", zebra, selection, addNode, removeNode, "antelope"},
		{"keys/f/", zebra, selection, addKey, removeKey, "antelope"},
		{"keys/f/", css("textarea"), typed, addKey, removeKey, "antelope"},
		{"keys/f/?delete", css("#live button"), cursor, addKey, removeKey, "antelope"},
		{"keys/f/zebra", heading, selection, grow, shrink, "9 bytes"},
		{"keys/f/zebra", css("textarea"), cursor, grow, shrink, "9 bytes"},
		{"keys/f/zebra", css("textarea"), typed, grow, shrink, "9 bytes"},
		{"keys/f/zebra", css("details"), opened, grow, shrink, "9 bytes"},
	} {
		t.Logf("/ui/%s: %s", c.page, c.hold.begin)
		b.visit(c.page)
		b.begins(c.hold, c.element)
		c.change()
		b.reads(c.news)
		b.stillHolds(c.hold)
		c.undo()
		b.gone(c.news)
		b.stillHolds(c.hold)
	}
}

func TestEncryptionPageFollowsSecure(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	c := cluster(t)
	a := c.AddServer("server")
	config(t, a, keys{"bootstrap_expect": 1})
	must(t, c.StartAll())
	b := open(t, a)
	b.visit("encryption")
	b.begins(opened, css("details"))
	b.begins(copied, css("[data-copy]"))
	harness.RunWithToken(t, c, a, "", "secure", "-yes")
	b.holds(`document.querySelector("#members tbody").innerText.includes("strict")`)
}

// An editor without a draft shows the stored value, and may save it. A draft, or an open question, keeps the version from which it began.
func TestUpdatesKeepTheConflictCheck(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	a := guarded(t)
	b := open(t, a)
	b.logIn(rootToken)
	changed := func(value string) {
		t.Helper()
		_, err := a.Do("PUT", "/v1/kv/secret", []byte(value))
		must(t, err)
		b.reads(fmt.Sprintf("%d bytes ·", len(value)))
	}
	b.visit("keys/secret")
	b.begins(cursor, css("textarea"))
	changed("two\nlines")
	b.holds(`e.value === "two\nlines" && document.querySelector(".numbers").children.length === 2`)
	b.write("textarea", "!")
	b.click("Save in dc1")
	b.reads("Saved key secret")

	b.begins(typed, css("textarea"))
	changed("theirs")
	b.reads("Someone else has changed this")
	b.click("Save in dc1")
	b.reads("Nothing was written", "theirs")

	b.visit("keys/secret")
	b.begins(opened, css("details"))
	changed("theirs again")
	b.reads("Someone else has changed this")
	b.click("Delete secret in dc1")
	b.reads("It was not deleted")

	b.visit("keys/secret")
	b.begins(typed, css("textarea"))
	changed("the last")
	eval[bool](b, `e.value = e.defaultValue, true`)
	b.holds(`e.value === "the last"`)
	b.gone("Someone else has changed this")

	put(t, a, "/v1/kv/f/a", nil)
	b.visit("keys/f/?delete")
	b.begins(cursor, css("#live button"))
	put(t, a, "/v1/kv/f/precious", nil)
	b.reads("f/precious")
	b.press("#live button")
	b.reads("Nothing was deleted")
}

func TestDeletedTokenTakesItsDataAlong(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	a := guarded(t)
	for _, h := range []hold{cursor, typed} {
		put(t, a, "/v1/acl/token", keys{"AccessorID": shopToken, "SecretID": shopSecret, "Policies": []keys{{"Name": "global-management"}}})
		b := open(t, a)
		b.logIn(shopSecret)
		b.visit("keys/secret")
		b.begins(h, css("textarea"))
		_, err := a.Do("DELETE", "/v1/acl/token/"+shopToken, nil)
		must(t, err)
		b.reads("ACL not found")
		b.gone("12 bytes")
		b.holds(`document.querySelector("header #login") !== null`)
		if h == cursor {
			b.holds(`!e.isConnected && !document.body.innerHTML.includes("of the house")`)
			continue
		}
		b.reads("Your unsaved changes")
		b.stillHolds(h)
		b.click("Save in dc1")
		b.fill(`input[name=token]`, rootToken)
		b.click("Save in dc1")
		b.reads("Saved key secret", "7 bytes")
	}
}

// Pages stay open while the agent loses its servers and finds them again, and so does a draft.
func TestOpenPagesFollowAnOutage(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	for name, outage := range map[string]struct {
		begin, end func(c *harness.Cluster, server, client *harness.Agent) error
	}{
		"a crash": {
			func(_ *harness.Cluster, server, _ *harness.Agent) error { server.Kill(); return nil },
			func(_ *harness.Cluster, server, _ *harness.Agent) error { return server.Start() }},
		"a partition": {
			func(c *harness.Cluster, _, client *harness.Agent) error { return c.Cut(client) },
			func(c *harness.Cluster, _, client *harness.Agent) error { return c.Heal(client) }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := harness.NewNetwork(t, t.TempDir())
			server, client := c.AddServer("server"), c.AddClient("client")
			config(t, server, keys{"bootstrap_expect": 1})
			must(t, c.StartAll())
			put(t, client, "/v1/kv/k", 1234567)
			front, nodes, editor := open(t, client), open(t, client), open(t, client)
			front.visit("")
			front.reads("Everything is healthy")
			front.begins(selection, withText("h1", "healthy"))
			nodes.visit("nodes")
			editor.visit("keys/k")
			editor.begins(typed, css("textarea"))

			must(t, outage.begin(c, server, client))
			front.gone("Everything is healthy")
			nodes.holds(`document.getElementById("outage") !== null`)
			editor.reads("See what is wrong with dc1", "Your unsaved changes")
			editor.stillHolds(typed)

			must(t, outage.end(c, server, client))
			front.isCurrent("Everything is healthy")
			nodes.holds(`document.getElementById("outage") === null`)
			editor.isCurrent("7 bytes")
			editor.stillHolds(typed)
			editor.click("Save in dc1")
			editor.reads("Saved key k")
		})
	}
}

// An agent that hangs closes no connection.
func TestPageOfAFrozenAgentSaysSo(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	a := guarded(t)
	b := open(t, a)
	b.logIn(rootToken)
	b.visit("keys")
	put(t, a, "/v1/kv/news", nil)
	b.isCurrent("news")
	must(t, a.Signal(syscall.SIGSTOP))
	b.holds(`document.getElementById("stale").checkVisibility()`)
	must(t, a.Signal(syscall.SIGCONT))
	b.isCurrent()
}

// The update for the visitor's own change may come before the response. It must not move another button under the pointer.
func TestSubmittedPageStandsStill(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	a := guarded(t)
	b := open(t, a)
	b.logIn(rootToken)
	b.visit("keys/secret")
	eval[bool](b, `window.closes = 0, ((close) => EventSource.prototype.close = function () { closes++; close.call(this) })(EventSource.prototype.close), true`)
	put(t, a, "/v1/kv/secret", 1234)
	b.reads("4 bytes")
	b.begins(opened, css("details"))
	if !eval[bool](b, `closes = 0, addEventListener("submit", (event) => event.preventDefault()), e.querySelector("button").click(), closes === 1`) {
		t.Error("the page still takes updates after its form was submitted")
	}
}
