package random_test

import (
	"fmt"
	"time"
)

// These parts of a history show whether a call restarts a timer. They start the timer, make the call before it runs out, and look at a
// moment when it has run out unless the call has restarted it. Each step has a deadline that keeps it on its side of the timer's end.

// If a step misses its deadline, the history begins again with the next value for @timer.
var (
	ttlTimers    = []time.Duration{2 * time.Second, 4 * time.Second, 8 * time.Second, 16 * time.Second, 32 * time.Second}
	reaperTimers = []time.Duration{time.Minute, 2 * time.Minute} // agents accept no less
)

func (s step) at(t timing) step {
	s.timing = t
	return s
}

// interruptions returns calls that may restart the timer of the only check of a service.
func (a *author) interruptions(s serviceDefinition, status string) []func() step {
	renamed, retagged := s, s
	renamed.checks = []checkDefinition{s.checks[0]}
	renamed.checks[0].version, retagged.version = 1, 1
	checkAlone := s.checks[0]
	checkAlone.id, checkAlone.service, checkAlone.status = s.checkID(0), s.id, status
	return []func() step{
		func() step { return a.serviceStep("register a service again", s, "") },
		func() step { return a.serviceStep("register a service again", s, replaceChecks) },
		func() step { return a.serviceStep("register a changed service", renamed, "") },
		func() step { return a.serviceStep("register a changed service", retagged, "") },
		func() step { return a.checkStep("register a check again", checkAlone) },
		func() step { return a.reportStep(checkAlone.id, status) },
		func() step {
			return putStep("service maintenance", "/v1/agent/service/maintenance/"+s.id+"?enable=true", nil)
		},
	}
}

// outlastTTL lets a TTL with a session run out.
func (a *author) outlastTTL() {
	const id, checkID = "web9", "service:web9"
	start, middle, end := timing{StartsClock: true, Deadline: 0.25}, timing{NotBefore: 0.6, Deadline: 1}, timing{NotBefore: 1.3, Deadline: 1.6}
	s := serviceDefinition{id: id, checks: []checkDefinition{{kind: shortTTL, status: pick(a.dice, "", passing)}}}
	reload := func() step { return step{Kind: reloading, Reload: a.file.text()} }

	a.do(a.serviceStep("register a service", s, "").at(start))
	if s.checks[0].status == "" || a.oneIn(2) {
		a.do(a.reportStep(checkID, passing).at(timing{Deadline: start.Deadline}))
	}
	a.do(a.sessionStep(checkID).at(timing{Deadline: middle.Deadline}))
	a.do(pick(a.dice, append(a.interruptions(s, passing), reload)...)().at(middle))
	a.do(step{Kind: waiting}.at(end))
	a.expires = checkID
	a.do(step{Kind: waiting})
	a.do(putStep("deregister a service", "/v1/agent/service/deregister/"+id, nil))
}

// The reaper looks for services with deregister_critical_service_after every 30 seconds, which is half a timer.
var reaperStart, reaperMiddle, reaperEnd = timing{Deadline: 0.2}, timing{NotBefore: 0.85, Deadline: 1}, timing{NotBefore: 1.73, Deadline: 1.85}

// outlastReaper makes each of the interruptions for a critical service of its own.
func (a *author) outlastReaper() {
	n := len(a.interruptions(doomedService(0), critical))
	a.startReaper(n)
	for i := range n {
		a.do(a.interruptions(doomedService(i), critical)[i]().at(reaperMiddle))
	}
	a.do(step{Kind: waiting}.at(reaperEnd))
}

// outlastReaperWithReload needs a history of its own, because a reload concerns all services.
func (a *author) outlastReaperWithReload() {
	a.startReaper(1)
	a.do(step{Kind: reloading, Reload: a.file.text()}.at(reaperMiddle))
	a.do(step{Kind: waiting}.at(reaperEnd))
}

func doomedService(i int) serviceDefinition {
	return serviceDefinition{id: fmt.Sprint("web", i), checks: []checkDefinition{{kind: longTTL, reaps: true}}}
}

// startReaper registers n services that are critical.
func (a *author) startReaper(n int) {
	a.do(step{Kind: waiting}.at(timing{StartsClock: true}))
	for i := range n {
		s := doomedService(i)
		a.do(a.serviceStep("register a service", s, "").at(reaperStart))
		a.do(a.reportStep(s.checkID(0), critical).at(reaperStart))
	}
}
