package ui

import (
	"cmp"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/yuin/goldmark/ast"

	"lictor/docs"
)

// Each link in the manual, and each link to it, leads to a text that the program has.
func TestGuidesCanBeFollowed(t *testing.T) {
	u, _ := pagesOf(t, twoDatacenters())
	var todo []string
	for _, p := range u.pages {
		todo = append(todo, p.Name)
	}
	seen := map[string]bool{}
	links := regexp.MustCompile(`<a href="([^"#]+)`)
	for ; len(todo) > 0; todo = todo[1:] {
		w := ask(u, near, "GET", todo[0], nil, nil)
		if w.Code != http.StatusOK {
			t.Errorf("%s: %d", todo[0], w.Code)
		}
		for _, found := range links.FindAllStringSubmatch(w.Body.String(), -1) {
			switch to := found[1]; {
			case strings.HasPrefix(to, "/ui/docs/") && !seen[to]:
				seen[to], todo = true, append(todo, strings.TrimPrefix(to, "/ui/"))
			case strings.HasPrefix(todo[0], "docs/") && !strings.HasPrefix(to, "/ui/") && !strings.HasPrefix(to, "http"):
				t.Errorf("%s leads to %s", todo[0], to)
			}
		}
	}
	if !seen["/ui/docs/guides/servers.md"] || !seen["/ui/docs/reference/cli.md"] {
		t.Errorf("the links lead only to %v", seen)
	}
	wants(t, ask(u, near, "GET", "docs/guides/web-pages.md?dc=dc2", nil, nil), "<title>Use the web UI · Manual", `<h2 id="behind-a-proxy">`)
	wants(t, ask(u, near, "GET", "docs/guides/servers.md?dc=dc2", nil, nil), `href="/ui/docs/guides/install.md?dc=dc2#ports"`)
	wants(t, ask(u, near, "GET", "docs/guides/install.md", nil, nil), "<table>")
	wants(t, ask(u, near, "GET", "docs", nil, nil), `<h2 id="start">`, `<h2 id="when-it-breaks">`)
	if w := ask(u, near, "GET", "docs/pictures/overview-healthy.png", nil, nil); w.Header().Get("Content-Type") != "image/png" {
		t.Errorf("a picture: %d %v", w.Code, w.Header())
	}
	for _, none := range []string{"docs/guides", "docs/none.md", "docs?name=../go.mod"} {
		wants(t, ask(u, near, "GET", none, nil, nil), "There is no such guide")
	}
}

// releasedPages are the pages of the manual in released versions. People have links to them.
const releasedPages = `benchmarks guides/access-control guides/audit guides/backups guides/certificates guides/containers guides/dns
	guides/encryption guides/encryption-by-hand guides/first-cluster guides/install guides/join-tokens
	guides/key-rotation guides/maintenance guides/monitoring guides/moving guides/mutual-tls guides/programs
	guides/refusals guides/restore guides/servers guides/upgrade guides/web-pages reference/access-control
	reference/cli reference/configuration reference/data reference/differences reference/dns
	reference/encryption-tests reference/failover reference/filters reference/http-api reference/limits
	reference/restores reference/roster reference/security`

func TestLinksToReleasedPagesWork(t *testing.T) {
	u, _ := pagesOf(t, twoDatacenters())
	for page := range strings.FieldsSeq(releasedPages) {
		w := ask(u, near, "GET", "docs/"+page+".md", nil, nil)
		if w.Code == http.StatusFound {
			w = ask(u, near, "GET", strings.TrimPrefix(w.Header().Get("Location"), "/ui/"), nil, nil)
		}
		if w.Code != http.StatusOK {
			t.Errorf("%s: %d", page, w.Code)
		}
	}
}

func TestLinksOfTheManualFindTheirHeadings(t *testing.T) {
	u, _ := pagesOf(t, nil)
	pages := map[string]*httptest.ResponseRecorder{} // by path
	fs.WalkDir(docs.Files, ".", func(file string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(file, ".md") {
			pages["/ui/docs/"+file] = ask(u, near, "GET", "docs/"+file, nil, nil)
		}
		return err
	})
	followed := 0
	for from, page := range pages {
		for _, link := range captured(page, `<a href="((?:/ui/[^"#]*)?#[^"]*)"`) {
			followed++
			to, err := url.Parse(link)
			if err != nil {
				t.Fatal(err)
			}
			target := pages[cmp.Or(to.Path, from)]
			if target == nil || !strings.Contains(target.Body.String(), ` id="`+to.Fragment+`"`) {
				t.Errorf("%s links to %s, which does not exist", from, link)
			}
		}
	}
	if followed <= len(pages) { // each page has the link "Skip to content"
		t.Errorf("%d pages have only %d links to headings", len(pages), followed)
	}
}

func TestHeadingsHaveTheIDsOfGitHub(t *testing.T) {
	ids := headingIDs{}
	for _, row := range [][2]string{
		{"`retry_join` and -join", "retry_join-and--join"}, {"Größe: 1.5 (MB)?", "größe-15-mb"}, {"Ports", "ports"}, {"Ports", "ports-1"}, {"ports", "ports-2"},
	} {
		if got := string(ids.Generate([]byte(row[0]), ast.KindHeading)); got != row[1] {
			t.Errorf("%q has the ID %q, want %q", row[0], got, row[1])
		}
	}
}
