package ui

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"
)

func TestEveryFormHasTheToken(t *testing.T) {
	names, _ := fs.Glob(files, "templates/*") // the pattern is valid
	forms := 0
	for _, name := range names {
		b, err := fs.ReadFile(files, name)
		if err != nil {
			t.Fatal(err)
		}
		for _, form := range regexp.MustCompile(`(?s)<form.*?</form>`).FindAllString(string(b), -1) {
			forms++
			// A form with GET would put the token into the address.
			if strings.Contains(form, `{{template "formToken" $}}`) == strings.Contains(form, `method="get"`) {
				t.Errorf("%s: forms must have the token if and only if their method is POST:\n%s", name, form)
			}
		}
	}
	if forms == 0 {
		t.Error("no form was found")
	}
}

// formVisitor is a browser that has opened the page Access.
type formVisitor struct {
	cookies []*http.Cookie
	token   string // of the form on that page
}

func newFormVisitor(t *testing.T, u *UI, logIn bool) formVisitor {
	t.Helper()
	var login *httptest.ResponseRecorder
	if logIn {
		login = ask(u, near, "POST", "access", url.Values{"token": {"secret"}}, nil)
	}
	page := ask(u, near, "GET", "access", nil, login)
	found := formTokenInPage.FindStringSubmatch(page.Body.String())
	if found == nil {
		t.Fatalf("the page has no form token:\n%s", page.Body)
	}
	if logIn {
		return formVisitor{login.Result().Cookies(), found[1]}
	}
	return formVisitor{page.Result().Cookies(), found[1]}
}

// No page acts on a form from another origin without the visitor's own token, whatever the form asks for.
func TestEveryActionChecksTheToken(t *testing.T) {
	const neighbour, own = "http://wiki.example.com", "http://lictor.example.com"
	u, _ := pagesOf(t, map[string]string{"GET /v1/acl/token/self": "{}"})
	operator, otherOperator := newFormVisitor(t, u, true), newFormVisitor(t, u, true)
	guest, otherGuest := newFormVisitor(t, u, false), newFormVisitor(t, u, false)
	for _, p := range u.pages {
		if p.act == nil {
			continue
		}
		acted := false
		p.act = func(*visit, string) (string, error) { acted = true; return "/", nil }
		for _, rest := range []string{"", "/logout", "/report", "/tokens/a", "?name=tokens/a", "?key=logout"} {
			isLogin := p.Name == "access" && rest == ""
			if p.Name == "" {
				rest = strings.Replace(rest, "/", "?name=", 1)
			}
			for _, c := range []struct {
				name          string
				cookies       []*http.Cookie
				token, origin string
				want          bool
			}{
				{"the token of the login, through a proxy", operator.cookies, operator.token, own, true},
				{"no token", operator.cookies, "", neighbour, false},
				{"no token and no origin", operator.cookies, "", "", false},
				{"no token, from the same origin", operator.cookies, "", "http://127.0.0.1:8500", true},
				{"no token, from another port", operator.cookies, "", "http://127.0.0.1:3000", false},
				{"the token of another login", operator.cookies, otherOperator.token, neighbour, false},
				{"a login and the token of a guest", append(guest.cookies, operator.cookies...), guest.token, own, isLogin},
				{"a guest, through a proxy", guest.cookies, guest.token, own, true},
				{"a guest without a token", guest.cookies, "", neighbour, false},
				{"a guest on another port", guest.cookies, "", "http://127.0.0.1:3000", false},
				{"the token of another guest", guest.cookies, otherGuest.token, neighbour, false},
				{"no cookie", nil, guest.token, neighbour, false},
			} {
				r := httptest.NewRequest("POST", "http://127.0.0.1:8500/ui/"+p.Name+rest, strings.NewReader(formTokenField+"="+c.token))
				r.RemoteAddr = near
				r.Header = http.Header{"Content-Type": {"application/x-www-form-urlencoded"}, "Origin": {c.origin}, "Accept-Language": {"en"}}
				for _, cookie := range c.cookies {
					r.AddCookie(cookie)
				}
				w := httptest.NewRecorder()
				acted = false
				if u.ServeHTTP(w, r); acted != c.want || acted == (w.Code == http.StatusForbidden) {
					t.Errorf("%s%s, %s: status %d, acted: %t", p.Name, rest, c.name, w.Code, acted)
				}
			}
		}
	}
}
