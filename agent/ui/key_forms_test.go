package ui

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
)

func TestFoldersAreDeletedAsConfirmed(t *testing.T) {
	u, a := pagesOf(t, map[string]string{"GET /v1/kv/f/": `["f/a","f/b"]`, "PUT /v1/txn": "{}", "DELETE /v1/kv/f/\xff": "true"})
	index := "7"
	var writes []string
	a.index = func(r *http.Request) string {
		if r.Method != http.MethodGet && r.URL.Path != authorizePath {
			writes = append(writes, r.Method+" "+r.URL.RequestURI())
		}
		return index
	}
	wants(t, ask(u, near, "GET", "keys/f/?delete", nil, nil), "Delete f/ in dc1?", "deletes 2 keys:", "<li>f/a</li><li>f/b</li>", `name="index" value="7"`)
	form := url.Values{"folder": {"1"}, "index": {"7"}}
	index = "8"
	a.answers["GET /v1/kv/f/"] = `["f/a","f/b","f/new","f%2F%FF"]`
	wants(t, ask(u, near, "POST", "keys/f/", form, nil), "Nothing was deleted", "<li>f/new</li>", `name="index" value="8"`)
	form.Set("index", "8")
	a.answers["POST "+authorizePath], a.broken = `[{"Allow":true},{"Allow":false}]`, "/v1/txn"
	wants(t, ask(u, near, "POST", "keys/f/", form, nil), "Nothing was deleted")
	if want := `[{"KV":{"Verb":"delete","Key":"f/b"}}]`; a.sent != want || len(writes) != 1 {
		t.Errorf("the API got %q with %s, want only the key that it is going to refuse", writes, a.sent)
	}
	a.answers["POST "+authorizePath], a.broken, writes = `[{"Allow":true}]`, "", nil
	if w := ask(u, near, "POST", "keys/f/", form, nil); w.Code != http.StatusSeeOther || w.Header().Get("Location") != "/ui/keys" {
		t.Errorf("%d %s\n%s", w.Code, w.Header(), w.Body)
	}
	if want := []string{"DELETE /v1/kv/f/%FF", "PUT /v1/txn"}; !slices.Equal(writes, want) {
		t.Errorf("the API got %q, want %q", writes, want)
	}
	if want := `[{"KV":{"Verb":"delete","Key":"f/a"}},{"KV":{"Verb":"delete","Key":"f/b"}},{"KV":{"Verb":"delete","Key":"f/new"}}]`; a.sent != want {
		t.Errorf("the API got %s", a.sent)
	}
}

func TestNamesOfNewKeys(t *testing.T) {
	for _, c := range []struct {
		name, value, leadsTo string
		asksFirst            bool
	}{
		{"a", "", "keys/f/a", false}, {"a b/c d", "", "keys/f/a%20b/c%20d", false}, {"\u2764\ufe0f", "", "keys/f/%E2%9D%A4%EF%B8%8F", false},
		{"new/", "", "keys/f/new/", false}, {"new/deep/", "", "keys/f/new/deep/", false}, {"new/", "a value", "keys/f/new/?value=", false},
		{" a", "", "keys/f/%20a", true}, {"a ", "v", "keys/f/a%20", true}, {"a /b", "", "keys/f/a%20/b", true}, {"new/ ", "", "keys/f/new/%20", true},
		{"a\u00a0", "", "keys/f/a%C2%A0", true}, {"\u200ba", "", "keys/f/%E2%80%8Ba", true},
	} {
		u, a := pagesOf(t, map[string]string{"PUT /v1/kv/f/" + c.name: "true"})
		browser := &client{from: []string{near}}
		typed := url.Values{"name": {c.name}, "value": {c.value}}
		w := browser.submit(t, u, browser.send(u, "keys/f/", nil), "Create in", typed)
		if written := slices.Contains(a.asked, "PUT /v1/kv/f/"+c.name+" "); written == c.asksFirst {
			t.Errorf("%q: status %d, written: %t", c.name, w.Code, written)
		}
		if c.asksFirst {
			wants(t, w, "has a space or an invisible character")
			w = browser.submit(t, u, w, `name="padded"`, url.Values{"name": {c.name}, "padded": {"1"}})
		}
		if to := w.Header().Get("Location"); to != "/ui/"+c.leadsTo || a.sent != c.value {
			t.Errorf("%q: wrote %q, and leads to %q, want %q", c.name, a.sent, to, c.leadsTo)
		}
	}
}

func TestFolderWithoutItsSlash(t *testing.T) {
	u, _ := pagesOf(t, map[string]string{"GET /v1/kv/app/": `["app/a"]`})
	wants(t, ask(u, near, "GET", "keys/app", nil, nil), `There is a folder <a href="/ui/keys/app/">`, "<textarea")
	if page := ask(u, near, "GET", "keys/ap", nil, nil).Body.String(); strings.Contains(page, "There is a folder") {
		t.Error(page)
	}
}
