package httpapi

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/telemetry/audit"
	"lictor/agent/telemetry/logs"
	"lictor/test/harness/expect"
)

// A parked request is read twice, and is in the audit log once, also if its client hangs up.
func TestAuditOfParkedRequests(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "audit.json")
	log, err := audit.Open(audit.Config{
		Sinks: []audit.Sink{{File: logs.FileOptions{Path: path}}}, Log: hclog.NewNullLogger(),
		Identify: func(context.Context, string, bool) (audit.Token, bool) { return audit.Token{}, true },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(log.Close)
	v := viewing(t, Config{Audit: log})
	statuses := func(want ...string) {
		t.Helper()
		expect.Eventually(t, "the log has "+strings.Join(want, ","), func() bool {
			b, _ := os.ReadFile(path) // then nothing is found
			var got []string
			for line := range strings.Lines(string(b)) {
				var event struct {
					Payload struct{ Response struct{ Status string } }
				}
				json.Unmarshal([]byte(line), &event)
				got = append(got, event.Payload.Response.Status)
			}
			return slices.Equal(got, want)
		})
	}
	statuses("", "200")
	c := v.dial()
	c.ask(7, "1m")
	v.parked(1)
	statuses("", "200", "")
	v.set(8)
	c.want("8")
	c.ask(8, "1m")
	v.parked(1)
	c.Close()
	statuses("", "200", "", "200", "", "499")
}
