package registry

import (
	"context"
	"time"
)

// This file lets the caller of a change wait until the catalog has it, so that its next request, to any agent, finds the change. The
// callers that wait at the same time share one round of sync.

const (
	// maxCatalogWait limits the wait. A change usually takes a few milliseconds. If the servers are slower, it follows later.
	maxCatalogWait = time.Second
	// reachablePoll is how often a waiting caller asks Config.Reachable. The push may be the first call to find that the servers are gone.
	reachablePoll = 50 * time.Millisecond
)

// AwaitService waits until the catalog agrees with the registry about a service and its checks, which may have been removed. It
// returns early if the servers refuse the change or cannot be reached, after one second, or when ctx ends.
func (reg *Registry) AwaitService(ctx context.Context, id string) {
	reg.await(ctx, func() bool { return reg.serviceIsUnsentLocked(keyOf(id)) })
}

// AwaitCheck is like AwaitService, for a check.
func (reg *Registry) AwaitCheck(ctx context.Context, id string) {
	reg.await(ctx, func() bool {
		_, isRemoved := reg.removedChecks[keyOf(id)]
		return isRemoved || reg.unsentChecks[reg.checks[keyOf(id)]]
	})
}

// AwaitAll is like AwaitService, for the node and all services and checks.
func (reg *Registry) AwaitAll(ctx context.Context) {
	reg.await(ctx, func() bool {
		return !reg.nodeInSync || len(reg.unsentServices)+len(reg.unsentChecks)+len(reg.removedServices)+len(reg.removedChecks) > 0
	})
}

func (reg *Registry) serviceIsUnsentLocked(k key) bool {
	if _, isRemoved := reg.removedServices[k]; isRemoved || reg.unsentServices[reg.services[k]] {
		return true
	}
	for _, e := range reg.checksOf[k] {
		if reg.unsentChecks[e] {
			return true
		}
	}
	for _, removed := range reg.removedChecks {
		if removed.service == k {
			return true
		}
	}
	return false
}

// await waits for the end of the next push, if isUnsent returns true. It calls isUnsent with reg.mu held. The time limit counts from
// the last change, so a call that has changed nothing does not wait for an old change that is still unsent.
func (reg *Registry) await(ctx context.Context, isUnsent func() bool) {
	reg.mu.Lock()
	if isRunning := reg.checksCtx != nil; !isRunning || !isUnsent() {
		reg.mu.Unlock()
		return
	}
	if reg.nextPush == nil {
		reg.nextPush = make(chan struct{})
	}
	pushed, deadline := reg.nextPush, reg.lastChange.Add(maxCatalogWait)
	reg.mu.Unlock()
	reg.requestPush()
	for time.Now().Before(deadline) && reg.cfg.Reachable() {
		select {
		case <-pushed:
			return
		case <-ctx.Done():
			return
		case <-time.After(min(reachablePoll, time.Until(deadline))):
		}
	}
}

// isAwaited reports whether a caller has begun to wait since the last push began.
func (reg *Registry) isAwaited() bool {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	return reg.nextPush != nil
}

// beginPush returns a function that wakes the callers who are waiting now. Later callers wait for the following push.
func (reg *Registry) beginPush() (wakeCallers func()) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	pushed := reg.nextPush
	if pushed == nil {
		return func() {}
	}
	reg.nextPush = nil
	return func() { close(pushed) }
}
