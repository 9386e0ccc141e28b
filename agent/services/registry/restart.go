package registry

import (
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"path/filepath"
	"time"

	"lictor/agent/services/checks"
	"lictor/internal/atomicfile"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file lets checks keep their status across a restart of the agent. Even a briefly critical check takes its
// service out of discovery, and invalidates the sessions that are tied to it.
//
// A TTL check has its last report on disk. If that has not expired, the check gets a whole TTL for the next one, as in Consul.
// Other checks get their status from a file that the agent writes when it
// stops. That file is missing after a crash, or after Consul has run. Then the status comes from
// the catalog. A check is "undecided" from the start until it has a status from one of these sources, or from its own runs.
//
// Normally, the first read of the catalog decides all checks. But a check's entry may be older than an outage of the node, or ACLs may
// hide it from the agent. Such a check is "withheld": it runs at once, and is not sent to the servers until that run has ended or
// maxWithheld has passed.

const (
	// shortRestart is the longest downtime after which the saved statuses are still trusted. After a longer downtime
	// the services may have stopped too. Gossip needs about as long to mark a node as failed.
	shortRestart = 10 * time.Second
	// maxWithheld is the longest time that a withheld check is kept from the servers. Meanwhile the catalog may offer a service that hangs.
	maxWithheld = 5 * time.Second
)

// lastResult is the result of a check before the restart.
type lastResult struct {
	Status, Output string

	withheld bool // the status is no result of this check, so the check runs at once, and its first result sets the status
}

// storedStatuses is the content of the file that the agent writes when it stops.
type storedStatuses struct {
	Stopped time.Time
	Checks  map[key]lastResult
}

func (f *store) statusesPath() string { return filepath.Join(f.reports, "stopped.json") }

// runsByItself reports whether the agent determines the status of the check. A TTL check gets its status from an
// outside program.
func (e *check) runsByItself() bool { return e.runner != nil && e.def.Kind() != checks.KindTTL }

// saveStatuses writes the statuses for the next start.
func (reg *Registry) saveStatuses() {
	saved := storedStatuses{Stopped: time.Now(), Checks: map[key]lastResult{}}
	reg.mu.Lock()
	for k, e := range reg.checks {
		if e.runner != nil && !e.undecided {
			saved.Checks[k] = lastResult{Status: e.hc.Status, Output: e.hc.Output}
		}
	}
	hasNoChecks := len(reg.checks) == 0
	reg.mu.Unlock()
	if hasNoChecks {
		return
	}
	b, err := json.Marshal(saved)
	if err == nil {
		err = atomicfile.WriteUnsynced(reg.files.statusesPath(), b, 0o600)
	}
	if err != nil {
		reg.log.Warn("cannot save check statuses, the next start will fetch them from the servers", "error", err)
	}
}

// takeStatuses returns the statuses that saveStatuses wrote, or nil and true if they are older than shortRestart. It
// removes the file, because the next result of any check makes it stale.
func (f *store) takeStatuses() (statuses map[key]lastResult, tooOld bool) {
	var saved storedStatuses
	err := readFile(f.statusesPath(), &saved)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, false
	}
	if err := errors.Join(err, remove(f.statusesPath())); err != nil {
		f.log.Warn("cannot use the saved check statuses, fetching them from the servers", "file", f.statusesPath(), "error", err)
		return nil, false
	}
	if time.Since(saved.Stopped).Abs() > shortRestart {
		return nil, true
	}
	return saved.Checks, false
}

// resumeFromDisk gives the checks their results from before the restart, as far as the data directory has them.
func (reg *Registry) resumeFromDisk() {
	saved, tooOld := reg.files.takeStatuses()
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.longDowntime = tooOld
	for k, e := range reg.checks {
		var report *storedReport
		if e.def.Kind() == checks.KindTTL {
			report = reg.files.report(e.id)
		}
		switch {
		case e.runner == nil:
		case report != nil:
			reg.resumeLocked(e, lastResult{Status: report.Status, Output: report.Output})
		case checks.ValidStatus(saved[k].Status):
			reg.resumeLocked(e, saved[k])
		}
	}
}

// resumeFromCatalogLocked gives the undecided checks their results from the catalog, if the node's serfHealth check is
// passing. Only the first call has an effect, because a later call would read back what this agent has
// sent. maybeFiltered means that ACLs may have removed entries from catalogChecks.
func (reg *Registry) resumeFromCatalogLocked(catalogChecks []*wire.HealthCheck, maybeFiltered bool) {
	if reg.catalogWasRead {
		return
	}
	reg.catalogWasRead = true
	var passingSerfHealth *wire.HealthCheck
	for _, r := range catalogChecks {
		if r.CheckID == wire.SerfHealth && r.Status == wire.HealthPassing && reg.nodeInCatalog {
			passingSerfHealth = r
		}
	}
	if passingSerfHealth == nil {
		reg.decideAllLocked()
		return
	}
	inCatalog := map[key]bool{}
	for _, r := range catalogChecks {
		k := keyOf(r.CheckID)
		inCatalog[k] = true
		switch e := reg.checks[k]; {
		case e == nil || !e.undecided:
		case reg.isRecentLocked(r, passingSerfHealth):
			reg.resumeFromEntryLocked(e, r)
		case r.Status == wire.HealthCritical && e.undecidedResults == 0: // only a result ends a failure, not the initial status
			hc := *e.hc
			hc.Status = wire.HealthCritical
			e.hc = &hc
		}
	}
	for k, e := range reg.checks {
		if isNew := !inCatalog[k] && !maybeFiltered; isNew {
			e.decideLocked()
		}
	}
	reg.withholdUndecidedLocked()
}

// isRecentLocked reports whether the node has been up since the catalog got this entry of a check, apart from a short restart.
func (reg *Registry) isRecentLocked(entry, serfHealth *wire.HealthCheck) bool {
	// serfHealth changes when the node fails and returns. The indexes do not tell whether the node was down for a moment or for months.
	nodeWasDownSinceEntry := entry.ModifyIndex < serfHealth.ModifyIndex
	// If the servers were down together with the node, serfHealth has not changed, and only longDowntime shows the outage.
	return !reg.longDowntime && !nodeWasDownSinceEntry
}

// resumeFromEntryLocked gives the undecided check e the result that its entry in the catalog has.
func (reg *Registry) resumeFromEntryLocked(e *check, entry *wire.HealthCheck) {
	if isConfirmed := e.undecidedResults > 0 && entry.Status == e.hc.Status; isConfirmed {
		e.decideLocked()
	} else {
		reg.resumeLocked(e, lastResult{Status: entry.Status, Output: entry.Output})
	}
}

// withholdUndecidedLocked is for checks that get no status from the catalog. They run at once, and stay undecided until they have a
// result. Meanwhile, push sends neither them nor their services to the servers, so the catalog keeps the status that it has.
func (reg *Registry) withholdUndecidedLocked() {
	for _, e := range maps.Clone(reg.checks) {
		if e.undecidedResults > 0 {
			e.decideLocked()
		} else if e.undecided {
			reg.withholdLocked(e)
		}
	}
	ctx := reg.checksCtx
	if ctx == nil { // the agent stops
		return
	}
	reg.tasks.Go(func() {
		if sleep.For(ctx, maxWithheld) {
			reg.mu.Lock()
			defer reg.mu.Unlock()
			reg.decideAllLocked()
		}
	})
}

// withholdLocked registers an undecided copy of e that runs at once.
func (reg *Registry) withholdLocked(e *check) {
	reg.resumeLocked(e, lastResult{Status: e.hc.Status, withheld: true})
	reg.checks[e.key].undecided = true
}

// isWithheldLocked reports whether push must skip a service, because it could look healthy without its undecided checks. If another
// check of the service is critical, the servers must learn that at once.
func (reg *Registry) isWithheldLocked(service key) (withheld bool) {
	for _, e := range reg.checksOf[service] {
		if e.undecided {
			withheld = true
		} else if e.hc.Status == wire.HealthCritical {
			return false
		}
	}
	return withheld
}

func (reg *Registry) decideAllLocked() {
	for _, e := range reg.checks {
		e.decideLocked()
	}
}

// resumeLocked replaces a check with a new check that starts from the last result. The new check is decided.
func (reg *Registry) resumeLocked(e *check, last lastResult) {
	if reg.discardOutput {
		last.Output = ""
	}
	reg.putCheckLocked(reg.newCheck(e.def, &last))
}

// countResultIfUndecidedLocked counts a result of an undecided check, and decides the check if it has enough results:
//   - Before the catalog was read, the check needs as many results as its threshold for this status. So a single result cannot
//     override the status in the catalog.
//   - Afterwards, only withheld checks are undecided. They get no status from the catalog, so one result is enough.
func (e *check) countResultIfUndecidedLocked(status string) {
	if !e.undecided {
		return
	}
	required := e.def.SuccessBeforePassing
	if status == wire.HealthCritical {
		required = e.def.FailuresBeforeCritical
	}
	e.undecidedResults++
	if e.undecidedResults >= required || e.registry.catalogWasRead {
		e.decideLocked()
	}
}

// decideLocked marks the status of the check as valid, and wakes the alias checks and the push that wait for it.
func (e *check) decideLocked() {
	if e.undecided {
		e.undecided = false
		e.registry.notifyChangedLocked(e.service)
		e.registry.requestPush()
	}
}

// followsUndecidedCheck reports whether the alias check e follows a check that is undecided.
func (e *check) followsUndecidedCheck() bool {
	reg := e.registry
	reg.mu.Lock()
	defer reg.mu.Unlock()
	for _, service := range []key{"", keyOf(e.def.AliasService)} {
		for _, target := range reg.checksOf[service] {
			aliasOfNode := service == "" && target.def.Kind() == checks.KindAlias // alias.judge ignores such a check
			if target.undecided && target != e && !aliasOfNode {
				return true
			}
		}
	}
	return false
}
