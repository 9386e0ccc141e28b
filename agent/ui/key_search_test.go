package ui

import (
	"encoding/json"
	"fmt"
	"html"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// captured returns the first group of each match of pattern in a page, as text.
func captured(w *httptest.ResponseRecorder, pattern string) (list []string) {
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(w.Body.String(), -1) {
		list = append(list, html.UnescapeString(m[1]))
	}
	return list
}

const listedKeys = `<li[^>]*><a href="[^"]*">([^<]*)</a></li>`

func TestKeysAreSearchedBelowTheFolder(t *testing.T) {
	u, a := pagesOf(t, map[string]string{"GET /v1/kv/app/": `["app/","app/<b>","app/db/Port","app/db/host","app/empty/","app/port","app/web/port"]`})
	a.index = func(r *http.Request) string {
		if strings.HasPrefix(r.URL.Path, keyPath) && r.URL.RawQuery != "escaped=&keys=" {
			t.Errorf("the search asked for %s, want only the names of all keys", r.URL)
		}
		return "1"
	}
	for query, want := range map[string][]string{
		"PORT": {"db/Port", "port", "web/port"}, "port db": {"db/Port"}, "db/h": {"db/host"}, "<b>": {"<b>"}, "empty": {"empty/"},
		"app": nil, // the name of the folder would match every key
	} {
		w := ask(u, near, "GET", "keys/app/?q="+url.QueryEscape(query), nil, nil)
		if got := captured(w, listedKeys); !slices.Equal(got, want) {
			t.Errorf("%q finds %q, want %q", query, got, want)
		}
		lacks(t, w, "Delete this folder", "<b>") // a visitor could expect to delete only the matches
	}
	wants(t, ask(u, near, "GET", "keys/app/?q=host", nil, nil), "1 of 7 keys", `href="/ui/keys/app/db/host"`, `name="q" value="host"`)
	wants(t, ask(u, near, "GET", "keys/app/?q=app/port", nil, nil), "No keys match", `href="/ui/keys?q=app%2Fport"`)
	a.filtered = true
	wants(t, ask(u, far, "GET", "keys/app/?q=secret", nil, nil), "No keys that you have permission to view match")
}

func TestSearchFormOfKeys(t *testing.T) {
	u, _ := pagesOf(t, twoDatacenters())
	for page, want := range map[string]bool{"keys": true, "keys/f/": true, "keys/f/a": false, "keys/f/?value": false, "keys/f/?delete": false} {
		if got := strings.Contains(ask(u, near, "GET", page, nil, nil).Body.String(), `role="search"`); got != want {
			t.Errorf("%s has a search form: %t, want %t", page, got, want)
		}
	}
	lacks(t, ask(u, near, "POST", "keys/f/", url.Values{"name": {"sub/"}}, nil), `role="search"`)
	wants(t, ask(u, near, "GET", "keys/f/?q=+", nil, nil), "1 entry", "Delete this folder")
	wants(t, ask(u, near, "GET", "keys?name=..%2Ff%2F&dc=dc2", nil, nil),
		`<input type="hidden" name="name" value="../f/">`, `<input type="hidden" name="dc" value="dc2">`)
}

// manyKeys returns the pages of an agent with n keys in ten folders.
func manyKeys(t testing.TB, n int) *UI {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprintf("config/team-%d/feature-%06d", i*10/n, i)
	}
	list, _ := json.Marshal(keys)
	u, _ := pagesOf(t, map[string]string{"GET /v1/kv/": string(list)})
	return u
}

func TestFoundKeysArePaged(t *testing.T) {
	u := manyKeys(t, 2500)
	wants(t, ask(u, near, "GET", "keys?q=team-3&dc=dc2", nil, nil), "250 of 2500 keys", `href="?dc=dc2&amp;page=1&amp;q=team-3"`)
	if got := captured(ask(u, near, "GET", "keys?q=team-3&page=1", nil, nil), listedKeys); len(got) != 50 {
		t.Errorf("the second page lists %d keys, want 50", len(got))
	}
}

func BenchmarkKeySearch(b *testing.B) {
	for _, n := range []int{2000, 20_000, 200_000} {
		u := manyKeys(b, n)
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			for b.Loop() {
				ask(u, near, "GET", "keys?q=team-3+feature", nil, nil)
			}
		})
	}
}
