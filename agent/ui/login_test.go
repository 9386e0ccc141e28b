package ui

import (
	"html"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const markup = `<b>"&'`

// guardedAPI answers only requests with the token "typed" or "weak". The token "weak" may only read itself.
type guardedAPI struct{ *api }

func (a guardedAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch token := r.Header.Get(tokenHeader); {
	case token == "typed", token == "weak" && r.URL.Path == "/v1/acl/token/self":
		a.api.ServeHTTP(w, r)
	case token == "" || token == "weak":
		http.Error(w, "Permission denied", http.StatusForbidden)
	default:
		http.Error(w, "ACL not found", http.StatusForbidden)
	}
}

// guardedPages has answers for each page and each form, behind access control.
func guardedPages(t *testing.T) (*UI, *api) {
	u, a := pagesOf(t, twoDatacenters())
	u.cfg.API = guardedAPI{a}
	for _, request := range []string{"PUT /v1/kv/f/a", "PUT /v1/kv/f/", "PUT /v1/kv/f/" + markup, "DELETE /v1/kv/f/a", "PUT /v1/txn"} {
		a.answers[request] = "true"
	}
	for kind, object := range map[aclKind]string{tokens: `{"AccessorID":"x","Description":"<i>"}`,
		policies: `{"ID":"x","Name":"<i>"}`, roles: `{"ID":"x","Name":"<i>"}`} {
		for _, request := range []string{"GET " + kind.path("x"), "PUT " + kind.path("x"), "DELETE " + kind.path("x"), "PUT " + kind.path("")} {
			a.answers[request] = object
		}
		a.answers["GET /v1/acl/"+string(kind)] = "[]"
	}
	a.answers["GET /v1/acl/token/self"] = `{"AccessorID":"me","SecretID":"typed","Description":"Ada <ops>"}`
	a.answers["GET /v1/acl/permitted"], a.answers["PUT /v1/operator/encryption/verify"] = "{}", "{}"
	return u, a
}

// everyPage has each kind of page, with each kind of query.
var everyPage = []string{"", "?dc=dc2", "services?q=a+b%26c&status=bad", "services/web?instance=web&node=c1", "nodes?page=1", "nodes/c1?dc=dc2",
	"cluster", "keys", "keys/f/", "keys/f/?delete=", "keys/f/?value=", "keys/f/a", "keys//a//b%3F%25%20%5C", "keys?name=..%2Fx", "encryption?q=c1",
	"access", "access?q=a", "access/tokens?new=", "access/policies/x?edit=", "access/roles/x?delete=", "access/who?q=f%2Fa", "docs/guides/dns.md"}

var (
	loginLinks = regexp.MustCompile(`(?i)<a [^>]*href="/ui/([^"]*)">log in`)
	postForms  = regexp.MustCompile(`(?s)<form [^>]*method="post" action="/ui/([^"]*)".*?</form>`)
	formFields = regexp.MustCompile(`<input type="hidden" name="(\w+)" value="([^"]*)"|<textarea name="(\w+)"[^>]*>\n([^<]*)`)
	confirmed  = regexp.MustCompile(`role="status">([^<]*)<`)
)

// submit sends the form of a page that contains a text, with its hidden fields, its text areas, and what the visitor has typed.
func (c *client) submit(t *testing.T, u *UI, page *httptest.ResponseRecorder, text string, typed url.Values) *httptest.ResponseRecorder {
	t.Helper()
	for _, form := range postForms.FindAllStringSubmatch(page.Body.String(), -1) {
		if !strings.Contains(form[0], text) {
			continue
		}
		fields := url.Values{}
		for _, m := range formFields.FindAllStringSubmatch(form[0], -1) {
			fields.Set(m[1]+m[3], html.UnescapeString(m[2]+m[4]))
		}
		for name, values := range typed {
			fields[name] = values
		}
		return c.send(u, html.UnescapeString(form[1]), fields)
	}
	t.Fatalf("%d: no form has %q:\n%s", page.Code, text, page.Body)
	return nil
}

// follow returns the page to which a response leads.
func (c *client) follow(u *UI, w *httptest.ResponseRecorder) *httptest.ResponseRecorder {
	if to := w.Header().Get("Location"); to != "" {
		return c.send(u, strings.TrimPrefix(to, "/ui/"), nil)
	}
	return w
}

const passwordField = `type="password"`

func token(secret string) url.Values { return url.Values{"token": {secret}} }

func expireLogins(u *UI) { clear(u.sessions.byID) }

// wantsReturnTo follows each offer to log in on the page that open returns. It mistypes the token at first.
func wantsReturnTo(t *testing.T, u *UI, want string, open func() (*client, *httptest.ResponseRecorder)) {
	t.Helper()
	_, w := open()
	links := loginLinks.FindAllStringSubmatch(w.Body.String(), -1)
	if strings.Contains(w.Body.String(), "<button>Log in") {
		links = append(links, nil)
	}
	if len(links) == 0 && w.Code != http.StatusOK {
		t.Errorf("%s: %d, and there is no way to log in", want, w.Code)
	}
	for _, link := range links {
		c, w := open()
		if link != nil {
			w = c.send(u, html.UnescapeString(link[1]), nil)
		}
		w = c.submit(t, u, w, passwordField, token("mistyped"))
		wants(t, w, "This token was not found")
		if got := c.submit(t, u, w, passwordField, token("typed")).Header().Get("Location"); got != "/ui/"+want {
			t.Errorf("%s: the login at %q leads to %q", want, link, got)
		}
	}
}

func TestLoginReturnsToEveryPage(t *testing.T) {
	u, _ := guardedPages(t)
	for _, p := range u.pages {
		if !slices.ContainsFunc(everyPage, func(page string) bool { return strings.HasPrefix(page, p.Name) }) {
			t.Errorf("everyPage lacks %s", p.Title)
		}
	}
	for name, prepare := range map[string]func(*client){
		"a guest":          func(*client) {},
		"a weak token":     func(c *client) { c.submit(t, u, c.send(u, "access", nil), passwordField, token("weak")) },
		"an expired login": func(c *client) { c.logIn(t, u); expireLogins(u) },
		"a deleted token":  func(c *client) { u.sessions.byID[c.logIn(t, u).Value].token = "deleted" },
	} {
		t.Run(name, func(t *testing.T) {
			for _, page := range everyPage {
				wantsReturnTo(t, u, page, func() (*client, *httptest.ResponseRecorder) {
					c := &client{from: []string{far}}
					prepare(c)
					return c, c.send(u, page, nil)
				})
			}
		})
	}
}

func TestLoginLeadsNowhereElse(t *testing.T) {
	for _, root := range []string{"/ui/", "/"} {
		u, _ := pagesOf(t, nil)
		u.cfg.Path = root
		for _, next := range []string{"", "keys", "//example.com", "///example.com", `/\example.com`, "/\t/example.com", "https://example.com/ui/keys",
			"//example.com/keys", "javascript:alert(1)", "/v1/kv/a", root + "/example.com", root + "../v1/kv/a", root + "%2e%2e/v1/kv/a",
			root + "%2Fexample.com", root + "static/page.js", root + "access/logout", root + "keys\r\nA: b", root + "keys/%"} {
			if got := u.ownURL(next); got != "" {
				t.Errorf("%q leads to %q", next, got)
			}
		}
	}
	u, _ := guardedPages(t)
	for next, want := range map[string]string{
		"//example.com": "/ui/access", "/ui/keys/../../v1/kv/a": "/ui/keys?name=..%2F..%2Fv1%2Fkv%2Fa", `/ui/keys/..\..\v1`: "/ui/keys/..%5C..%5Cv1",
		"/ui/keys?live=1&token=s&next=//example.com": "/ui/keys",
	} {
		if got := ask(u, far, "POST", "access?next="+url.QueryEscape(next), token("typed"), nil).Header().Get("Location"); got != want {
			t.Errorf("%q leads to %q, want %q", next, got, want)
		}
	}
}

func TestHeaderNamesTheVisitor(t *testing.T) {
	u, a := guardedPages(t)
	header := func(c *client, page string) string {
		text, _, _ := strings.Cut(c.send(u, page, nil).Body.String(), "</header>")
		return text
	}
	guest, operator, proxied := &client{from: []string{far}}, &client{from: []string{far}}, &client{from: []string{far}, header: tokenHeader + ": typed"}
	operator.logIn(t, u)
	for _, page := range append(everyPage, "nothing") {
		for c, want := range map[*client]string{guest: ">Log in<", operator: "Logged in as <strong>Ada &lt;ops&gt;<", proxied: "by a proxy as <strong>Ada"} {
			if text := header(c, page); !strings.Contains(text, want) || strings.Contains(text, "typed") {
				t.Errorf("%s lacks %q, or has the secret:\n%s", page, want, text)
			}
		}
	}
	a.answers["GET /v1/acl/token/self"] = `{"AccessorID":"me","SecretID":"typed"}`
	wants(t, operator.send(u, "keys", nil), "Logged in as <strong>me<")
	a.broken = "/v1/acl/token/self"
	wants(t, operator.send(u, "keys", nil), ">Logged in<")
	expireLogins(u)
	wants(t, operator.send(u, "keys", nil), ">Log in<", "You have been logged out.")
	if strings.Contains(operator.send(u, "keys", nil).Body.String(), "logged out") {
		t.Error("each page says that the login has ended")
	}
	u.cfg.NoACLs = true
	if text := header(guest, ""); strings.Contains(text, "Log") {
		t.Errorf("without access control, the header is:\n%s", text)
	}
}

// everyForm has each form that saves or deletes something. button is a text in the form.
var everyForm = []struct {
	page, button string
	typed        url.Values
	confirmation string
}{
	{"keys/f/a?dc=dc2", "Save in", url.Values{"value": {"my text"}}, "Saved key f/a in dc2."},
	{"keys/f/", "Create in", url.Values{"name": {markup}, "value": {"my text"}}, "Created key f/" + markup + " in dc1."},
	{"keys/f/a", "Delete", url.Values{"delete": {"1"}}, "Deleted key f/a in dc1."},
	{"keys/f/?delete=", "Delete", nil, "Deleted 1 key from the folder f/ in dc1."},
	{"access/tokens/x?edit=", "Save in", url.Values{"Description": {"my text"}}, "Saved token <i> in dc1."},
	{"access/policies/x?edit=", "Save in", url.Values{"Description": {"my text"}}, "Saved policy <i> in dc1."},
	{"access/roles/x?edit=", "Save in", url.Values{"Description": {"my text"}}, "Saved role <i> in dc1."},
	{"access/tokens?new=", "Create in", url.Values{"Description": {"my text"}}, ""}, // the page with the secret confirms it
	{"access/policies?new=", "Create in", url.Values{"Description": {"my text"}}, "Created policy <i> in dc1."},
	{"access/roles?new=", "Create in", url.Values{"Description": {"my text"}}, "Created role <i> in dc1."},
	{"access/tokens/x?delete=", "Delete in dc1", nil, "Deleted token <i> in dc1."},
	{"access/policies/x?delete=", "Delete in dc1", nil, "Deleted policy <i> in dc1."},
	{"access/roles/x?delete=", "Delete in dc1", nil, "Deleted role <i> in dc1."},
}

func confirmationIn(w *httptest.ResponseRecorder) string {
	if m := confirmed.FindStringSubmatch(w.Body.String()); m != nil {
		return html.UnescapeString(m[1])
	}
	return ""
}

func TestEveryFormIsConfirmedOnce(t *testing.T) {
	u, a := guardedPages(t)
	a.answers["PUT /v1/acl/token"] = `{"AccessorID":"x","Description":"<i>","SecretID":"new"}`
	c := &client{from: []string{far}}
	c.logIn(t, u)
	for _, f := range everyForm {
		w := c.follow(u, c.submit(t, u, c.send(u, f.page, nil), f.button, f.typed))
		if got := confirmationIn(w); got != f.confirmation {
			t.Errorf("%s: the confirmation is %q, want %q", f.page, got, f.confirmation)
		}
		if f.confirmation == "" {
			wants(t, w, "Created token &lt;i&gt;")
		}
		if got := confirmationIn(c.send(u, f.page, nil)); got != "" {
			t.Errorf("%s: the next page says %q again", f.page, got)
		}
	}
}

func TestConfirmationIsTrue(t *testing.T) {
	u, a := guardedPages(t)
	c := &client{from: []string{far}}
	c.logIn(t, u)
	save := func() *httptest.ResponseRecorder { return c.submit(t, u, c.send(u, "keys/f/a", nil), "Save in", nil) }
	cookie := save().Result().Cookies()[0]
	c.cookies[cookie.Name].Value = "QWxs" + cookie.Value
	if got := confirmationIn(c.send(u, "keys", nil)); got != "" {
		t.Errorf("a cookie that the agent has not made says %q", got)
	}
	a.answers["PUT /v1/kv/f/a"] = "false"
	if got := confirmationIn(save()) + confirmationIn(c.send(u, "keys", nil)); got != "" {
		t.Errorf("a conflict is confirmed with %q", got)
	}
}

// The login expires while a form is open. A form with typed text takes a token, and the others lead to a login that returns to them.
func TestRefusedFormSurvivesTheLogin(t *testing.T) {
	for _, header := range []string{"Origin: http://agent.internal:8500", forwarded} {
		u, a := guardedPages(t)
		for _, f := range everyForm {
			refused := func() (*client, *httptest.ResponseRecorder) {
				c := &client{from: []string{far}, header: header}
				c.logIn(t, u)
				page := c.send(u, f.page, nil)
				expireLogins(u)
				return c, c.submit(t, u, page, f.button, f.typed)
			}
			// Behind a proxy that replaces Host, nothing proves that the form is the agent's own, so it is not shown again.
			if strings.HasPrefix(f.button, "Delete") || header == forwarded {
				wantsReturnTo(t, u, f.page, refused)
				continue
			}
			c, w := refused()
			w = c.submit(t, u, w, passwordField, token("mistyped"))
			wants(t, w, "This token was not found", "my text</textarea>")
			w = c.follow(u, c.submit(t, u, w, passwordField, token("typed")))
			wants(t, w, "Logged in as")
			if got := confirmationIn(w); got != f.confirmation || !slices.ContainsFunc(a.bodies, func(b string) bool { return strings.Contains(b, "my text") }) {
				t.Errorf("%s: the confirmation is %q, and the API got %q", f.page, got, a.bodies)
			}
			a.bodies = nil
		}
	}
}

func TestDurationsAreThoseOfFlags(t *testing.T) {
	for text, want := range map[string]string{"30d": "720h0m0s", " 1d12h ": "36h0m0s", "1.5d": "36h0m0s", "90m": "1h30m0s", "30": "", "1w": "",
		"": "never", "never": "never", " Never ": "never"} {
		u, a := pagesOf(t, map[string]string{"PUT /v1/acl/token": "{}"})
		w := ask(u, near, "POST", "access/tokens", url.Values{"ExpirationTTL": {text}}, nil)
		if want == "never" {
			if !slices.Contains(a.bodies, "{}") {
				t.Errorf("%q: the API got %q, want a token that does not expire", text, a.bodies)
			}
		} else if want == "" {
			wants(t, w, "must be a duration such as 10s, 5m or 30d", `value="`+text+`"`)
		} else if body := `{"ExpirationTTL":"` + want + `"}`; !slices.Contains(a.bodies, body) {
			t.Errorf("%q: the API got %q, want %s", text, a.bodies, body)
		}
	}
}
