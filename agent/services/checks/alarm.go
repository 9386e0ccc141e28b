package checks

import (
	"context"
	"sync"
	"time"
)

// alarm is the timer of a check. A check spends nearly all of its life waiting, and a timer needs a twentieth of the memory of a
// goroutine that waits. The zero value is an alarm that has not been started.
type alarm struct {
	mu    sync.Mutex
	timer *time.Timer // nil before start, and after the end of its context
}

// start calls ring in a new goroutine after d, and again whenever a time from set has come, until ctx ends. tasks counts the alarm
// until then, and each call of ring.
func (a *alarm) start(ctx context.Context, tasks *sync.WaitGroup, d time.Duration, ring func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	tasks.Add(1)
	a.timer = time.AfterFunc(d, func() {
		a.mu.Lock()
		if ctx.Err() != nil {
			a.mu.Unlock()
			return
		}
		tasks.Add(1) // the counter is above zero, because the function below has not run yet
		a.mu.Unlock()
		defer tasks.Done()
		ring()
	})
	context.AfterFunc(ctx, func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.timer.Stop()
		a.timer = nil
		tasks.Done()
	})
}

// set makes the alarm ring after d, in place of any earlier time. It does nothing unless the alarm is running.
func (a *alarm) set(d time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.timer != nil {
		a.timer.Reset(d)
	}
}
