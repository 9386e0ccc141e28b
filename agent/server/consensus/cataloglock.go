package consensus

import (
	"context"
	"math"

	"golang.org/x/sync/semaphore"

	"lictor/agent/server/fsm"
)

// CatalogLock lets commands that use the catalog run together, except that one that decides on the catalog runs alone.
type CatalogLock struct {
	units *semaphore.Weighted // a command holds one unit, or all
	// deciding lets only one command wait for all units. Otherwise a registration would wait for each condition that came before it.
	deciding *semaphore.Weighted
}

const allUnits = math.MaxInt32

// NewCatalogLock returns a lock that nobody holds.
func NewCatalogLock() *CatalogLock {
	return &CatalogLock{semaphore.NewWeighted(allUnits), semaphore.NewWeighted(1)}
}

// Acquire waits until a command may run. It fails only if ctx ends.
func (l *CatalogLock) Acquire(ctx context.Context, use fsm.CatalogUse) (release func(), err error) {
	if use != fsm.DecidesOnCatalog {
		return func() { l.units.Release(1) }, l.units.Acquire(ctx, 1)
	}
	if err := l.deciding.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	if err := l.units.Acquire(ctx, allUnits); err != nil {
		l.deciding.Release(1)
		return nil, err
	}
	return func() {
		l.units.Release(allUnits)
		l.deciding.Release(1)
	}, nil
}
