package ui

import (
	"strings"
	"testing"
)

// Notes have runbooks. Whoever registers a check writes them, so they are only text.
func TestNotesOfChecks(t *testing.T) {
	const check = `{"Node": "n1", "CheckID": "disk", "Name": "disk", "Status": "critical", "Output": "full",
		"Notes": "<a href=x>Runbook</a>\nstep two"}`
	const node = `{"Node": "n1", "Checks": [` + check + `, {"CheckID": "serfHealth", "Status": "critical", "Notes": "since never"}]}`
	u, _ := pagesOf(t, map[string]string{
		"GET /v1/health/service/web":  `[{"Node": {"Node": "n1"}, "Service": {"ID": "web"}, "Checks": [` + check + `]}]`,
		"GET /v1/internal/ui/node/n1": node,
		"GET /v1/internal/ui/nodes":   "[" + node + "]",
		"GET /v1/agent/members":       "[]",
		"GET " + failingPath:          `{"Nodes": [{"Node": "n1", "Status": "critical", "Checks": [` + check + `]}]}`,
	})
	const first = "&lt;a href=x&gt;Runbook&lt;/a&gt;"
	for path, want := range map[string]string{"services/web": first + "\nstep two", "nodes/n1": first + "\nstep two", "": first} {
		if page := ask(u, near, "GET", path, nil, nil).Body.String(); !strings.Contains(page, want) || strings.Contains(page, "since never") {
			t.Errorf("/ui/%s:\n%s", path, page)
		}
	}
}
