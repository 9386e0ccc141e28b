package agent

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// lifecycle runs the tasks of the agent, and says when the agent stops. It implements server.Tasks.
type lifecycle struct {
	log    hclog.Logger
	run    context.Context // ends with the agent
	cancel context.CancelFunc
	tasks  sync.WaitGroup
	leave  func(context.Context) error

	reload sync.Mutex // one reload at a time; guards halted
	halted bool       // no new reload may start

	ended context.Context         // ends when the agent wants to stop
	stop  context.CancelCauseFunc // ends it, with an error or nil; the first call counts
}

// Go runs a part of the agent until the agent stops. If the part fails before, the whole
// agent stops.
func (l *lifecycle) Go(name string, run func(context.Context) error) {
	l.tasks.Go(func() {
		if err := run(l.run); err != nil && l.run.Err() == nil {
			l.log.Error("a part of the agent stopped", "part", name, "error", err)
			l.stop(fmt.Errorf("%s: %w", name, err))
		}
	})
}

// Every calls fn at once, then at an interval, and whenever now has a value, until the agent stops. now may be nil.
func (l *lifecycle) Every(interval time.Duration, now <-chan struct{}, fn func()) {
	l.tasks.Go(func() {
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for l.run.Err() == nil { // a tick may be waiting, too
			fn()
			select {
			case <-l.run.Done():
			case <-now:
			case <-tick.C:
			}
		}
	})
}

// signal gives c a value, unless it has one already.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// endReloads waits for a running reload, because it may start parts of the agent, and
// prevents new ones.
func (l *lifecycle) endReloads() {
	l.reload.Lock()
	defer l.reload.Unlock()
	l.halted = true
}

// onceError returns a function that runs fn once, in the background, and returns its
// result to every caller. A caller stops waiting when its ctx ends, but fn continues.
func onceError(fn func(context.Context) error) func(context.Context) error {
	var once sync.Once
	var err error
	done := make(chan struct{})
	return func(ctx context.Context) error {
		once.Do(func() {
			go func() {
				defer close(done)
				err = fn(context.WithoutCancel(ctx))
			}()
		})
		select {
		case <-done:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
