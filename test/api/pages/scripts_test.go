package pages

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/chromedp/kb"

	"lictor/test/harness"
)

// openBeforeScripts opens a page through a proxy that keeps its scripts until release is called.
func openBeforeScripts(t *testing.T, a *harness.Agent, page string) (b *browser, release func()) {
	released := make(chan struct{})
	pass := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: a.Addr(harness.HTTPPort)})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, ".js") {
			select {
			case <-released:
			case <-r.Context().Done():
			}
		}
		pass.ServeHTTP(w, r)
	}))
	t.Cleanup(func() { proxy.CloseClientConnections(); proxy.Close() })
	b = openAt(t, proxy.URL)
	eval[bool](b, fmt.Sprintf(`location.href = %q, true`, b.root+b.path+page))
	b.holds(`document.readyState === "interactive"`)
	return b, func() { close(released) }
}

// On a slow link, a page can be used before its scripts have come.
func TestInputBeforeTheScripts(t *testing.T) {
	t.Parallel()
	a := crowded(t)
	for _, c := range []struct{ name, page, field, keys, want string }{
		{"search", "keys/flags/", "input[type=search]", "-777", `document.body.innerText.includes("1 of 1000 keys")`},
		{"state", "services", "select", kb.ArrowDown, `/status=\w/.test(location.search)`},
		{"line numbers", "keys/config/", "textarea", "a\rb\rc", `document.querySelectorAll(".numbers div").length === 3`},
		{"draft", "keys/config/", "textarea", "a", `Object.values(navigation.currentEntry.getState()?.typed ?? {}).includes("a")`},
	} {
		t.Run(c.name, func(t *testing.T) {
			b, release := openBeforeScripts(t, a, c.page)
			b.write(c.field, c.keys)
			release()
			b.holds(c.want)
		})
	}
}
