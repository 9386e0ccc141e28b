package httpapi

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
)

func TestParams(t *testing.T) {
	p, err := parseParams("a=1&a=2&b&c=&&d=x%20y%26+z&node-meta=k:v&node-meta=k2&node-meta=a:b:c&off=false&zero=0&bool=1")
	must(t, err)
	if p.Get("a") != "1" || !slices.Equal(p.All("a"), []string{"1", "2"}) || !p.Has("b") || !p.Has("c") || p.Has("e") || p.Get("d") != "x y& z" {
		t.Errorf("%q", p)
	}
	if m := p.Pairs("node-meta"); len(m) != 3 || m["k"] != "v" || m["k2"] != "" || m["a"] != "b:c" || p.Pairs("none") != nil {
		t.Errorf("%v", m)
	}
	if !p.Flag("b") || !p.Flag("a") || p.Flag("off") || p.Flag("zero") || p.Flag("none") {
		t.Error("flags")
	}
	for name, want := range map[string]bool{"b": true, "bool": true, "off": false, "none": false} {
		if got, err := p.Bool(name); err != nil || got != want {
			t.Errorf("%s: %t, %v", name, got, err)
		}
	}
	if _, err := p.Bool("d"); err == nil {
		t.Error("a text is a boolean")
	}
	for _, bad := range []string{"%", "a=%zz", "%4", "a=1;b=2"} {
		if p, err := parseParams(bad); err == nil {
			t.Errorf("%q: %q", bad, p)
		}
	}
}

// If net/url accepts a query string, parseParams returns the same parameters, up to its
// limit.
func FuzzParams(f *testing.F) {
	for _, s := range []string{"", "a", "a=b&a=c", "&&=&", "%zz", "a=%00+%2B", "a;b", "index=1&wait=5s&stale"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, raw string) {
		p, err := parseParams(raw)
		want, wantErr := url.ParseQuery(raw)
		if strings.Count(raw, "&") >= maxParams {
			return
		}
		if (err == nil) != (wantErr == nil) {
			t.Fatalf("%q: %v, net/url says %v", raw, err, wantErr)
		}
		if err != nil {
			return
		}
		n := 0
		for name, values := range want {
			n += len(values)
			if !slices.Equal(p.All(name), values) || p.Get(name) != values[0] || !p.Has(name) {
				t.Errorf("%q: %q is %q, want %q", raw, name, p.All(name), values)
			}
			p.Flag(name)
			p.Pairs(name)
		}
		if n != len(p) {
			t.Errorf("%q: %d parameters, want %d", raw, len(p), n)
		}
	})
}

// A client that closes each connection, as the commands do, reads the refusal although it is still sending.
func TestTooLargeIsNoReset(t *testing.T) {
	t.Parallel()
	_, addr := serve(t, Config{}, false)
	for range 10 {
		if resp := do(t, "PUT", "http://"+addr+"/v1/kv/a", strings.Repeat("x", 8<<20), "Connection", "close"); resp.StatusCode != http.StatusRequestEntityTooLarge {
			t.Fatal(resp.Status)
		}
	}
}
