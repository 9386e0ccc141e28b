package leader

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/server/fsm"
	"lictor/internal/atomicfile"
	"lictor/internal/sleep"
)

// tombstones deletes old tombstones. A deleted key leaves a tombstone with the index of the deletion, so that blocking queries
// notice the change. A tombstone is due after Times.TombstoneTTL.
//
// Every server counts that time, on its monotonic clock and only while it runs, and keeps the count in a file. So neither an
// election nor a restart begins the wait again, and no wall clock can shorten it.
type tombstones struct {
	l    *Leader
	due  atomic.Uint64 // the tombstones up to this index are due
	wake chan struct{} // tells run to look for tombstones that are due
}

// indexAge says that the log entries up to Index were applied at least Age ago.
type indexAge struct {
	Index uint64        `json:"index"`
	Age   time.Duration `json:"age"`
}

// countAges finds out which tombstones are due, until ctx ends. Every server runs it.
func (t *tombstones) countAges(ctx context.Context) {
	times := t.l.cfg.Times
	ages := t.load() // the oldest first; it keeps one element that is due
	for counted := time.Now(); sleep.Tick(ctx, times.TombstoneGrain); {
		elapsed := time.Since(counted)
		newest := t.l.state().NewestToReap()
		counted = time.Now()
		var last indexAge
		if len(ages) > 0 {
			last = ages[len(ages)-1]
		}
		for i := range ages {
			ages[i].Age += elapsed
		}
		if newest > last.Index {
			ages = append(ages, indexAge{Index: newest})
		}
		for len(ages) > 1 && ages[1].Age >= times.TombstoneTTL {
			ages = ages[1:]
		}
		if len(ages) > 0 && ages[0].Age >= times.TombstoneTTL {
			t.due.Store(ages[0].Index)
			sleep.Wake(t.wake)
		}
		if wasWaiting := last.Index > 0 && last.Age < times.TombstoneTTL; wasWaiting || newest > last.Index {
			t.save(ages)
		}
	}
}

// load returns the ages from the last run. Without them, tombstones only stay longer.
func (t *tombstones) load() (ages []indexAge) {
	if t.l.cfg.TombstoneFile == "" {
		return nil
	}
	b, err := os.ReadFile(t.l.cfg.TombstoneFile)
	if err == nil {
		err = json.Unmarshal(b, &ages)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.l.log.Warn("could not read the tombstones' ages, counting them from now", "file", t.l.cfg.TombstoneFile, "error", err)
		return nil
	}
	// The log may have been replaced by a shorter one. Its next entries are new, whatever the file says.
	return slices.DeleteFunc(ages, func(a indexAge) bool { return a.Index > t.l.cfg.Raft.LastIndex() })
}

func (t *tombstones) save(ages []indexAge) {
	if t.l.cfg.TombstoneFile == "" {
		return
	}
	b, err := json.Marshal(ages)
	if err == nil {
		err = atomicfile.Write(t.l.cfg.TombstoneFile, b, 0o600)
	}
	if err != nil { // package consensus reports a faulty disk
		t.l.log.Debug("could not save the ages of the tombstones", "error", err)
	}
}

// run deletes the tombstones that are due, until ctx ends. The leader runs it.
func (t *tombstones) run(ctx context.Context) {
	for {
		if upTo := t.due.Load(); t.l.state().NeedsReap(upTo) {
			t.reap(ctx, upTo)
		}
		select {
		case <-ctx.Done():
			return
		case <-t.wake:
		}
	}
}

func (t *tombstones) reap(ctx context.Context, upTo uint64) {
	defer metrics.MeasureSince([]string{"leader", "reapTombstones"}, time.Now())
	if err := t.l.apply(ctx, fsm.Tombstone, &fsm.TombstoneRequest{ReapIndex: upTo}); err != nil && ctx.Err() == nil {
		t.l.log.Warn("could not collect tombstones, will try again", "up_to", upTo, "error", err)
	}
}
