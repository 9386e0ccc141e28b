package httpapi

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/config"
	"lictor/agent/telemetry"
)

func TestPrometheusAsksWithAHeader(t *testing.T) {
	sinks, err := telemetry.Open(config.Telemetry{PrometheusRetention: time.Minute}, telemetry.Agent{}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	_, addr := serve(t, Config{Backend: newFake(t, 1), Prometheus: sinks.Prometheus}, false)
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
