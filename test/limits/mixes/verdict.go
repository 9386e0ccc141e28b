package mixes

import (
	"errors"
	"fmt"
	"strings"
	"text/tabwriter"
)

// resources are what a machine offers, or the most that an agent has used.
type resources struct{ mib, files int }

// pair describes both agents of a run.
type pair struct{ server, client resources }

// fits reports whether both agents have used at most this share of their machines.
func (used pair) fits(machines pair, share float64) bool {
	fits := func(used, machine resources) bool {
		return float64(used.mib) <= share*float64(machine.mib) && float64(used.files) <= share*float64(machine.files)
	}
	return fits(used.server, machines.server) && fits(used.client, machines.client)
}

// program is a build of Lictor, or Consul.
type program struct {
	name, path string
	share      float64 // the part of a machine within which its results count
	isConsul   bool
}

// errBlamed marks the status 400. All requests of the test are valid: an overloaded agent may refuse them, but not blame the caller.
var errBlamed = errors.New("the caller was blamed")

// score says how many callers of one load were served.
type score struct {
	load          string
	served, asked int
	essential     bool  // must be served under any mix
	cause         error // the first error, unless a later one is errBlamed
}

// result is the outcome of one mix with one program. All results of a mix list their scores in the same order.
type result struct {
	program
	peak   pair
	scores []score // empty if the run was cut short
}

// leavesUnserved reports whether a comparison with another program could find a fault.
func (r result) leavesUnserved() bool {
	for _, s := range r.scores {
		if !s.essential && s.served < s.asked {
			return true
		}
	}
	return false
}

// judgeMemory returns an error for each agent that has outgrown its machine.
func judgeMemory(r result, machines pair) (faults []error) {
	judge := func(agent string, used, machine resources) {
		if used.mib > machine.mib {
			faults = append(faults, fmt.Errorf("the %s used %d MiB, and its machine has %d MiB", agent, used.mib, machine.mib))
		}
	}
	judge("server", r.peak.server, machines.server)
	judge("client", r.peak.client, machines.client)
	return faults
}

// judgeScores returns an error for each essential load that has failed, each load whose callers were blamed, and each load that
// a reference has served better.
func judgeScores(r result, references []result, machines pair) (faults []error) {
	for i, s := range r.scores {
		if s.essential || errors.Is(s.cause, errBlamed) {
			if s.served < s.asked {
				faults = append(faults, fmt.Errorf("%s: %d of %d failed: %w", s.load, s.asked-s.served, s.asked, s.cause))
			}
			continue
		}
		for _, ref := range references {
			if ref.peak.fits(machines, ref.share) && s.served < required(ref.scores[i]) {
				faults = append(faults, fmt.Errorf("%s: %d of %d were served, but %s serves %d: %w",
					s.load, s.served, s.asked, ref.name, ref.scores[i].served, s.cause))
				break
			}
		}
	}
	return faults
}

// required returns how many callers this build must serve to match a reference. If the reference is overloaded too, chance decides which
// callers get through, so its count is only good to a tenth.
func required(reference score) int {
	if reference.served == reference.asked {
		return reference.served
	}
	return reference.served * 9 / 10
}

// table prints the results side by side. The first is that of this build, and each of its loads shows the cause of its failures.
func table(results []result, machines pair) string {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 3, ' ', 0)
	row := func(title string, cell func(result) any) {
		fmt.Fprint(w, "\n", title)
		for _, r := range results {
			fmt.Fprint(w, "\t", cell(r))
		}
	}
	row("", func(r result) any { return r.name })
	for i, s := range results[0].scores {
		row(s.load, func(r result) any {
			if len(r.scores) == 0 {
				return "-"
			}
			return fmt.Sprintf("%d/%d", r.scores[i].served, r.scores[i].asked)
		})
	}
	row("server, "+machines.server.String(), func(r result) any { return r.peak.server })
	row("client, "+machines.client.String(), func(r result) any { return r.peak.client })
	row("within its share", func(r result) any { return r.peak.fits(machines, r.share) })
	w.Flush()
	for _, s := range results[0].scores {
		if s.cause != nil {
			fmt.Fprintf(&text, "\n%s: %v", s.load, s.cause)
		}
	}
	return text.String()
}

func (r resources) String() string { return fmt.Sprintf("%d MiB, %d files", r.mib, r.files) }
