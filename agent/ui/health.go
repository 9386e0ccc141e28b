package ui

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/rpc/wire"
)

// This file has what the pages say about health checks.

// check is a health check in any state, as the API returns it. markMaintenance sets its field Maintenance.
type check struct {
	wire.FailingCheck
	ServiceName string
}

func checksOf(t wire.Trouble) []check {
	return convert(t.Checks, func(c wire.FailingCheck) check { return check{FailingCheck: c} })
}

// markMaintenance sets Maintenance in each check whose node or instance is in maintenance mode, according to the checks in the list.
func markMaintenance(checks []check) {
	var m wire.Maintenance // collects the nodes and instances that have a maintenance check
	for _, c := range checks {
		m.Note(&wire.HealthCheck{Node: c.Node, CheckID: c.CheckID, ServiceID: c.ServiceID, Status: c.Status})
	}
	for i, c := range checks {
		checks[i].Maintenance = c.Maintenance || m.Covers(c.Node, c.ServiceID)
	}
}

// IsReason reports whether c is the check that represents maintenance mode. That check has the reason for the maintenance.
func (c check) IsReason() bool {
	return c.Status != wire.HealthPassing && wire.IsMaintenance(c.CheckID)
}

// Word returns the state that the check is shown with.
func (c check) Word() string {
	if c.IsReason() {
		return wire.HealthMaint
	}
	return c.Status
}

// effectiveState returns the state of the check for sorting and colouring. A failure during maintenance is not an outage.
func (c check) effectiveState() string {
	if c.Maintenance && c.Status != wire.HealthPassing {
		return wire.HealthMaint
	}
	return c.Status
}

// Text returns the output of the check, or the reason for maintenance.
func (c check) Text() string {
	switch {
	case !c.IsReason():
		return c.Output
	case c.Notes == "" || strings.Contains(c.Notes, "but no reason was provided"): // the default text of an agent
		return "no reason was given"
	}
	return c.Notes
}

// Note returns the notes that the check's author has written, such as the URL of a runbook. It returns "" for two checks that use the
// field for something else: the maintenance check has its reason there (see Text), and serfHealth a time (see FailingSince).
func (c check) Note() string {
	if c.IsReason() || c.CheckID == wire.SerfHealth {
		return ""
	}
	return strings.TrimSpace(c.Notes)
}

// Why and ShortNote return the first lines of Text and of Note, for lists.
func (c check) Why() string       { return firstLine(c.Text()) }
func (c check) ShortNote() string { return firstLine(c.Note()) }

// firstLine returns the first non-blank line of a text, cut to maxLine.
func firstLine(text string) string {
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line != "" {
			return clip(line)
		}
	}
	return ""
}

// maxLine is the length of the longest line that a list shows of an output, in bytes.
const maxLine = 300

func clip(line string) string {
	if len(line) <= maxLine {
		return line
	}
	return strings.ToValidUTF8(line[:maxLine], "") + "…"
}

// FailingSince returns since when the check fails, or "" if that is unknown.
func (c check) FailingSince() string {
	if c.CheckID == wire.SerfHealth { // servers that do not set Since write the time into Notes
		noted, _, _ := strings.Cut(strings.TrimPrefix(c.Notes, "since "), ",")
		return cmp.Or(c.Since, noted)
	}
	return c.Since
}

func (c check) Class() string { return stateClasses[c.effectiveState()] }

// stateClasses maps each health state to its CSS class.
var stateClasses = map[string]string{wire.HealthPassing: "good", wire.HealthWarning: "fair",
	wire.HealthCritical: "bad", wire.HealthMaint: "planned"}

// byState orders states, the worst first. The state "" means that there are no checks, and comes last.
func byState(a, b string) int {
	order := []string{wire.HealthCritical, wire.HealthWarning, wire.HealthMaint, wire.HealthPassing, ""}
	return cmp.Compare(slices.Index(order, a), slices.Index(order, b))
}

// isOutage reports whether a state is an unplanned failure: critical or warning.
func isOutage(state string) bool { return byState(state, wire.HealthMaint) < 0 }

// sortWorstFirst sorts checks by their state. Within a state, the check with the reason for maintenance comes first, and then
// the newest failures.
func sortWorstFirst(checks []check) []check {
	slices.SortStableFunc(checks, func(a, b check) int {
		return cmp.Or(byState(a.effectiveState(), b.effectiveState()), trueFirst(a.IsReason(), b.IsReason()),
			strings.Compare(b.FailingSince(), a.FailingSince()))
	})
	return checks
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// failing returns the checks that do not pass, the worst first.
func failing(checks []check) []check {
	return sortWorstFirst(slices.DeleteFunc(slices.Clone(checks), func(c check) bool { return c.Status == wire.HealthPassing }))
}

// worst returns the state of a node or an instance that has these checks. Maintenance mode takes precedence over other states.
func worst(checks []check) string {
	list := failing(checks)
	switch {
	case len(list) == 0:
		return wire.HealthPassing
	case slices.ContainsFunc(list, check.IsReason):
		return wire.HealthMaint
	}
	return list[0].Status
}

// since is when something began.
type since struct {
	at, now time.Time
}

// sinceOf parses a time from the API. It returns nil if text is not a time.
func sinceOf(text string) *since {
	at, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return nil
	}
	return &since{at.UTC(), time.Now().UTC()}
}

// Exact returns the full time, in RFC 3339.
func (s since) Exact() string { return s.at.Format("2006-01-02T15:04:05Z") }

// Clock returns a short form of the time, with the date only if that is not today.
func (s since) Clock() string {
	switch {
	case s.at.Format(time.DateOnly) == s.now.Format(time.DateOnly):
		return s.at.Format("15:04 UTC")
	case s.now.Sub(s.at) < 300*24*time.Hour:
		return s.at.Format("2 Jan 15:04 UTC")
	}
	return s.at.Format("2 Jan 2006")
}

// Ago returns how long ago it was.
func (s since) Ago() string {
	d := s.now.Sub(s.at)
	format := func(unit time.Duration, name string) string { return fmt.Sprintf("%d %s", d/unit, name) }
	switch {
	case d < time.Minute: // or the clock of the server is ahead
		return "less than 1 min"
	case d < 2*time.Hour:
		return format(time.Minute, "min")
	case d < 48*time.Hour:
		return format(time.Hour, "h")
	}
	return format(24*time.Hour, "days")
}
