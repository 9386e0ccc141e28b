package rehearsal

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// The certificate of the target is for 127.0.0.1 and example.com.
func TestChecksThatExpectTheAgentsName(t *testing.T) {
	t.Parallel()
	target := httptest.NewTLSServer(http.NotFoundHandler())
	t.Cleanup(target.Close)
	const (
		old, stops, asks = `"Version": "1.14.4", "EnableAgentTLSForChecks": true`, "stops", "asks"
		check            = `, "Checks": [{"HTTP": "https://localhost:PORT/"}]`
		named            = `, "ServerName": "example.com"`
		output           = "HTTP GET https://localhost:PORT/: 200 OK Output: "
	)
	for name, test := range map[string]struct {
		shown, files, output string
		isLocal              bool
		want                 string
	}{
		"HTTPS":               {shown: old + check, want: stops},
		"gRPC in a service":   {shown: old + `, "Services": [{"Check": {"GRPC": "localhost:PORT/a", "GRPCUseTLS": true}}]`, want: stops},
		"h2ping in a service": {shown: old + `, "Services": [{"Checks": [{"H2PING": "localhost:PORT", "H2PingUseTLS": true}]}]`, want: stops},
		"no TLS":              {shown: old + `, "Checks": [{"HTTP": "http://localhost/"}, {"GRPC": "localhost:PORT"}]`},
		"a later release":     {shown: strings.Replace(old, "1.14.4", "1.17.0", 1) + check},
		"without the setting": {shown: `"Version": "1.14.4"` + check},
		"the agent's name":    {shown: old + `, "Checks": [{"HTTP": "https://s1/"}]`},
		"tls_skip_verify":     {shown: old + `, "Checks": [{"HTTP": "https://localhost:PORT/", "TLSSkipVerify": true}]`, output: output},
		"unchanged files":     {shown: old + check, files: `http = "https://localhost:PORT/"`, want: stops},
		"files with the name": {shown: old + check, files: `http = "https://localhost:PORT/", tls_server_name = "s1"`, output: output},

		"a certificate without the host": {shown: old + check, isLocal: true, want: stops},
		"a certificate with the host":    {shown: old + `, "Checks": [{"HTTP": "https://127.0.0.1:PORT/"}]`, isLocal: true},
		"from the API":                   {shown: old + named, output: output, isLocal: true, want: stops},
		"from the API, without any name": {shown: old, output: output, isLocal: true},
		"from the API, elsewhere":        {shown: old + named, output: output, want: asks},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withPort := strings.NewReplacer("PORT", target.URL[strings.LastIndex(target.URL, ":")+1:]).Replace
			c := newConsulCluster(t)
			c.answers["/v1/health/node/s1"] = withPort(fmt.Sprintf(`[{"Output": %q}]`, test.output))
			c.shown["s1"] = withPort(test.shown)
			r := newRun(c.api("http"), Options{})
			agents, err := r.consulAgents(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if test.isLocal {
				agents[0].addr = "127.0.0.1"
			}
			var opts Options
			if test.files != "" {
				opts = serverFiles(t, withPort(`check { name = "a", interval = "9s", `+test.files+` }`))
			}
			if err := r.compareCheckNames(t.Context(), agents[0], opts.Servers); err != nil {
				t.Fatal(err)
			}
			if r.report.SettingsStop() != (test.want == stops) || (len(r.report.NotAsked) > 0) != (test.want == asks) {
				t.Errorf("want %q: %+v, not asked: %q", test.want, r.report.Settings, r.report.NotAsked)
			}
		})
	}
}
