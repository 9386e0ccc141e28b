package httpapi

import (
	"io"
	"net/http"
	"testing"
	"time"
)

func TestFeatureGates(t *testing.T) {
	simulate(t, 1, asItIs, func(t *testing.T, _ *fake, ask func(method, path, body string) *http.Response) {
		for query, wait := range map[string]time.Duration{"": 0, "?stale": 0, "?index=1&wait=1m": time.Minute} {
			begun := time.Now()
			resp := ask("GET", "/v1/operator/features"+query, "")
			body, err := io.ReadAll(resp.Body)
			must(t, err)
			resp.Body.Close()
			if h := resp.Header; string(body) != "[]" || h.Get("X-Consul-Feature-Gates-Uninitialized") != "true" || h.Get("X-Consul-Index") != "1" || time.Since(begun) != wait {
				t.Errorf("%q: %s after %s, with %v", query, body, time.Since(begun), h)
			}
		}
	})
}
