package leader

import (
	"context"
	"errors"
	"fmt"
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
	l *Leader

	mu     sync.Mutex // guards the fields below
	active bool
	due    map[time.Time]uint64 // for each time, the highest index that is due then
	wake   chan struct{}
}

func newTombstones(l *Leader) *tombstones {
	return &tombstones{l: l, wake: make(chan struct{}, 1)}
}

// hint records that the write with this index left tombstones. The state store calls it
// during the write, so it does not block.
func (t *tombstones) hint(index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.active {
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

// run deletes tombstones when they are due, until ctx ends.
func (t *tombstones) run(ctx context.Context) {
	t.mu.Lock()
	t.active, t.due = true, map[time.Time]uint64{}
	t.mu.Unlock()
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.active, t.due = false, nil
	}()
	t.l.cfg.State().OnTombstone(t.hint)
	// The age of older tombstones is not known, so they are kept for the whole time.
	t.hint(t.l.cfg.Raft.LastIndex())
	for {
		next, ok := t.next()
		var timer <-chan time.Time
		if ok {
			timer = time.After(time.Until(next))
		}
		select {
		case <-ctx.Done():
			return
		case <-t.wake:
		case <-timer:
			t.collect(ctx)
		}
	}
}

// next returns the earliest time at which tombstones are due, or false if there are none.
func (t *tombstones) next() (first time.Time, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for at := range t.due {
		if !ok || at.Before(first) {
			first, ok = at, true
		}
	}
	return first, ok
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

	mu      sync.Mutex // guards the fields below
	active  bool
	pending map[coordinateKey]*wire.Coordinate
	dropped int
}

type coordinateKey struct{ node, segment string }

func newCoordinates(l *Leader) *coordinates { return &coordinates{l: l} }

// errCoordinate means that a coordinate is missing or invalid.
var errCoordinate = errors.New("invalid coordinate")

// UpdateCoordinate adds a node's coordinate to the next flush. If there are more coordinates
// than a flush can write, it drops them and logs a warning later.
func (l *Leader) UpdateCoordinate(req *wire.CoordinateUpdateRequest) error {
	if req.Coord == nil || !req.Coord.IsValid() {
		return fmt.Errorf("%w of node %.128q", errCoordinate, req.Node)
	}
	c := l.coords
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.active {
		return nil
	}
	key := coordinateKey{req.Node, req.Segment}
	if c.pending[key] == nil && len(c.pending) >= coordinateBatch*coordinateBatches {
		c.dropped++
		return nil
	}
	c.pending[key] = &wire.Coordinate{Node: req.Node, Segment: req.Segment, Partition: req.Partition, Coord: req.Coord.Clone()}
	return nil
}

// run writes the pending coordinates from time to time, until ctx ends.
func (c *coordinates) run(ctx context.Context) {
	c.set(true)
	defer c.set(false)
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

func (c *coordinates) set(active bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.active, c.pending, c.dropped = active, map[coordinateKey]*wire.Coordinate{}, 0
}

func (c *coordinates) flush(ctx context.Context) {
	c.mu.Lock()
	pending, dropped := c.pending, c.dropped
	c.pending, c.dropped = map[coordinateKey]*wire.Coordinate{}, 0
	c.mu.Unlock()
	if dropped > 0 {
		c.l.log.Warn("dropped coordinates: too many since the last write", "dropped", dropped)
	}
	batch := make([]*wire.Coordinate, 0, min(len(pending), coordinateBatch))
	write := func() {
		if len(batch) == 0 {
			return
		}
		if err := c.l.apply(ctx, fsm.CoordinateBatch, batch); err != nil && ctx.Err() == nil && !errors.Is(err, wire.ErrNoLeader) {
			c.l.log.Warn("could not write coordinates", "error", err)
		}
		batch = batch[:0]
	}
	for _, coord := range pending {
		if batch = append(batch, coord); len(batch) == coordinateBatch {
			write()
		}
	}
	write()
}
