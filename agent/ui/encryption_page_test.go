package ui

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
)

func TestReportDownload(t *testing.T) {
	const verify = "PUT /v1/operator/encryption/verify"
	for from, tests := range map[string]bool{near: true, far: false} {
		u, a := pagesOf(t, map[string]string{
			"GET /v1/operator/encryption": `{"Rows": [{"Node": "n1", "Datacenter": "dc1", "Status": "alive"}]}`,
			verify:                        `{"Node": "n1", "Datacenter": "dc1"}`,
		})
		for format, begin := range map[string]string{"html": "<!doctype html>", "md": "# Encryption report", "json": "{"} {
			w := ask(u, from, "POST", "encryption/report", url.Values{"format": {format}}, nil)
			if !strings.HasPrefix(w.Body.String(), begin) || !strings.HasSuffix(w.Header().Get("Content-Disposition"), "."+format+`"`) {
				t.Errorf("%s: %v\n%s", format, w.Header(), w.Body)
			}
			if slices.Contains(a.asked, verify+" ") != tests || strings.Contains(w.Body.String(), "had not logged in") == tests {
				t.Errorf("from %s, the API was asked %q:\n%s", from, a.asked, w.Body)
			}
		}
		if w := ask(u, from, "POST", "encryption/report", url.Values{"format": {"exe"}}, nil); w.Code != http.StatusBadRequest {
			t.Errorf("an unknown format: %d", w.Code)
		}
	}
}
