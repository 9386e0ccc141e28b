package leader

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// tombstones deletes the tombstones that deleted keys leave behind, after a time in which
// every blocking query has ended. It groups them by the time at which they are due,
// rounded up to Times.TombstoneGrain.
type tombstones struct {
	l    *Leader
	wake chan struct{}

	mu  sync.Mutex           // guards due
	due map[time.Time]uint64 // for each time, the highest index that is due then; nil while this server does not lead
}

// hint records that the write with this index left tombstones. The state store calls it
// during the write, so it does not block.
func (t *tombstones) hint(index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.due == nil {
		return
	}
	grain := t.l.cfg.Times.TombstoneGrain
	at := time.Now().Add(t.l.cfg.Times.TombstoneTTL).Truncate(grain).Add(grain)
	t.due[at] = max(t.due[at], index)
	select {
	case t.wake <- struct{}{}:
	default:
	}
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
	t.l.state().OnTombstone(t.hint)
	// The age of older tombstones is not known, so they are kept for the whole time.
	t.hint(t.l.cfg.Raft.LastIndex())
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.wake:
		case <-t.next():
			t.collect(ctx)
		}
	}
}

// next returns a channel that gets a value when the next tombstones are due, or nil if there are none.
func (t *tombstones) next() <-chan time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.due) == 0 {
		return nil
	}
	return time.After(time.Until(slices.MinFunc(slices.Collect(maps.Keys(t.due)), time.Time.Compare)))
}

func (t *tombstones) collect(ctx context.Context) {
	var upTo uint64
	t.mu.Lock()
	for at, index := range t.due {
		if !at.After(time.Now()) {
			upTo = max(upTo, index)
			delete(t.due, at)
		}
	}
	t.mu.Unlock()
	if upTo == 0 {
		return
	}
	defer metrics.MeasureSince([]string{"leader", "reapTombstones"}, time.Now())
	if err := t.l.apply(ctx, fsm.Tombstone, &fsm.TombstoneRequest{ReapIndex: upTo}); err != nil && ctx.Err() == nil {
		t.l.log.Warn("could not collect tombstones, will try with the next ones", "up_to", upTo, "error", err)
		t.hint(upTo)
	}
}

const (
	coordinateBatch   = 128 // coordinates in one log entry, at most
	coordinateBatches = 5   // log entries in one flush, at most
)

// coordinates keeps the newest coordinate of each node until the next write.
type coordinates struct {
	l *Leader

	mu      sync.Mutex                         // guards the fields below
	pending map[coordinateKey]*wire.Coordinate // nil while this server does not lead
	dropped int
}

type coordinateKey struct{ node, segment string }

// UpdateCoordinate adds a node's coordinate to the next flush. If there are more coordinates
// than a flush can write, it drops them and logs a warning later. The caller has validated the request.
func (l *Leader) UpdateCoordinate(req *wire.CoordinateUpdateRequest) {
	c := l.coords
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pending == nil {
		return
	}
	key := coordinateKey{req.Node, req.Segment}
	if c.pending[key] == nil && len(c.pending) >= coordinateBatch*coordinateBatches {
		c.dropped++
		return
	}
	c.pending[key] = &wire.Coordinate{Node: req.Node, Segment: req.Segment, Partition: req.Partition, Coord: req.Coord.Clone()}
}

// run writes the pending coordinates from time to time, until ctx ends.
func (c *coordinates) run(ctx context.Context) {
	c.replace(map[coordinateKey]*wire.Coordinate{})
	defer c.replace(nil)
	tick := time.NewTicker(c.l.cfg.Times.CoordinateFlush)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			c.flush(ctx)
		}
	}
}

// replace replaces the pending coordinates. It returns them, and how many were dropped.
func (c *coordinates) replace(next map[coordinateKey]*wire.Coordinate) (pending []*wire.Coordinate, dropped int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	pending, dropped = slices.Collect(maps.Values(c.pending)), c.dropped
	c.pending, c.dropped = next, 0
	return pending, dropped
}

func (c *coordinates) flush(ctx context.Context) {
	pending, dropped := c.replace(map[coordinateKey]*wire.Coordinate{})
	if dropped > 0 {
		c.l.log.Warn("dropped coordinates: too many since the last write", "dropped", dropped)
	}
	for batch := range slices.Chunk(pending, coordinateBatch) {
		if err := c.l.apply(ctx, fsm.CoordinateBatch, batch); err != nil && ctx.Err() == nil && !errors.Is(err, wire.ErrNoLeader) {
			c.l.log.Warn("could not write coordinates", "error", err)
		}
	}
}
