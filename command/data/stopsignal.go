package data

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
	"time"

	"lictor/command/cli"
)

// A command that runs a child program, such as lock or watch, must not leave the child running when a signal ends the
// command. This file turns signals into two contexts: one says when to stop the child, and the other when to kill it.

// duplicateSignalWindow is the window in which several signals count as one. The program timeout(1), for example, sends two:
// one to its child, and one to the process group.
const duplicateSignalWindow = time.Second

// withChild returns the action of a command that runs a child program. The first stop signal cancels ctx, and run must then
// stop the child. The second signal cancels killCtx, and run must then kill the child.
func withChild(run func(ctx, killCtx context.Context, in *cli.Invocation) int) cli.Action {
	return func(in *cli.Invocation) int {
		signals, release := stopSignals()
		ctx, killCtx, stop := untilSignals(in.Ctx, signals, release)
		defer stop()
		return run(ctx, killCtx, in)
	}
}

// stopSignals returns a channel with the signals that ask this process to stop, and a function that restores their default
// handling. SIGHUP is among them, because a process gets it when its terminal closes.
func stopSignals() (signals <-chan os.Signal, release func()) {
	c := make(chan os.Signal, 2)
	signal.Notify(c, os.Interrupt, syscall.SIGTERM, syscall.SIGQUIT)
	if !signal.Ignored(syscall.SIGHUP) { // nohup sets SIGHUP to be ignored
		signal.Notify(c, syscall.SIGHUP)
	}
	return c, func() { signal.Stop(c) }
}

// signalError is the cause of a context that a signal has ended.
type signalError struct{ syscall.Signal }

func (r signalError) Error() string { return "received signal " + r.String() }

// untilSignals returns two contexts: stopCtx ends at the first signal or with ctx, and killCtx ends at the second signal.
// Shortly after the second signal, release is called, so that a third signal ends this process. The caller must call stop.
func untilSignals(ctx context.Context, signals <-chan os.Signal, release func()) (stopCtx, killCtx context.Context, stop func()) {
	stopCtx, cancelStop := context.WithCancelCause(ctx)
	killCtx, cancelKill := context.WithCancel(context.WithoutCancel(ctx))
	stopped := make(chan struct{})
	go func() {
		defer release()
		var firstSignalAt time.Time       // when the first signal arrived
		var releaseTimer <-chan time.Time // nil until the second signal; fires duplicateSignalWindow after it
		for {
			select {
			case <-stopped:
				return
			case <-releaseTimer:
				return
			case s := <-signals:
				if firstSignalAt.IsZero() {
					firstSignalAt = time.Now()
					n, _ := s.(syscall.Signal)
					cancelStop(signalError{n})
				} else if releaseTimer == nil && time.Since(firstSignalAt) >= duplicateSignalWindow {
					cancelKill()
					releaseTimer = time.After(duplicateSignalWindow)
				}
			}
		}
	}()
	return stopCtx, killCtx, func() { close(stopped); cancelKill(); cancelStop(nil) }
}

// stopSignal returns the signal that has ended ctx. It returns SIGTERM if something else has ended it.
func stopSignal(ctx context.Context) syscall.Signal {
	if cause, ok := errors.AsType[signalError](context.Cause(ctx)); ok {
		return cause.Signal
	}
	return syscall.SIGTERM
}
