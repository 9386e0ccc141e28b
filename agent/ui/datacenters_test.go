package ui

import (
	"crypto/tls"
	"html"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// twoDatacenters returns answers for each kind of page.
func twoDatacenters() map[string]string {
	answers := small()
	for path, text := range map[string]string{
		"catalog/datacenters": `["dc1","dc3","dc2"]`, "kv/": `["f/"]`, "kv/f/": `["f/a"]`, "kv/f/a": `[{"Value":"eA==","ModifyIndex":7}]`,
		"internal/ui/services": `[{"Name":"web"}]`, "health/service/web": `[{"Node":{"Node":"c1"},"Service":{"ID":"web"}}]`,
		"internal/ui/nodes": `[{"Node":"c1"}]`, "internal/ui/node/c1": `{"Node":"c1","Services":[{"Service":"web"}]}`,
		"operator/autopilot/health": "{}", "operator/encryption": "{}",
	} {
		answers["GET /v1/"+path] = text
	}
	answers["POST "+authorizePath] = `[{"Allow":true}]`
	return answers
}

func TestEachPageStaysInItsDatacenter(t *testing.T) {
	u, _ := pagesOf(t, twoDatacenters())
	var (
		theSwitch = regexp.MustCompile(`(?s)<nav class="datacenters".*?</nav>`)
		addresses = regexp.MustCompile(`<(?:a|form) [^>]*(?:href|action)="(/[^"]*)"`)
		buttons   = regexp.MustCompile(`(?s)<form method="post".*?</form>`)
		title     = regexp.MustCompile(`<title>(.*)</title>`)
	)
	tabs := map[string]bool{}
	for _, page := range []string{"?", "services?", "services/web?", "cluster?", "nodes?", "docs?", "docs/guides/dns.md?", "nodes/c1?", "keys?", "keys/f/?", "keys/f/?delete&", "keys/f/a?", "encryption?", "access?"} {
		w := ask(u, near, "GET", page+"dc=dc2", nil, nil)
		text := w.Body.String()
		if names := theSwitch.FindString(text); w.Code != http.StatusOK || !regexp.MustCompile(`>dc1</a>.*aria-current="true">dc2</a>.*>dc3</a>`).MatchString(names) {
			t.Errorf("%s: %d, and the switch is %s", page, w.Code, names)
		}
		for _, found := range addresses.FindAllStringSubmatch(theSwitch.ReplaceAllString(text, ""), -1) {
			if to, err := url.Parse(html.UnescapeString(found[1])); err != nil || to.Query().Get("dc") != "dc2" {
				t.Errorf("%s leads to %s", page, found[1])
			}
		}
		for _, form := range buttons.FindAllString(text, -1) {
			if !strings.Contains(form, " dc2") && !strings.Contains(form, "Log in") {
				t.Errorf("%s has a form that does not name the datacenter:\n%s", page, form)
			}
		}
		tab := title.FindStringSubmatch(text)[1]
		if tabs[tab] || !strings.Contains(tab, "dc2") {
			t.Errorf("%s has the title %q, as another page has, or without its datacenter", page, tab)
		}
		tabs[tab] = true
	}
}

func TestFormsActInTheirDatacenter(t *testing.T) {
	u, a := pagesOf(t, twoDatacenters())
	for _, request := range []string{"PUT /v1/kv/f/a", "DELETE /v1/kv/f/a", "PUT /v1/txn"} {
		a.answers[request] = "true"
	}
	a.answers["PUT /v1/operator/encryption/verify"], a.answers["GET /v1/acl/token/self"] = "{}", "{}"
	a.index = func(r *http.Request) string {
		if r.URL.Query().Get("dc") != "dc2" {
			t.Errorf("the API was asked: %s %s", r.Method, r.URL)
		}
		return "7"
	}
	for _, c := range []struct{ page, form string }{
		{"keys/f/a?dc=dc2", "index=7&value=x"}, {"keys/f/a", "index=7&value=x&dc=dc2"}, {"keys/f/?dc=dc2", "index=0&name=a"}, {"keys/f/a?dc=dc2", "index=7&delete=1"},
		{"keys/f/?dc=dc2", "index=7&folder=1"}, {"encryption?dc=dc2", ""}, {"access?dc=dc2", "token=secret"}, {"access/logout?dc=dc2", ""},
	} {
		form, _ := url.ParseQuery(c.form)
		if w := ask(u, near, "POST", c.page, form, nil); !strings.Contains(w.Header().Get("Location"), "dc=dc2") {
			t.Errorf("%+v: %d, and it leads to %q", c, w.Code, w.Header().Get("Location"))
		}
	}
}

// switchOf returns the text of each link in the datacenter switch.
func switchOf(w *httptest.ResponseRecorder) string {
	links := strings.Join(captured(w, `<a id="datacenter-[^>]*>(.*?)</a>`), ", ")
	return regexp.MustCompile(`<.*?>`).ReplaceAllString(links, "")
}

func TestSwitchOutlivesTheServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u, a := pagesOf(t, twoDatacenters())
		ask(u, near, "GET", "keys", nil, nil)
		a.broken = datacentersPath
		time.Sleep(datacenterListAge)
		if got := switchOf(ask(u, near, "GET", "keys", nil, nil)); got != "dc1, dc2, dc3" {
			t.Errorf("the switch has %s", got)
		}
		// Without the servers, nobody knows whether a datacenter exists.
		if w := ask(u, near, "GET", "docs?dc=dc4", nil, nil); w.Code != http.StatusOK || switchOf(w) != "dc1, dc2, dc3" {
			t.Errorf("an unlisted datacenter: status %d, and the switch has %s", w.Code, switchOf(w))
		}
	})
}

func TestHeaderMarksADatacenterWithoutAskingIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u, a := pagesOf(t, twoDatacenters())
		a.answers["GET /v1/acl/token/self"] = `{"Description":"team"}`
		login := ask(u, near, "POST", "access", url.Values{"token": {"secret"}}, nil)
		lists := 0
		u.cfg.API = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Get("dc") == "dc2" {
				t.Errorf("the header asked for %s", r.URL)
			}
			if !r.URL.Query().Has("reachable") {
				a.ServeHTTP(w, r)
				return
			}
			lists++
			io.WriteString(w, `["dc1","dc3"]`)
		})
		for range 20 {
			w := ask(u, near, "GET", "docs?dc=dc2", nil, login)
			if got := switchOf(w); w.Code != http.StatusOK || got != "dc1, dc2 down, dc3" {
				t.Fatalf("status %d, and the switch has %s", w.Code, got)
			}
			wants(t, w, "<strong>team</strong>")
			time.Sleep(datacenterListAge / 10)
		}
		if lists != 2 {
			t.Errorf("the servers were asked %d times, want 2", lists)
		}
	})
}

func TestUnknownDatacenterIsNotFound(t *testing.T) {
	u, a := pagesOf(t, twoDatacenters())
	pages := []string{"services/web", "nodes/c1", "keys/f/a", "docs/guides/dns.md"}
	for _, p := range u.pages {
		pages = append(pages, p.Name)
	}
	for _, page := range pages {
		w := ask(u, near, "GET", page+"?dc=nope", nil, nil)
		if w.Code != http.StatusNotFound || switchOf(w) != "dc1, dc2, dc3" {
			t.Errorf("%s: status %d, and the switch has %s", page, w.Code, switchOf(w))
		}
		wants(t, w, "There is no datacenter &#34;nope&#34;", `<a href="/ui/cluster"`)
	}
	a.answers["GET "+datacentersPath] = `["dc1","nope"]`
	if w := ask(u, near, "GET", "keys?dc=NOPE", nil, nil); w.Code != http.StatusOK || switchOf(w) != "dc1, nope" {
		t.Errorf("a datacenter that has just joined: status %d, and the switch has %s", w.Code, switchOf(w))
	}
}

// A browser has one jar for all ports and schemes of a host.
func TestLoginsDoNotShareACookie(t *testing.T) {
	names := map[string]bool{}
	for _, c := range []struct {
		node, host string
		tls        *tls.ConnectionState
	}{{"n1", "a:8500", nil}, {"n1", "a:8600", nil}, {"n1", "a", nil}, {"n1", "a", &tls.ConnectionState{}}, {"n2", "a", nil}} {
		u, _ := pagesOf(t, map[string]string{"GET /v1/acl/token/self": "{}"})
		u.cfg.Node = c.node
		r := httptest.NewRequest("POST", "/ui/access", strings.NewReader("token=secret"))
		r.Host, r.TLS = c.host, c.tls
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		w := httptest.NewRecorder()
		u.ServeHTTP(w, r)
		cookie := w.Result().Cookies()[0]
		if r.AddCookie(cookie); names[cookie.Name] || u.Token(r) != "secret" {
			t.Errorf("%+v: the cookie %s has the name of another one, or is not read", c, cookie.Name)
		}
		names[cookie.Name] = true
	}
}
