package command

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// A command that runs a program for its user must not leave it behind when a signal ends the command. The functions
// in this file tell it when to stop the program, and when to kill it.

// sameStop is the time in which several signals count as one. The program timeout, for example, sends two: one to its
// child, and one to the process group.
const sameStop = time.Second

// withChild returns the action of a command that runs a program for its user. The first signal that asks the command
// to stop ends ctx: run then stops the program. The second one ends kill, and run kills it.
func withChild(run func(ctx, kill context.Context, in *invocation) int) action {
	return func(in *invocation) int {
		signals, release := stopSignals()
		ctx, kill, stop := untilSignals(in.ctx, signals, release)
		defer stop()
		return run(ctx, kill, in)
	}
}

// stopSignals returns a channel with the signals that ask this process to stop, and a function that restores their
// default handling. If a terminal is lost, its programs get SIGHUP.
func stopSignals() (signals <-chan os.Signal, release func()) {
	c := make(chan os.Signal, 2)
	signal.Notify(c, os.Interrupt, syscall.SIGTERM, syscall.SIGQUIT)
	if !signal.Ignored(syscall.SIGHUP) { // as it is below nohup
		signal.Notify(c, syscall.SIGHUP)
	}
	return c, func() { signal.Stop(c) }
}

// received is the cause of a context that a signal has ended.
type received struct{ syscall.Signal }

func (r received) Error() string { return "received the signal " + r.String() }

// untilSignals returns a context that ends at the first signal or with ctx, and one that ends at the second signal.
// After that it calls release, so that a third signal ends this process. The caller must call stop.
func untilSignals(ctx context.Context, signals <-chan os.Signal, release func()) (first, second context.Context, stop func()) {
	first, end := context.WithCancelCause(ctx)
	second, kill := context.WithCancel(context.WithoutCancel(ctx))
	over := make(chan struct{})
	go func() {
		defer release()
		var began time.Time
		var killed <-chan time.Time
		for {
			select {
			case <-over:
				return
			case <-killed:
				return
			case s := <-signals:
				if began.IsZero() {
					began = time.Now()
					n, _ := s.(syscall.Signal)
					end(received{n})
				} else if killed == nil && time.Since(began) >= sameStop {
					kill()
					killed = time.After(sameStop)
				}
			}
		}
	}()
	return first, second, func() { close(over); kill(); end(nil) }
}

// stopSignal returns the signal that has ended ctx. It returns SIGTERM if something else has ended it.
func stopSignal(ctx context.Context) syscall.Signal {
	r := received{syscall.SIGTERM}
	errors.As(context.Cause(ctx), &r)
	return r.Signal
}

// endBy makes the process end by a signal after the command has returned, and returns the exit status that shells
// show for that. Supervisors then know that the command has ended as they wanted. SIGQUIT only gives the exit status,
// because a Go program that ends by it prints its stack.
func (in *invocation) endBy(s syscall.Signal) int {
	if s != syscall.SIGQUIT {
		in.env.endedBy = s
	}
	return 128 + int(s)
}
