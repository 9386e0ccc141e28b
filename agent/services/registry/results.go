package registry

import (
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/services/checks"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file takes the results of checks, and decides when the servers get them.

// UpdateCheck implements checks.Notifier. It ignores checks that were replaced or removed. It also saves the status of
// a TTL check, but without fsync, because programs report to many TTL checks all the time.
func (e *check) UpdateCheck(_, status, output string) {
	reg := e.registry
	if reg.files == nil || e.def.Kind() != checks.KindTTL {
		e.update(status, output)
		return
	}
	// The removal of a check takes this lock for writing. So the file of a removed check cannot be written again here.
	reg.reporting.RLock()
	defer reg.reporting.RUnlock()
	hc := e.update(status, output)
	if hc == nil {
		return
	}
	report := storedReport{CheckID: hc.CheckID, Output: hc.Output, Status: hc.Status, Expires: time.Now().Add(e.def.TTL).Unix()}
	if err := reg.files.saveReport(report); err != nil {
		reg.log.Warn("cannot save the status of a TTL check, a restart will lose it", "check", hc.CheckID, "error", err)
	}
}

// update sets the status of a check and returns the check, or nil if it was replaced or removed. A new status and the first
// output are sent to the servers at once. A change of only the output is sent later.
func (e *check) update(status, output string) *wire.HealthCheck {
	reg := e.registry
	reg.mu.Lock()
	defer reg.mu.Unlock()
	if reg.checks[e.key] != e {
		return nil
	}
	e.countResultIfUndecidedLocked(status) // after a restart, enough results make the status reliable: see restart.go
	if reg.discardOutput {
		output = ""
	}
	e.logResultLocked(status, output)
	e.failing = status == wire.HealthCritical
	switch {
	case status != wire.HealthCritical:
		e.criticalSince = time.Time{}
	case e.criticalSince.IsZero():
		e.criticalSince = time.Now()
	}
	if e.hc.Status == status && e.hc.Output == output {
		return e.hc
	}
	hc := *e.hc
	oldStatus := hc.Status
	isFirstOutput := !e.hadOutput && output != ""
	e.hadOutput = e.hadOutput || isFirstOutput
	hc.Status, hc.Output = status, output
	e.hc = &hc
	reg.notifyChangedLocked(e.service)
	canWait := oldStatus == status && !isFirstOutput && !reg.unsentChecks[e]
	if canWait && reg.cfg.UpdateDelay > 0 {
		e.sendOutputLaterLocked()
		return e.hc
	}
	reg.unsentChecks.add(e)
	reg.requestPush()
	return e.hc
}

// logResultLocked logs a result that begins a new status. A check that has only its initial status critical has not failed yet, so its
// first failure is logged too. The warnings have Consul's words, because alerts match them.
func (e *check) logResultLocked(status, output string) {
	log := e.registry.log
	switch isNew := status != e.hc.Status; {
	case status == wire.HealthCritical && !e.failing:
		log.Warn("Check is now critical", "check", e.id, "output", hclog.Quote(output))
	case status == wire.HealthWarning && isNew:
		log.Warn("Check is now warning", "check", e.id, "output", hclog.Quote(output))
	case isNew:
		log.Info("the status of a check changed", "check", e.id, "status", status, "was", e.hc.Status)
	}
}

// sendOutputLaterLocked sends a new output to the servers after 0.5 to 1.5 times check_update_interval. Without the delay,
// outputs that always change, such as the time of day, would keep the servers busy.
func (e *check) sendOutputLaterLocked() {
	reg := e.registry
	if e.outputTimer != nil || reg.checksCtx == nil {
		return
	}
	e.outputTimer = time.AfterFunc(sleep.Jitter(reg.cfg.UpdateDelay, 0.5, 1.5), func() {
		reg.mu.Lock()
		defer reg.mu.Unlock()
		if reg.checks[e.key] == e && e.outputTimer != nil {
			e.outputTimer = nil
			reg.unsentChecks.add(e)
			reg.requestPush()
		}
	})
}

// UpdateTTL reports a status to a check of kind ttl: passing, warning or critical. The
// status survives a restart of the agent until the TTL expires.
func (reg *Registry) UpdateTTL(checkID, status, output string) error {
	for {
		e, err := reg.checkEntry(checkID)
		if err != nil {
			return err
		}
		r, ok := e.runner.(checks.Reporter)
		if !ok {
			return invalid("CheckID %q does not have associated TTL", checkID)
		}
		if !checks.ValidStatus(status) {
			return invalid("Invalid check status: '%s'", status)
		}
		r.Report(status, output)
		// If a registration has replaced the check in the meantime, the new check may lack the report.
		if current, err := reg.checkEntry(checkID); err != nil || current == e {
			return nil
		}
	}
}
