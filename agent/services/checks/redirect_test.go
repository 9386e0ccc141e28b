package checks_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"sync"
	"testing"

	"lictor/agent/services/checks"
)

// A check has a secret in each part of its request. No request after a redirect to another address has one of them.
func TestRedirectsCarryNoSecret(t *testing.T) {
	t.Parallel()
	var (
		mu       sync.Mutex // guards the variables below
		status   int
		hops     []string
		requests []string
	)
	serve := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		whole, _ := httputil.DumpRequest(r, true) // an empty result fails the test below
		if _, password, ok := r.BasicAuth(); ok {
			whole = append(whole, password...)
		}
		if len(requests) < len(hops) {
			w.Header().Set("Location", hops[len(requests)])
			w.WriteHeader(status)
		}
		requests = append(requests, string(whole))
	})
	plain, other, secure := httptest.NewServer(serve), httptest.NewServer(serve), httptest.NewTLSServer(serve)
	defer plain.Close()
	defer other.Close()
	defer secure.Close()
	withUser := strings.NewReplacer("://", "://ann:CANARY@").Replace

	for _, c := range []struct {
		name, target string
		hops         []string
		own          int // how many requests stay with the target
	}{
		{"the same address", plain.URL, []string{"/a", plain.URL + "/b"}, 3},
		{"another port", plain.URL, []string{other.URL}, 1},
		{"another name", plain.URL, []string{strings.Replace(plain.URL, "127.0.0.1", "localhost", 1)}, 1},
		{"no scheme", plain.URL, []string{strings.TrimPrefix(other.URL, "http:")}, 1},
		{"a user in the new address", plain.URL, []string{withUser(other.URL), "/a"}, 1},
		{"from https to http", secure.URL, []string{plain.URL}, 1},
		{"to https on another port", plain.URL, []string{secure.URL}, 1},
		{"a later hop", plain.URL, []string{"/a", other.URL}, 2},
		{"on from there", plain.URL, []string{other.URL, "/a", secure.URL}, 1},
		{"back to the target", plain.URL, []string{other.URL, plain.URL}, 1},
	} {
		for _, code := range []int{301, 302, 303, 307, 308} {
			mu.Lock()
			status, hops, requests = code, c.hops, nil
			mu.Unlock()
			expect(t, fmt.Sprintf(`{"http":"%s/?key=CANARY","method":"POST","body":"CANARY","tls_skip_verify":true,"header":{
				"Host":["CANARY.test"],"X-Session-Id":["CANARY"],"Cookie":["CANARY"],"Referer":["CANARY"],"Content-Type":["CANARY"]}}`,
				withUser(c.target)), checks.Options{}, "passing")
			mu.Lock()
			if len(requests) != len(c.hops)+1 {
				t.Errorf("%s, %d: %d requests", c.name, code, len(requests))
			}
			for i, request := range requests {
				if hasSecret := strings.Contains(request, "CANARY"); hasSecret != (i < c.own) || !strings.Contains(request, checks.Mark) {
					t.Errorf("%s, %d: request %d is\n%s", c.name, code, i, request)
				}
			}
			mu.Unlock()
		}
	}
}
