package httpapi

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestRedirects(t *testing.T) {
	f := newFake(t, 1)
	f.addService("/app/web", "web")
	_, addr := serve(t, Config{Backend: f, BlockEndpoints: []string{"/v1/kv/secret"}, EnableDebug: true}, false)
	for request, want := range map[string]string{
		"GET /v1/kv?keys":                           "301 /v1/kv/?keys",
		"HEAD //v1/status/leader":                   "301 /v1/status/leader",
		"GET /v1/./catalog//service//web?tag=a%20b": "301 /v1/catalog/service/web?tag=a%20b",
		"GET /v1/kv//a%3Fb//c%2F%2Fd%FF/?recurse":   "301 /v1/kv/a%3Fb/c%2F%2Fd%FF/?recurse",
		"GET /debug/pprof":                          "301 /debug/pprof/",
		"PUT /v1/kv/http://a?cas=0":                 "307 /v1/kv/http:/a?cas=0",
		"DELETE /v1/kv?recurse":                     "307 /v1/kv/?recurse",
		"DELETE /v1/kv//?recurse":                   "400 ",
		"DELETE /v1/kv/app//?recurse":               "400 ",
		"DELETE /v1/kv/%2F?recurse":                 "200 ",
		"PUT /v1/kv/%2Fa%2F%2Fb":                    "200 ",
		"PUT /v1/kv/.a":                             "200 ",
		"PUT /v1/agent/service/deregister//app/web": "200 ",
		"PUT /v1/agent/service/deregister//db":      "307 /v1/agent/service/deregister/db",
		"GET /v1/kv/a/../b":                         "404 ",
		"PUT /v1/kv/../../ui/":                      "400 ",
		"PUT /v1/kv/a//%2e%2e/..%2F../ui/":          "400 ",
		"GET /debug/pprof/../../ui/":                "400 ",
		"GET /v1/kv//secret":                        "403 ",
		"GET //example.com/":                        "404 ",
		"GET /v1/acl/token":                         "405 ",
	} {
		method, target, _ := strings.Cut(request, " ")
		resp, _ := askRaw(t, addr, method, target, false)
		if got := fmt.Sprint(resp.StatusCode, " ", resp.Header.Get("Location")); got != want {
			t.Errorf("%s: %s, want %s", request, got, want)
		}
	}
}

func TestHeadIsGetWithoutABody(t *testing.T) {
	f := newFake(t, 1)
	f.apply(setKey("x", []byte("value")))
	a, addr := serve(t, Config{Backend: f}, false)
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(patience))
	answers := bufio.NewReader(c) // a body would spoil the next answer
	for _, row := range a.table() {
		path, want := row.path, http.StatusMethodNotAllowed
		if strings.HasSuffix(path, "/") {
			path += "x"
		}
		if slices.Contains(row.methods, http.MethodGet) && !slices.Contains(endless, path) && path != snapshotPath && row.path != backupPath {
			get := do(t, "GET", "http://"+addr+path, "")
			io.Copy(io.Discard, get.Body)
			want = get.StatusCode
		}
		fmt.Fprintf(c, "HEAD %s HTTP/1.1\r\nHost: localhost\r\n\r\n", path)
		if resp, err := http.ReadResponse(answers, &http.Request{Method: "HEAD"}); err != nil || resp.StatusCode != want {
			t.Fatalf("HEAD %s: %v %v, want %d", path, resp, err, want)
		}
	}
	golden{"GET", "/v1/kv/x?raw", "", 200, "value"}.check(t, addr)
}

func TestSitesThatResponseHeadersAllow(t *testing.T) {
	const site, other = "https://dashboard.example.net", "https://dashboard.example.net.example.com"
	pages := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	for _, c := range []struct {
		allowed, methods, origin, request string
		want                              int
	}{
		{site, "GET, PUT", site, "PUT /v1/kv/a", 200},
		{site, "GET, PUT", site, "PUT consul.example.net/v1/kv/a", 200},
		{site, "GET, PUT", site, "DELETE /v1/kv/a", 403},
		{site, "*", site, "DELETE /v1/kv/a", 200},
		{site, "", site, "POST /v1/query", 403},
		{site, "POST", site, "POST /v1/query", 400},
		{site, "*", other, "PUT /v1/kv/a", 403},
		{site, "*", "http://dashboard.example.net", "PUT /v1/kv/a", 403},
		{site, "*", "", "PUT /v1/kv/a", 403},
		{site, "*", site, "PUT /v1/agent/leave", 403},
		{site, "*", site, "GET /v1/operator/keyring", 403},
		{site, "*", site, "POST /ui/keys/a", 403},
		{"*", "PUT", other, "PUT /v1/kv/a", 200},
		{"*", "PUT", other, "PUT dashboard.example.net.example.com/v1/kv/a", 403},
		{"*", "*", other, "PUT /v1/agent/leave", 403},
		{"*", "", other, "POST /v1/query", 403},
		{"null", "*", "null", "PUT /v1/kv/a", 403},
		{"", "*", site, "PUT /v1/kv/a", 403},
	} {
		a, err := New(Config{Backend: newFake(t, 1), Pages: pages, PagesPath: "/ui/",
			ResponseHeaders: map[string]string{"access-control-allow-origin": c.allowed, "Access-Control-Allow-Methods": c.methods}})
		if err != nil {
			t.Fatal(err)
		}
		method, target, _ := strings.Cut(c.request, " ")
		if target[0] == '/' {
			target = "127.0.0.1" + target
		}
		r := httptest.NewRequest(method, "http://"+target, nil)
		r.Header = http.Header{"Origin": {c.origin}, "Sec-Fetch-Site": {"cross-site"}, "Sec-Fetch-Mode": {"navigate"}, "Accept-Language": {"en"}}
		w := httptest.NewRecorder()
		if a.Handler().ServeHTTP(w, r); w.Code != c.want {
			t.Errorf("%+v: %d %s", c, w.Code, w.Body)
		}
	}
}
