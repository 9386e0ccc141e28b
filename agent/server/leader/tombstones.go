package leader

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/server/fsm"
	"lictor/internal/sleep"
)

// tombstones deletes old tombstones. A deleted key leaves a tombstone with the index of the deletion, so that blocking queries
// notice the change. A tombstone is due after Times.TombstoneTTL, by which time every blocking query has ended. Tombstones are
// grouped by the time at which they are due, rounded up to a multiple of Times.TombstoneGrain.
type tombstones struct {
	l    *Leader
	wake chan struct{} // tells run that due has changed

	mu  sync.Mutex           // guards due
	due map[time.Time]uint64 // for each time, the highest index that is due then; nil while this server does not lead
}

// schedule records that the write with this index left tombstones. The state store calls schedule
// in the middle of that write, so schedule must not wait for Raft or for the goroutine of run.
func (t *tombstones) schedule(index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.due == nil {
		return
	}
	grain := t.l.cfg.Times.TombstoneGrain
	dueAt := time.Now().Add(t.l.cfg.Times.TombstoneTTL).Truncate(grain).Add(grain)
	t.due[dueAt] = max(t.due[dueAt], index)
	sleep.Wake(t.wake)
}

func (t *tombstones) setDue(due map[time.Time]uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.due = due
}

// run deletes tombstones when they are due, until ctx ends.
func (t *tombstones) run(ctx context.Context) {
	t.setDue(map[time.Time]uint64{})
	defer t.setDue(nil)
	t.l.state().OnTombstone(t.schedule) // stays registered after run returns; schedule then does nothing
	// The age of the existing tombstones is not known, so they are kept for a whole TTL.
	t.schedule(t.l.cfg.Raft.LastIndex())
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.wake:
		case <-t.nextDue():
			t.deleteDue(ctx)
		}
	}
}

// nextDue returns a channel that gets a value when the next tombstones are due, or nil if there are none.
func (t *tombstones) nextDue() <-chan time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.due) == 0 {
		return nil
	}
	return time.After(time.Until(slices.MinFunc(slices.Collect(maps.Keys(t.due)), time.Time.Compare)))
}

// deleteDue deletes the tombstones that are due. If the write fails, they become due again after another TTL.
func (t *tombstones) deleteDue(ctx context.Context) {
	var upTo uint64 // the highest index that is due
	t.mu.Lock()
	for dueAt, index := range t.due {
		if !dueAt.After(time.Now()) {
			upTo = max(upTo, index)
			delete(t.due, dueAt)
		}
	}
	t.mu.Unlock()
	if upTo == 0 {
		return
	}
	defer metrics.MeasureSince([]string{"leader", "reapTombstones"}, time.Now())
	// One request deletes all tombstones up to an index. Older tombstones have lower indexes, so all of these are due.
	if err := t.l.apply(ctx, fsm.Tombstone, &fsm.TombstoneRequest{ReapIndex: upTo}); err != nil && ctx.Err() == nil {
		t.l.log.Warn("could not collect tombstones, will try with the next ones", "up_to", upTo, "error", err)
		t.schedule(upTo) // a request for newer tombstones may delete these earlier
	}
}
