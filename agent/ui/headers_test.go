package ui

import (
	"net/http/httptest"
	"slices"
	"testing"
)

// A header of http_config.response_headers reaches the browser. It cannot lift the pages' own policy, or let a cache keep a page.
func TestConfiguredHeadersStay(t *testing.T) {
	u, _ := pagesOf(t, nil)
	for path, isPage := range map[string]bool{"": true, "keys": true, "unknown": true, "static/page.css": false} {
		want := map[string][]string{
			"Content-Security-Policy":    {"upgrade-insecure-requests", policy},
			"Referrer-Policy":            {"no-referrer"},
			"Cross-Origin-Opener-Policy": {"noopener-allow-popups"},
			"X-Frame-Options":            {"DENY"},
			"Cache-Control":              {"private"},
		}
		if isPage {
			want["Cache-Control"] = []string{"private", "no-store"}
		}
		w := httptest.NewRecorder()
		for name, values := range want {
			w.Header().Set(name, values[0])
		}
		u.ServeHTTP(w, httptest.NewRequest("GET", "/ui/"+path, nil))
		for name, values := range want {
			if got := w.Header()[name]; !slices.Equal(got, values) {
				t.Errorf("/ui/%s has %s: %q, want %q", path, name, got, values)
			}
		}
	}
}
