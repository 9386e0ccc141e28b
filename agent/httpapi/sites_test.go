package httpapi

import (
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"lictor/agent/httpapi/handler"
)

// Over plain HTTP, a browser sends only Origin. No route takes a write from another site that response_headers does not allow.
func TestOtherSitesWriteOnNoRoute(t *testing.T) {
	t.Parallel()
	const wiki, lictor, address = "http://wiki.example.com", "lictor.example.com:8500", "192.0.2.1:8500"
	wildcard, both := []string{"*.example.com"}, []string{"lictor.example.com", "wiki.example.com"}
	mayRead := func(site string) map[string]string {
		return map[string]string{"Access-Control-Allow-Origin": site, "Access-Control-Allow-Methods": "GET"}
	}
	f := newFake(t, 1)
	for _, c := range []struct {
		name                    string
		allowed                 []string
		headers                 map[string]string
		origin, host, fetchSite string
		admitted                bool
	}{
		{"the same origin", wildcard, nil, "http://" + lictor, lictor, "", true},
		{"a proxy with its exact name", both, nil, wiki, address, "", true},
		{"a proxy that removes the port", both, nil, "http://" + lictor, "lictor.example.com", "", true},
		{"a proxy with HTTPS", wildcard, nil, "https://wiki.example.com", address, "same-origin", true},
		{"a proxy with HTTPS and a reserved name", nil, nil, "https://keys.internal", address, "same-origin", true},
		{"a rebound name behind a proxy", nil, nil, "https://evil.example.net", address, "same-origin", false},
		{"another site with a reserved name", nil, nil, "http://wiki.internal", address, "", false},
		{"a neighbour", wildcard, nil, wiki, lictor, "", false},
		{"a neighbour that asks for the address", wildcard, nil, wiki, address, "", false},
		{"a neighbour with HTTPS", wildcard, nil, "https://wiki.example.com", lictor, "same-site", false},
		{"a neighbour with a listed name", both, nil, wiki, lictor, "", false},
		{"another port", both, nil, "http://lictor.example.com:3000", lictor, "", false},
		{"a site that may read", nil, mayRead(wiki), wiki, address, "", false},
		{"a neighbour that may read", wildcard, mayRead(wiki), wiki, lictor, "", false},
		{"a listed name that may read", both, mayRead(wiki), wiki, address, "", false},
		{"every site may read", nil, mayRead("*"), wiki, address, "", false},
		{"a site without methods", nil, map[string]string{"Access-Control-Allow-Origin": wiki}, wiki, address, "", false},
	} {
		a, err := New(Config{Backend: f, Hosts: Hosts{Allowed: c.allowed}, ResponseHeaders: c.headers})
		must(t, err)
		for _, row := range a.table() {
			for _, method := range []string{"POST", "PUT", "DELETE"} {
				r := httptest.NewRequest(method, "http://"+c.host+row.path, nil)
				r.Header = http.Header{"Origin": {c.origin}, "Sec-Fetch-Site": {c.fetchSite}, "Accept-Language": {"en"}}
				if c.admitted {
					if err := a.admit(r, row.path); err != nil {
						t.Errorf("%s: %s %s: %v", c.name, method, row.path, err)
					}
					continue
				}
				w := httptest.NewRecorder()
				if a.Handler().ServeHTTP(w, r); w.Body.String() != errOtherSite.Error() {
					t.Errorf("%s: %s %s: %d %.80s", c.name, method, row.path, w.Code, w.Body)
				}
			}
		}
	}
}

// A site that may read the API can neither read the pages, nor use their login for the API.
func TestLoginIsForThePagesAlone(t *testing.T) {
	t.Parallel()
	const wiki = "http://wiki.example.com"
	f := controlled(t, 1)
	f.holder("operator")
	a, err := New(Config{
		Backend: f, Hosts: Hosts{Allowed: []string{"*.example.com"}},
		ResponseHeaders: map[string]string{"access-control-allow-origin": wiki, "Access-Control-Allow-Credentials": "true"},
		Pages:           http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), PagesPath: "/ui/",
		PageToken: func(r *http.Request) string {
			if !strings.HasPrefix(r.URL.Path, "/ui/") {
				t.Errorf("the login counts for %s", r.URL.Path)
			}
			return "operator"
		},
	})
	must(t, err)
	send := func(method, path string) *httptest.ResponseRecorder {
		r, w := httptest.NewRequest(method, "http://lictor.example.com"+path, nil), httptest.NewRecorder()
		r.Header = http.Header{"Origin": {wiki}, "Accept-Language": {"en"}, "Cookie": {"lictor_session=1"}}
		a.Handler().ServeHTTP(w, r)
		return w
	}
	for method, want := range map[string]int{"GET": 403, "HEAD": 403, "OPTIONS": 403, "PUT": 403, "POST": 200} { // the pages check forms
		if w := send(method, "/ui/access"); w.Code != want || w.Code == 200 && w.Header().Get("Access-Control-Allow-Origin") != "" {
			t.Errorf("%s of a page: %d %v", method, w.Code, w.Header())
		}
	}
	if w := send("GET", "/v1/agent/self"); !strings.Contains(w.Body.String(), "anonymous token lacks permission") {
		t.Errorf("the API answers %d %.200s", w.Code, w.Body)
	}
}

// A form reaches the pages through a proxy, with the token that the proxy has added.
func TestFormsThroughProxies(t *testing.T) {
	t.Parallel()
	const site, address = "keys.internal:8080", "127.0.0.1:8500"
	a, err := New(Config{Backend: newFake(t, 1), PagesPath: "/ui/", Pages: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		handler.WriteText(w, http.StatusOK, "token: "+r.Header.Get(tokenHeader)+".")
	})})
	must(t, err)
	for _, c := range []struct {
		origin, host string
		header       http.Header
		want         string
	}{
		{site, site, nil, "token: ."},
		{site, "keys.internal", nil, "token: ."},
		{"[2001:db8::1]:8080", "[2001:db8::1]", nil, "token: ."},
		{site, address, http.Header{"X-Forwarded-Host": {site}}, "token: ."},
		{site, address, http.Header{"Sec-Fetch-Site": {"same-origin"}}, "token: ."},
		{site, address, nil, "allowed_hosts"},
		{"wiki.internal:8080", site, http.Header{"X-Forwarded-Host": {site}}, "another web site"},
		{"keys.internal:3000", site, nil, "another web site"},
		{"evil.example.net", address, http.Header{"X-Forwarded-Host": {"evil.example.net"}}, "another web site"},

		{site, site, http.Header{tokenHeader: {"", "a"}}, "token: a."},
		{site, site, http.Header{"Authorization": {"bearer b"}}, "token: b."},
		{site, site, http.Header{tokenHeader: {"a"}, "Authorization": {"Bearer b"}}, "token: a."},
		{site, site, http.Header{"Authorization": {"Basic YTpi"}}, "token: ."},
		{site, site, http.Header{tokenHeader: {"a", "b"}}, "two different tokens"},
	} {
		r, w := httptest.NewRequest("POST", "http://"+c.host+"/ui/keys?token=ignored", nil), httptest.NewRecorder()
		r.Header = http.Header{"Origin": {"http://" + c.origin}, "Accept-Language": {"en"}}
		maps.Copy(r.Header, c.header)
		if a.Handler().ServeHTTP(w, r); !strings.Contains(w.Body.String(), c.want) {
			t.Errorf("%+v: %d %s", c, w.Code, w.Body)
		}
	}
}
