package httpapi

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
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
