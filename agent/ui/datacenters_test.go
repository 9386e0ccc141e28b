package ui

import (
	"crypto/tls"
	"html"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"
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

func TestSwitchOutlivesTheServers(t *testing.T) {
	u, a := pagesOf(t, twoDatacenters())
	ask(u, near, "GET", "keys", nil, nil)
	a.broken = "/v1/catalog/datacenters"
	wants(t, ask(u, near, "GET", "keys", nil, nil), `<a href="/ui/keys?dc=dc3">dc3</a>`)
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
