package verification

import (
	"context"
	"reflect"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

const (
	firstRetry = time.Second // the first pause after an incomplete round or a new difference: see schedule.next
	// findingInterval is the interval while servers differ, so that the operator soon sees whether the remedy has worked.
	findingInterval = 10 * time.Second
	// restFactor limits the work for a large state: after computing digests, the servers rest this many times as long.
	restFactor = 50
)

// Lead compares the servers' data, round after round, until ctx ends. Only the leader runs it.
func (v *Verifier) Lead(ctx context.Context) {
	if !v.cfg.Enabled {
		return
	}
	defer v.finding.Store(nil)
	s := schedule{interval: v.cfg.Interval}
	for {
		r := v.compare(ctx)
		if ctx.Err() != nil {
			return
		}
		found := r.difference()
		// A difference is reported only if two consecutive rounds see it. A single round can run just after the leader
		// has restored a snapshot, before Raft's applied index shows the restore. The followers then differ only for a moment.
		unconfirmed := found != nil && !s.differed
		if !unconfirmed {
			v.report(r, found)
		}
		if !sleep.For(ctx, s.next(r, found != nil)) {
			return
		}
	}
}

// schedule decides when the next round begins.
type schedule struct {
	interval     time.Duration
	retry        time.Duration // the backoff after incomplete rounds; 0 after a complete round
	differed     bool          // the last round has found a difference
	awaitsRepair bool          // a round has found a difference, and no complete round has followed without one
}

// next records the result of a round, and returns the pause after it. That is the shortest of these times:
//
//   - the interval;
//   - after an incomplete round, in which a server has not answered: the backoff s.retry;
//   - after a new difference, which the next round must confirm: firstRetry;
//   - while a difference awaits its repair: findingInterval.
//
// But the pause is always at least restFactor times as long as the digests took.
func (s *schedule) next(r round, differs bool) time.Duration {
	isNewDifference := differs && !s.differed
	s.differed = differs
	switch {
	case differs:
		s.awaitsRepair = true
	case r.complete:
		s.awaitsRepair = false
	}

	pause := s.interval
	if r.complete {
		s.retry = 0
	} else {
		s.retry = sleep.Backoff{First: firstRetry, Limit: s.interval}.After(s.retry)
		pause = s.retry
	}
	if isNewDifference {
		pause = min(pause, firstRetry)
	}
	if s.awaitsRepair {
		pause = min(pause, findingInterval)
	}
	return max(pause, restFactor*r.took())
}

// report logs the result of a round, and stores it for Problems. found is nil if the compared servers have the same data.
func (v *Verifier) report(r round, found *finding) {
	previous := v.finding.Load()
	switch {
	case found != nil:
		v.finding.Store(found)
		if reflect.DeepEqual(previous, found) {
			return
		}
		for _, p := range found.problems() {
			v.cfg.Log.Error(p.Text+" "+p.Advice, "index", r.index)
		}
	case previous != nil && r.hasRechecked(previous):
		v.finding.Store(nil)
		v.cfg.Log.Info("the servers have the same data again")
	case len(r.compared) > 1:
		v.cfg.Log.Debug("the compared servers have the same data", "servers", len(r.compared), "index", r.index, "took", r.took())
	}
}

// Problems returns a problem for each server whose data differs, or one for all if no majority agrees. It returns nil if this server
// does not lead. It does not block.
func (v *Verifier) Problems() wire.Problems {
	if f := v.finding.Load(); f != nil {
		return f.problems()
	}
	return nil
}
