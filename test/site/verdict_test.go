//go:build linux && site

package site

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"
)

// step is a row of the table in steps_test.go. Everything that the row does not list must work during the whole step.
type step struct {
	name string
	do   func(*site)
	// needsLictor is set if Consul lacks the command, so that the control leaves the step out.
	needsLictor bool

	// needsItsAgent may fail while the one agent that it calls is down, and needsQuorum while the servers have no quorum.
	needsItsAgent, needsQuorum []subject
	// consulFails has been seen to fail with Consul 1.7.3, in at least one run. It is no exception for Lictor.
	consulFails []subject
}

// servfailTTL is how long unbound remembers that its agent has not answered a question: five seconds, counted in whole seconds.
const servfailTTL = 6 * time.Second

// explains reports whether the row permits a failure because of an outage.
func (st step) explains(f failure, o outage) bool {
	if f.subject == lookups && !o.end.IsZero() {
		o.end = o.end.Add(servfailTTL)
	}
	if !f.overlaps(o.period) {
		return false
	}
	if o.host == nil {
		return slices.Contains(st.needsQuorum, f.subject)
	}
	return o.host == f.via && slices.Contains(st.needsItsAgent, f.subject)
}

// run takes a step, and reports what the programs have noticed.
func (s *site) run(t *testing.T, st step) {
	s.t, s.abandoned = t, true
	defer s.report(st, time.Now())
	st.do(s)
	s.settle()
	s.awaitProbes()
	s.abandoned = false
}

func (s *site) report(st step, begin time.Time) {
	failures, outages := s.record.take()
	explained, unexplained := map[subject][]failure{}, map[subject][]failure{}
	for _, f := range failures {
		if slices.ContainsFunc(outages, func(o outage) bool { return st.explains(f, o) }) {
			explained[f.subject] = append(explained[f.subject], f)
		} else {
			unexplained[f.subject] = append(unexplained[f.subject], f)
		}
	}

	var sent int64
	for _, p := range s.probes {
		sent += p.sent.Swap(0)
	}
	s.t.Logf("%s, %s: %d requests in %.0fs", s.name, st.name, sent, time.Since(begin).Seconds())
	for _, o := range outages {
		s.t.Log(o.describe(begin))
	}
	for _, what := range slices.Sorted(maps.Keys(explained)) {
		s.t.Logf("as the outage requires: %s", summarize(explained[what], begin))
	}
	// When one of its agents stops or starts, chance decides which requests Consul fails, so no list of them is complete. The programs
	// must still recover.
	failsByChance := s.isControl && len(outages) > 0
	for _, what := range slices.Sorted(maps.Keys(unexplained)) {
		switch summary := summarize(unexplained[what], begin); {
		case s.isControl && slices.Contains(st.consulFails, what):
			s.t.Logf("known of Consul: %s", summary)
		case failsByChance:
			s.t.Logf("not yet in the row for Consul: %s", summary)
		default:
			s.t.Errorf("FAILED: %s", summary)
		}
	}
	if !s.isControl && slices.ContainsFunc(outages, outage.isLong) {
		for _, what := range slices.Concat(st.needsItsAgent, st.needsQuorum) {
			if len(explained[what]) == 0 {
				s.t.Errorf("%s has outlasted a long outage: remove it from the row, or repair the judge that has missed its failure", what)
			}
		}
	}
}

// isLong reports whether everything that depends on the missing part must have noticed the outage.
func (o outage) isLong() bool { return o.end.Sub(o.begin) >= time.Minute }

// summarize describes failures of one subject. Times count from the beginning of the step.
func summarize(failures []failure, stepBegin time.Time) string {
	first, last := failures[0], failures[len(failures)-1]
	return fmt.Sprintf("%s, %d times from %.1fs to %.1fs: %v",
		first.subject, len(failures), first.end.Sub(stepBegin).Seconds(), last.end.Sub(stepBegin).Seconds(), first.err)
}

func (o outage) describe(stepBegin time.Time) string {
	what := "the quorum"
	if o.host != nil {
		what = o.host.name
	}
	text := fmt.Sprintf("without %s from %.1fs", what, o.begin.Sub(stepBegin).Seconds())
	if !o.end.IsZero() {
		text += fmt.Sprintf(" to %.1fs", o.end.Sub(stepBegin).Seconds())
	}
	return text
}
