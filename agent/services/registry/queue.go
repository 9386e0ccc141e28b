package registry

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"lictor/internal/sleep"
)

// maxPushDelay limits how long a push waits for the changes that are in the queue.
const maxPushDelay = 50 * time.Millisecond

// queue runs the changes from the API one at a time. A change waits for the disk, which is slower than a push. If every change got its
// own push, the servers could not commit them together. So a push waits until the queue is empty.
type queue struct {
	turn    sync.Mutex
	length  atomic.Int64  // includes the change that is running
	emptied chan struct{} // capacity 1
}

// Exclusively calls change while no other call of Exclusively runs. So change can look at the registrations, and then replace or remove them.
func (reg *Registry) Exclusively(change func() error) error {
	q := &reg.queue
	q.length.Add(1)
	defer func() {
		if q.length.Add(-1) == 0 {
			sleep.Wake(q.emptied)
		}
	}()
	q.turn.Lock()
	defer q.turn.Unlock()
	return change()
}

// awaitEmpty waits until the queue is empty, for at most maxPushDelay.
func (q *queue) awaitEmpty(ctx context.Context) {
	timeout := time.NewTimer(maxPushDelay)
	defer timeout.Stop()
	for q.length.Load() > 0 {
		select {
		case <-q.emptied:
		case <-timeout.C:
			return
		case <-ctx.Done():
			return
		}
	}
}
