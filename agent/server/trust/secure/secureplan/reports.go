package secureplan

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"lictor/agent/server/state"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file keeps what the agents have reported to this leader, and has the one function with which the leader waits for them.

// Report is the latest that an agent has told this leader about itself. Callers must not change what its fields point to.
type Report struct {
	Step   *wire.SecureConfirmation // its last confirmation of a step of the plan, or nil
	Keys   *wire.SecureConfirmation // its last confirmation of a phase of a gossip key change, or nil
	Member bool                     // it has a certificate from the cluster

	// Encryption has its CAs, keys and certificate at the time EncryptionAt. It is nil if the agent has sent no valid report, until it
	// has answered a gossip query.
	Encryption   *wire.EncryptionReport
	EncryptionAt time.Time
}

// Reports holds the report of each agent. It is safe for concurrent use.
type Reports struct {
	mu      sync.Mutex            // guards the fields below
	byNode  map[string]Report     // by node name in lower case
	count   int                   // the number of confirmations so far
	awaited map[int]chan struct{} // awaited[n] is closed when count reaches n
}

func newReports() *Reports {
	return &Reports{byNode: map[string]Report{}, awaited: map[int]chan struct{}{}}
}

// Record adds a confirmation to the report of its agent. encryption is the decoded c.Report, or nil. planIndex is the ModifyIndex of the
// present plan.
//
// A call that the agent has repeated through another server can still arrive through the first one, after later calls. So a confirmation
// of an earlier plan does not replace one of the present plan, which the agent would not send again.
func (r *Reports) Record(c wire.SecureConfirmation, encryption *wire.EncryptionReport, planIndex uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	report := r.byNode[wire.Fold(c.Node)]
	var replaced *wire.SecureConfirmation
	switch {
	case c.Keys != wire.KeysSettled:
		replaced, report.Keys = report.Keys, &c
	case c.Step != wire.SecureUnknown:
		replaced, report.Step = report.Step, &c
	}
	if isOfEarlierPlan := c.Index < planIndex; isOfEarlierPlan && replaced != nil && replaced.Index == planIndex {
		return
	}
	report.Member, report.Encryption, report.EncryptionAt = c.Member, encryption, time.Now()
	c.Report = nil // saves memory
	r.byNode[wire.Fold(c.Node)] = report
	r.count++
	if reached := r.awaited[r.count]; reached != nil {
		close(reached)
		delete(r.awaited, r.count)
	}
}

// RecordAnswer adds the answer to a gossip query to the report of an agent, unless the agent has reported since it was asked.
func (r *Reports) RecordAnswer(node string, encryption *wire.EncryptionReport, askedAt time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if report := r.byNode[wire.Fold(node)]; !report.EncryptionAt.After(askedAt) {
		report.Encryption, report.EncryptionAt = encryption, askedAt
		r.byNode[wire.Fold(node)] = report
	}
}

// Of returns the report of an agent, or the zero value.
func (r *Reports) Of(node string) Report {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byNode[wire.Fold(node)]
}

// All returns the reports in any order.
func (r *Reports) All() []Report {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.byNode))
}

func (r *Reports) forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.byNode)
}

// Await calls countMissing until it returns 0, and returns false if ctx ends first. Each step of the leader waits for the agents with this
// function. countMissing makes a pass over the members, and returns how many of them the step still waits for.
//
// A pass over thousands of members is expensive. So the next one begins only when as many confirmations have arrived as agents were missing, or
// when something changes that countMissing has added to its watch set, and not before a quarter of their PauseBetweenPasses. At the
// latest, it begins after PauseBetweenPasses(pause), because an agent may fail or leave instead of confirming.
func (s *Store) Await(ctx context.Context, pause time.Duration, countMissing func(state.WatchSet) int) (done bool) {
	for {
		ws, confirmations := state.NewWatchSet(), s.Reports.received()
		missing := countMissing(ws)
		if missing == 0 {
			return true
		}
		ws.Add(s.Reports.reaches(confirmations + missing))
		earliest := time.Now().Add(s.PauseBetweenPasses(0) / 4)
		ws.WatchFor(ctx, s.PauseBetweenPasses(pause))
		if sleep.For(ctx, time.Until(earliest)); ctx.Err() != nil {
			return false
		}
	}
}

// received returns how many confirmations have arrived, including repeated ones.
func (r *Reports) received() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.count
}

// reaches returns a channel that is closed when count confirmations have arrived.
func (r *Reports) reaches(count int) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.awaited[count] != nil {
		return r.awaited[count]
	}
	reached := make(chan struct{})
	if count <= r.count {
		close(reached)
		return reached
	}
	r.awaited[count] = reached
	return reached
}
