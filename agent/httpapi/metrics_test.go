package httpapi

import (
	"net/http"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
)

func TestPrometheusAsksWithAHeader(t *testing.T) {
	_, addr := serve(t, Config{Backend: newFake(t, 1), Prometheus: prometheus.NewRegistry()}, false)
	for accept, want := range map[string]string{
		"application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1": "text/plain; version=0.0.4",
		"application/json, text/plain, */*":                                                   "application/json",
	} {
		resp := do(t, http.MethodGet, "http://"+addr+"/v1/agent/metrics", "", "Accept", accept)
		if got := resp.Header.Get("Content-Type"); resp.StatusCode != http.StatusOK || !strings.HasPrefix(got, want) {
			t.Errorf("%s: %s with %s", accept, resp.Status, got)
		}
	}
}
