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

// check is a health check, as the API shows it. It may pass. For Maintenance, see markMaintenance.
type check struct {
	wire.FailingCheck
	ServiceName string
}

func checksOf(t wire.Trouble) []check {
	return convert(t.Checks, func(c wire.FailingCheck) check { return check{FailingCheck: c} })
}

// markMaintenance notes in each check of a list whether the list puts its node or its instance into maintenance mode.
func markMaintenance(checks []check) {
	var m wire.Maintenance
	for _, c := range checks {
		m.Note(&wire.HealthCheck{Node: c.Node, CheckID: c.CheckID, ServiceID: c.ServiceID, Status: c.Status})
	}
	for i, c := range checks {
		checks[i].Maintenance = c.Maintenance || m.Covers(c.Node, c.ServiceID)
	}
}

// IsReason reports whether this is the check of maintenance mode itself, which has the reason.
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

// counts returns the state that the check counts as. What fails during maintenance is no outage.
func (c check) counts() string {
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
	case c.Notes == "" || strings.Contains(c.Notes, "but no reason was provided"): // the text of an agent that got none
		return "no reason was given"
	}
	return c.Notes
}

// Why returns the first line of Text that says something.
func (c check) Why() string {
	for line := range strings.Lines(c.Text()) {
		if line = strings.TrimSpace(line); line != "" {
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

// Begun returns since when the check fails, or "" if that is unknown.
func (c check) Begun() string {
	if c.CheckID == wire.SerfHealth { // servers that do not note the time write it here
		noted, _, _ := strings.Cut(strings.TrimPrefix(c.Notes, "since "), ",")
		return cmp.Or(c.Since, noted)
	}
	return c.Since
}

func (c check) Mood() string { return moods[c.counts()] }

// moods are the classes that the style sheet has for the states.
var moods = map[string]string{wire.HealthPassing: "good", wire.HealthWarning: "fair", wire.HealthCritical: "bad", wire.HealthMaint: "planned"}

// byState orders states, the worst first. "" is that of something without checks, and comes last.
func byState(a, b string) int {
	order := []string{wire.HealthCritical, wire.HealthWarning, wire.HealthMaint, wire.HealthPassing, ""}
	return cmp.Compare(slices.Index(order, a), slices.Index(order, b))
}

// isOutage reports whether a state is one that nobody has wanted.
func isOutage(state string) bool { return byState(state, wire.HealthMaint) < 0 }

// worstFirst sorts checks by their state. Within a state, the reason for maintenance comes first, and then what began last.
func worstFirst(checks []check) []check {
	slices.SortStableFunc(checks, func(a, b check) int {
		return cmp.Or(byState(a.counts(), b.counts()), trueFirst(a.IsReason(), b.IsReason()), strings.Compare(b.Begun(), a.Begun()))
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
	return worstFirst(slices.DeleteFunc(slices.Clone(checks), func(c check) bool { return c.Status == wire.HealthPassing }))
}

// worst returns the state of a node or an instance that has these checks. Maintenance mode comes before all others.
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

// sinceOf reads a time of the API. It returns nil if there is none.
func sinceOf(text string) *since {
	at, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return nil
	}
	return &since{at.UTC(), time.Now().UTC()}
}

// Exact returns the time for programs and for those who need every digit.
func (s since) Exact() string { return s.at.Format("2006-01-02T15:04:05Z") }

// Clock returns the time as people say it.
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
	in := func(unit time.Duration, name string) string { return fmt.Sprintf("%d %s", d/unit, name) }
	switch {
	case d < time.Minute: // or the clock of the server is ahead
		return "less than 1 min"
	case d < 2*time.Hour:
		return in(time.Minute, "min")
	case d < 48*time.Hour:
		return in(time.Hour, "h")
	}
	return in(24*time.Hour, "days")
}
