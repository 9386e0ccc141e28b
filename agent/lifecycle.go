package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/internal/sleep"
)

// lifecycle runs the tasks of the agent, and says when the agent stops. It implements server.Tasks.
type lifecycle struct {
	log    hclog.Logger
	ctx    context.Context // the context of all tasks; ends when the agent stops
	cancel context.CancelFunc
	tasks  sync.WaitGroup
	leave  func(context.Context) error // calls Agent.leave once; later callers wait for the same result

	reloadMu sync.Mutex // one reload at a time; guards halted, waitingReload and Agent.trials
	halted   bool       // set when the agent stops; no new reload may start
	// waitingReload is the latest reload, if it has failed because no server accepts its TLS settings. reloadWaits signals a new one.
	waitingReload *reloadOrder
	reloadWaits   chan struct{}

	// stopRequested is canceled when the agent asks its owner to call Shutdown: see Agent.Done. The tasks go on until ctx is
	// canceled, too.
	stopRequested context.Context
	requestStop   context.CancelCauseFunc // cancels stopRequested, with an error or nil; later calls do nothing
}

// Go runs a part of the agent until the agent stops. If the part returns an error earlier, the whole agent stops.
func (l *lifecycle) Go(name string, run func(context.Context) error) {
	l.tasks.Go(func() {
		if err := run(l.ctx); err != nil && l.ctx.Err() == nil {
			if !errors.Is(err, ErrStartAgain) {
				l.log.Error("a part of the agent stopped", "part", name, "error", err)
			}
			l.requestStop(fmt.Errorf("%s: %w", name, err))
		}
	})
}

// Every calls fn immediately, and again after each pause of about interval, until the agent stops. A signal on trigger, which may be
// nil, ends the pause.
func (l *lifecycle) Every(interval time.Duration, trigger <-chan struct{}, fn func()) {
	l.tasks.Go(func() {
		for l.ctx.Err() == nil { // select may pick a pending tick although the agent has stopped
			fn()
			select {
			case <-l.ctx.Done():
			case <-trigger:
			case <-time.After(sleep.Aligned(interval)):
			}
		}
	})
}

// endReloads waits for a running reload, because it may start parts of the agent, and
// prevents new ones.
func (l *lifecycle) endReloads() {
	l.reloadMu.Lock()
	defer l.reloadMu.Unlock()
	l.halted = true
}

// runOnce returns a function that runs fn once, in the background, and returns its
// result to every caller. A caller stops waiting when its ctx ends, but fn continues.
func runOnce(fn func(context.Context) error) func(context.Context) error {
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
