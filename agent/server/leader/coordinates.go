package leader

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"lictor/agent/server/fsm"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

const (
	coordinateBatch   = 128 // coordinates in one log entry, at most
	coordinateBatches = 5   // log entries in one flush, at most
)

// coordinates batches the updates of network coordinates. It keeps the newest coordinate of each node until the next
// flush.
type coordinates struct {
	l *Leader

	mu      sync.Mutex                         // guards the fields below
	pending map[coordinateKey]*wire.Coordinate // nil while this server does not lead
	dropped int
}

type coordinateKey struct{ node, segment string }

// UpdateCoordinate adds a node's coordinate to the next flush. If there are more coordinates
// than a flush can write, it drops the excess, and logs a warning later. The caller has validated the request.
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
	for sleep.Tick(ctx, c.l.cfg.Times.CoordinateFlush) {
		c.flush(ctx)
	}
}

// replace sets the pending coordinates to newPending. It returns the old coordinates, and how many were dropped.
func (c *coordinates) replace(newPending map[coordinateKey]*wire.Coordinate) (pending []*wire.Coordinate, dropped int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	pending, dropped = slices.Collect(maps.Values(c.pending)), c.dropped
	c.pending, c.dropped = newPending, 0
	return pending, dropped
}

func (c *coordinates) flush(ctx context.Context) {
	pending, dropped := c.replace(map[coordinateKey]*wire.Coordinate{})
	if dropped > 0 {
		c.l.log.Warn("dropped coordinates: too many since the last write", "dropped", dropped)
	}
	for batch := range slices.Chunk(pending, coordinateBatch) {
		err := c.l.apply(ctx, fsm.CoordinateBatch, batch)
		if err != nil && ctx.Err() == nil && !errors.Is(err, wire.ErrNoLeader) {
			c.l.log.Warn("could not write coordinates", "error", err)
		}
	}
}
