package httpapi

import (
	"io"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"lictor/agent/services/checks"
)

func TestWhoSeesPages(t *testing.T) {
	t.Parallel()
	pages := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		io.WriteString(w, "page "+r.URL.Path+" "+string(b))
	})
	_, addr := serve(t, Config{Pages: pages, PagesPath: "/ui/", AllowWriteHTTPFrom: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}, false)
	large := strings.Repeat("x", formGrowth*512<<10+otherFieldsSize+1)
	for _, row := range []struct {
		method, path, body string
		header             []string
		code               int
		text               string
	}{
		{"GET", "/ui/keys/a//b", "", nil, 200, "page /ui/keys/a//b"},
		{"GET", "/ui", "", nil, 302, "/ui/"},
		{"GET", "/", "", []string{"Accept", "text/html,*/*"}, 302, "/ui/"},
		{"GET", "/", "", nil, 200, rootText},
		{"GET", "/ui/", "", []string{"Sec-Fetch-Site", "cross-site", "Sec-Fetch-Mode", "navigate"}, 200, "page"}, // a link
		{"GET", "/ui/", "", []string{"Sec-Fetch-Site", "cross-site", "Sec-Fetch-Mode", "cors"}, 403, "another web site"},
		{"GET", "/ui/", "", []string{checks.Mark, "1"}, 200, "is available"}, // the page itself would need the servers
		{"GET", "/ui/keys", "", []string{checks.Mark, "1"}, 200, "page /ui/keys"},
		{"POST", "/ui/access", "token=x", nil, 200, "page /ui/access token=x"}, // allow_write_http_from applies to the page's own requests
		{"PUT", "/v1/kv/x", "x", nil, 403, "restricted"},
		{"POST", "/ui/access", "token=x", []string{"Origin", "http://evil.example"}, 403, "another web site"},
		{"POST", "/ui/access", large, nil, 413, "too large"},
	} {
		resp := do(t, row.method, "http://"+addr+row.path, row.body, row.header...)
		b, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		if resp.StatusCode != row.code || !strings.Contains(string(b), row.text) {
			t.Errorf("%s %s %q: %d %.200q, want %d %q", row.method, row.path, row.header, resp.StatusCode, b, row.code, row.text)
		}
	}
}
