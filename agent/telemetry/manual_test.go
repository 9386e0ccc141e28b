package telemetry

import (
	"regexp"
	"strings"
	"testing"

	"lictor/test/harness/manual"
)

// families are the metrics that differ only in their route or operation. Each family shares one row of the manual.
var families = map[*regexp.Regexp]string{
	regexp.MustCompile(`^client\.api\.catalog_`):            "Requests to each route of the catalog.",
	regexp.MustCompile(`^client\.api\.success\.`):           "Answered requests to these routes.",
	regexp.MustCompile(`^client\.rpc\.error\.`):             "Failed requests to these routes.",
	regexp.MustCompile(`^acl\.blocked\.`):                   "Changes of the catalog that their token did not permit.",
	regexp.MustCompile(`^acl\.\w+\.(upsert|clone|delete)$`): "Time to change an object of access control.",
	regexp.MustCompile(`^fsm\.`):                            "Time to apply each kind of change to the state, or to persist the state.",
}

func TestManualMetrics(t *testing.T) {
	reportedBy := map[reporters]string{servers: " (S)", leaders: " (L)"}
	for k, table := range map[kind]string{gauge: "gauges", counter: "counters", sample: "timers"} {
		rows := [][]string{{"name", "meaning"}}
		for _, m := range documented {
			if m.kind != k {
				continue
			}
			if m.help == "" {
				t.Errorf("%s has no help text", m.name)
			}
			name, text := "`"+m.name+"`", meaning(m)+reportedBy[m.reporters]
			if above := rows[len(rows)-1]; above[1] == text {
				above[0] += ", " + name
			} else {
				rows = append(rows, []string{name, text})
			}
		}
		manual.Table(t, "reference/metrics.md", table, rows)
	}
}

// meaning returns what the manual says about a metric.
func meaning(m metric) string {
	for names, text := range families {
		if names.MatchString(m.name) {
			return text
		}
	}
	if m.kind == sample {
		return strings.Replace(m.help, ", in ms", "", 1) // the page names the unit once
	}
	return m.help
}
