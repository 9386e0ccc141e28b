package ui

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const overSocket = "@" // the RemoteAddr of a request over a unix socket

// client is a browser that keeps its cookies, together with the proxy through which it reaches an agent.
type client struct {
	from   []string // the addresses from which its requests arrive, in turn
	header string   // what the proxy adds, as "Name: value" lines
	tls    *tls.ConnectionState

	requests int
	cookies  map[string]*http.Cookie
}

func (c *client) send(u *UI, page string, form url.Values) *httptest.ResponseRecorder {
	// The proxy replaces Host, so only the form token shows that a form is the agent's own.
	r := httptest.NewRequest("GET", "http://agent.internal:8500/ui/"+page, strings.NewReader(form.Encode()))
	r.RemoteAddr, r.TLS = c.from[c.requests%len(c.from)], c.tls
	c.requests++
	if r.RemoteAddr == overSocket {
		r = r.WithContext(context.WithValue(r.Context(), http.LocalAddrContextKey, &net.UnixAddr{Name: "api.sock"}))
	}
	r.Header.Set("Accept-Language", "en")
	if form != nil {
		r.Method = "POST"
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.Header.Set("Origin", "http://keys.internal")
	}
	for line := range strings.Lines(c.header) {
		if name, value, ok := strings.Cut(strings.TrimSpace(line), ": "); ok {
			r.Header.Set(name, value)
		}
	}
	if c.cookies == nil {
		c.cookies = map[string]*http.Cookie{}
	}
	for _, cookie := range c.cookies {
		r.AddCookie(cookie)
	}
	w := httptest.NewRecorder()
	u.ServeHTTP(w, r)
	for _, cookie := range w.Result().Cookies() {
		c.cookies[cookie.Name] = cookie
		if cookie.MaxAge < 0 {
			delete(c.cookies, cookie.Name)
		}
	}
	return w
}

var formTokenInPage = regexp.MustCompile(`name="` + formTokenField + `" value="(\w+)"`)

func (c *client) formToken(u *UI) string {
	return formTokenInPage.FindStringSubmatch(c.send(u, "access", nil).Body.String())[1]
}

func (c *client) logIn(t *testing.T, u *UI) *http.Cookie {
	t.Helper()
	w := c.send(u, "access", url.Values{"token": {"typed"}, formTokenField: {c.formToken(u)}})
	if w.Code != http.StatusSeeOther {
		t.Fatalf("the login has the status %d", w.Code)
	}
	return w.Result().Cookies()[0]
}

func (c *client) saveKey(u *UI, formToken string) *httptest.ResponseRecorder {
	return c.send(u, "keys/x", url.Values{"index": {"0"}, "value": {"v"}, formTokenField: {formToken}})
}

func pagesWithKey(t *testing.T) (*UI, *api) {
	return pagesOf(t, map[string]string{"PUT /v1/kv/x": "true", "GET /v1/acl/token/self": "{}"})
}

const forwarded = "X-Forwarded-For: 198.51.100.7\n"

// In each setup that an operator has made on purpose, a visitor can save a key, and another site cannot.
func TestSetupsOfOperators(t *testing.T) {
	local, remote, balancer := []string{near}, []string{far}, []string{far, farther}
	verified := &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{}}}
	type setup struct {
		client
		noACLs, logsIn bool
		writeFrom      string
		token          string // with which the key is saved
	}
	setups := map[string]setup{
		"a local proxy":                      {client: client{from: local, header: forwarded}, noACLs: true},
		"a local proxy that adds no header":  {client: client{from: local}, noACLs: true},
		"a local proxy with two addresses":   {client: client{from: []string{near, "[::1]:1000"}, header: forwarded}, noACLs: true},
		"a local proxy and a default token":  {client: client{from: local, header: forwarded}},
		"a proxy on a unix socket":           {client: client{from: []string{overSocket}, header: forwarded}, noACLs: true},
		"a proxy in allow_write_http_from":   {client: client{from: balancer, header: forwarded}, noACLs: true, writeFrom: "192.0.2.0/24"},
		"a client certificate":               {client: client{from: remote, tls: verified}, noACLs: true},
		"a token from the proxy":             {client: client{from: balancer, header: forwarded + "X-Consul-Token: added"}, token: "added"},
		"a login and a token from the proxy": {client: client{from: remote, header: "X-Consul-Token: added"}, logsIn: true, token: "typed"},
	}
	for _, header := range []string{forwarded, "Forwarded: for=198.51.100.7", "Via: 1.1 balancer", "X-Real-IP: 198.51.100.7",
		"X-Forwarded-Proto: http", "X-Forwarded-Host: keys.internal"} {
		setups["a balancer with "+header] = setup{client: client{from: balancer, header: header}, logsIn: true, token: "typed"}
	}
	for name, s := range setups {
		t.Run(name, func(t *testing.T) {
			u, a := pagesWithKey(t)
			u.cfg.NoACLs = s.noACLs
			if s.writeFrom != "" {
				u.cfg.AllowWriteFrom = []netip.Prefix{netip.MustParsePrefix(s.writeFrom)}
			}
			if s.logsIn {
				s.logIn(t, u)
			}
			formToken := s.formToken(u)
			w := s.saveKey(u, formToken)
			if w.Code != http.StatusSeeOther || !slices.Contains(a.asked, "PUT /v1/kv/x "+s.token) {
				t.Errorf("status %d after %q", w.Code, a.asked)
			}
			// A site in the same domain can give the browser a cookie for which it has fetched the form token itself.
			attacker := client{from: []string{"203.0.113.9:1000"}, header: forwarded}
			fetched := attacker.formToken(u)
			for name, cookie := range attacker.cookies {
				s.cookies[name] = cookie
			}
			s.header += "\nOrigin: http://wiki.internal"
			for _, forged := range []string{"", fetched} {
				if w := s.saveKey(u, forged); w.Code != http.StatusForbidden {
					t.Errorf("a form of another site with the form token %q: status %d", forged, w.Code)
				}
			}
		})
	}
}

// A load balancer that replaces Host may send a form to another agent than the one that has rendered it.
func TestFormsAtAnotherAgent(t *testing.T) {
	for header, want := range map[string]int{
		"X-Forwarded-Host: keys.internal":           http.StatusSeeOther,
		"Sec-Fetch-Site: same-origin":               http.StatusSeeOther,
		"X-Forwarded-Host: other.internal":          http.StatusForbidden,
		"X-Forwarded-Host: keys.internal:8080":      http.StatusForbidden,
		"Sec-Fetch-Site: same-site":                 http.StatusForbidden,
		"Origin: null\nSec-Fetch-Site: same-origin": http.StatusForbidden,
		"Origin: null":                              http.StatusForbidden,
		forwarded:                                   http.StatusForbidden,
	} {
		first, _ := pagesWithKey(t)
		second, _ := pagesWithKey(t)
		c := client{from: []string{far}, header: header}
		if w := c.saveKey(second, c.formToken(first)); w.Code != want {
			t.Errorf("%q: status %d, want %d", header, w.Code, want)
		}
	}
}

// The cookie and the warning depend on the scheme that the browser uses, which a proxy may change.
func TestSchemeOfTheBrowser(t *testing.T) {
	https := &tls.ConnectionState{}
	for _, c := range []struct {
		client
		secure, warns bool
	}{
		{client{from: []string{near}, header: forwarded}, false, true},
		{client{from: []string{near}, header: "X-Forwarded-Proto: https"}, true, false},
		{client{from: []string{near}, header: "X-Forwarded-Proto: HTTPS, http"}, true, false},
		{client{from: []string{overSocket}, header: `Forwarded: for="[2001:db8::7]"; Proto="https", proto=http`}, true, false},
		{client{from: []string{far}, header: "X-Forwarded-Proto: https"}, true, true},
		{client{from: []string{far}, header: "X-Forwarded-Proto: http", tls: https}, false, true},
		{client{from: []string{far}, header: "X-Forwarded-Proto: $(id)", tls: https}, true, false},
	} {
		u, _ := pagesWithKey(t)
		warns := strings.Contains(c.send(u, "access", nil).Body.String(), "not encrypted")
		if secure := c.logIn(t, u).Secure; secure != c.secure || warns != c.warns {
			t.Errorf("%q from %s: secure cookie: %t, warning: %t", c.header, c.from, secure, warns)
		}
	}
}

func TestLostLoginIsExplained(t *testing.T) {
	const otherAgent, otherAddress = "send each user to the same agent", "logged in from a different address"
	for _, c := range []struct{ loginHeader, header, from, node, want string }{
		{forwarded, forwarded, farther, "n1", "You are logged in"},
		{forwarded, forwarded, far, "n2", otherAgent},
		{"", "", far, "n2", otherAgent},
		{"", "", farther, "n1", otherAddress},
		{"", forwarded, farther, "n1", otherAddress}, // a thief of the cookie claims to be a proxy
		{forwarded, "", farther, "n1", otherAddress},
	} {
		u, _ := pagesWithKey(t)
		visitor := client{from: []string{far}, header: c.loginHeader}
		visitor.logIn(t, u)
		if c.node != u.cfg.Node {
			u, _ = pagesWithKey(t)
			u.cfg.Node = c.node
		}
		visitor.from, visitor.header = []string{c.from}, c.header
		page := visitor.send(u, "access", nil).Body.String()
		for _, text := range []string{"You are logged in", otherAgent, otherAddress} {
			if strings.Contains(page, text) != (text == c.want) {
				t.Errorf("%+v: the page is wrong about %q", c, text)
			}
		}
	}
	first, _ := pagesWithKey(t)
	second, _ := pagesWithKey(t)
	second.cfg.Node = "n2"
	guest := client{from: []string{far}, header: forwarded}
	guest.send(first, "access", nil)
	if strings.Contains(guest.send(second, "access", nil).Body.String(), otherAgent) {
		t.Error("a visitor who has never logged in is told of a lost login")
	}
}

func TestVisitorsOfOneProxyKeepTheirLogins(t *testing.T) {
	var s sessions
	proxy := source{addr: addrOf(far), proxied: true}
	var ids []string
	for i := range maxSessions / 2 {
		ids = append(ids, s.begin(fmt.Sprint("of team ", i%3), proxy))
	}
	for range maxSessions {
		s.begin("of a program that logs in again and again", proxy)
	}
	for i, id := range ids {
		if token, _ := s.token(id, proxy); token == "" {
			t.Fatalf("the login of visitor %d has ended", i)
		}
	}
}
