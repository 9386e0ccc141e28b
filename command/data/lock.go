package data

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os/exec"
	"path"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/command/cli"
	"lictor/internal/sleep"
)

// This file has the command "lock". It creates a session and keeps renewing it, acquires a lock or a semaphore with that
// session, and runs a child program. If the lock is lost or the session may have expired, it stops the child.

// lockTTL is the session's time to live. The servers release the lock if the session is not renewed within this time.
const lockTTL = 15 * time.Second

// childFailed is the exit status with -child-exit-code if the child has failed.
const childFailed = 2

var lockCommand = &cli.Command{
	Name:       "lock",
	DashedArgs: true,
	Args:       "PREFIX CHILD...",
	Summary:    "Run a program while holding a lock",
	About: "Waits until it can take the lock at PREFIX in the KV store, runs CHILD, and releases the lock when CHILD has ended. " +
		"With -n, several holders can have the lock at the same time. " +
		"CHILD has LICTOR_LOCK_HELD=true and CONSUL_LOCK_HELD=true in its environment.\n" +
		"If the lock is lost while CHILD runs, CHILD and all processes that it started get SIGTERM, and SIGKILL 5 seconds later. " +
		"The same happens if lock gets SIGTERM, SIGHUP, SIGQUIT or an interrupt. A second signal kills them at once.\n" +
		"The exit status is 0 if CHILD ran, even if it failed or a signal has stopped lock; " +
		"2 if CHILD failed by itself and -child-exit-code is given; " +
		"and 1 if the lock could not be taken or was lost. If a signal ends the wait for the lock, lock ends by that signal.",
	Example:        "lock service/db/leader 'run-leader --once'\nlock -n=3 -timeout=30s -shell=false batch/slots batch-job -v",
	Reaches:        cli.TheServers,
	HandlesSignals: true,
	Positional:     complete.PredictFiles("*"),
	Names:          cli.NameSources{"1": cli.KeyNames},
	Takes:          cli.AtLeast(2, "Key prefix and child command must be specified"),
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &lockOptions{releaseTimeout: lockTTL}
		fs.IntVar(&o.limit, "n", 1,
			"Let up to this `number` of holders have the lock at the same time. All users of PREFIX must give the same number.")
		fs.StringVar(&o.name, "name", "", "`name` of the session that holds the lock. The default names CHILD's program and PREFIX.")
		cli.DurationVar(fs, &o.timeout, "timeout", 0, "Give up waiting for the lock after this `duration`. The default is to wait forever.")
		cli.DurationVar(fs, &o.timeout, "try", 0, "Old name of -timeout: a `duration`.")
		fs.IntVar(&o.retries, "monitor-retry", 3,
			"If the servers do not answer, ask this `number` of times more, once a second, before the lock counts as lost "+
				"or the wait for it fails.")
		fs.BoolVar(&o.exitCode, "child-exit-code", false, "Exit with status 2 if CHILD fails.")
		fs.BoolVar(&o.passStdin, "pass-stdin", false, "Pass standard input to CHILD.")
		fs.BoolVar(&o.shell, "shell", true,
			"Run CHILD as a shell command, which is the default. With -shell=false, CHILD is a program and its arguments.")
		fs.BoolVar(&o.verbose, "verbose", false, "Print each step.")
		return withChild(o.run)
	},
}

type lockOptions struct {
	limit, retries             int
	name                       string
	timeout                    time.Duration
	exitCode, passStdin, shell bool
	verbose                    bool
	releaseTimeout             time.Duration // how long the agent may take to release the lock
}

// locker is a lock or a semaphore of the API module.
type locker struct {
	acquire          func(stop <-chan struct{}) (lost <-chan struct{}, err error)
	release, destroy func() error
}

// run holds the lock while the child runs. When ctx ends, run stops the child, or stops waiting for the lock. When killCtx
// ends, run kills the child.
func (o *lockOptions) run(ctx, killCtx context.Context, in *cli.Invocation) int {
	switch {
	case o.limit <= 0:
		return in.Misuse("Lock holder limit must be positive")
	case o.timeout < 0 || o.retries < 0:
		return in.Misuse("Neither -timeout nor -monitor-retry may be negative")
	}
	prefix := kvKey(in.Args[0])
	out := in.QueueOutput()
	defer out.Close()
	say := func(format string, args ...any) {
		if o.verbose {
			in.UI.Output(fmt.Sprintf(format, args...))
		}
	}

	// The command has two clients of the API, each with its own context. Requests for the lock use lockCtx. A signal (the end
	// of ctx) cancels lockCtx while the command waits for the lock, but not once it holds the lock, which has to be released.
	// Requests for the session use sessionCtx, the parent of lockCtx. A signal does not cancel it, because the session has to
	// be destroyed.
	//
	// An agent that does not answer must not block the command for ever. So sessionCtx, and with it every request, is
	// cancelled o.releaseTimeout after the signal or the child's exit. The session then expires on the servers.
	sessionCtx, giveUp := context.WithCancelCause(context.WithoutCancel(ctx))
	defer giveUp(nil)
	giveUpSoon := func() {
		time.AfterFunc(o.releaseTimeout, func() { giveUp(fmt.Errorf("the agent did not answer within %s", o.releaseTimeout)) })
	}
	lockCtx, cancel := context.WithCancel(sessionCtx)
	defer cancel()
	stopWatchingSignal := context.AfterFunc(ctx, func() { cancel(); giveUpSoon() })
	lockClient := in.ConnectAPI(lockCtx)
	if lockClient.Err != nil {
		return in.Fail("%s", lockClient.Err)
	}
	sessionClient := in.ConnectAPI(sessionCtx)
	session, err := o.createSession(sessionClient.Client, in.Args)
	switch {
	case err != nil && ctx.Err() != nil:
		return reportInterruptedWait(ctx, in)
	case err != nil:
		return in.Fail("Lock acquisition failed: failed to create session: %s", err)
	}
	expired, destroySession := keepSession(sessionClient.Client, session)
	defer destroySession()
	defer giveUpSoon() // runs before destroySession, and so limits how long that can take

	lock, err := o.newLocker(lockClient.Client, prefix, session)
	if err != nil {
		return in.Fail("Lock setup failed: %s", err)
	}
	if o.limit == 1 {
		say("Setting up lock at path: %s", path.Join(prefix, api.DefaultSemaphoreKey))
	} else {
		say("Setting up semaphore (limit %d) at prefix: %s", o.limit, prefix)
	}
	say("Attempting lock acquisition")
	transport := &retryTransport{ctx: lockCtx, next: lockClient.Config.HttpClient.Transport, retries: o.retries}
	lockClient.Config.HttpClient.Transport = transport
	if o.timeout > 0 {
		transport.deadline.Store(new(time.Now().Add(o.timeout)))
	}
	lost, err := lock.acquire(ctx.Done())
	transport.suspended.Store(true) // retries would delay the report of a lost lock
	transport.deadline.Store(nil)
	switch {
	// stopWatchingSignal returns false if a signal has already cancelled lockCtx. ctx is checked too, because it ends a moment
	// before its AfterFunc starts.
	case !stopWatchingSignal(), ctx.Err() != nil:
		return reportInterruptedWait(ctx, in)
	case err != nil:
		return in.Fail("Lock acquisition failed: %s", lockClient.Explain(err))
	case lost == nil:
		return in.Fail("Lock acquisition failed: it was not free within %s", o.timeout)
	}
	say("Starting handler")
	out.Flush()
	status := o.runChild(ctx, killCtx, in, lost, expired)
	transport.suspended.Store(false)
	giveUpSoon()
	explain := func(err error) error { return cmp.Or(context.Cause(sessionCtx), lockClient.Explain(err)) }
	say("Child terminated, releasing lock")
	if err := lock.release(); err != nil {
		in.UI.Error(fmt.Sprintf("Lock release failed: %s", explain(err)))
		return 1
	}
	switch err := lock.destroy(); {
	case errors.Is(err, api.ErrLockInUse), errors.Is(err, api.ErrSemaphoreInUse):
		say("Cleanup aborted, lock in use")
	case err != nil:
		in.UI.Error(fmt.Sprintf("Lock cleanup failed: %s", explain(err)))
		return 1
	default:
		say("Cleanup succeeded")
	}
	if status == childFailed && ctx.Err() != nil {
		// The child was stopped, and has not failed by itself. systemd signals the child too, and the child may exit before
		// this process sees the signal.
		return 0
	}
	return status
}

// reportInterruptedWait returns the exit status after a signal has interrupted the wait for the lock. The process ends by that
// signal. systemd does not count that as a failure, and a script, whose child has not run, does not count it as a success.
func reportInterruptedWait(ctx context.Context, in *cli.Invocation) int {
	in.UI.Error("Shutdown triggered during lock acquisition")
	return in.EndBy(stopSignal(ctx))
}

// createSession creates the session that will hold the lock, and returns its id.
func (o *lockOptions) createSession(c *api.Client, args []string) (string, error) {
	s := &api.SessionEntry{
		Name: o.name, TTL: lockTTL.String(), LockDelay: 15 * time.Second, Behavior: api.SessionBehaviorRelease,
	}
	if s.Name == "" {
		s.Name = fmt.Sprintf("%s lock for '%s' at '%s'", cli.Product, childName(args[1:]), args[0])
	}
	if o.limit > 1 {
		s.Behavior = api.SessionBehaviorDelete
	}
	id, _, err := c.Session().Create(s, nil)
	return id, err
}

// keepSession renews a session until destroy is called, which also destroys the session. It closes expired when the session
// may have expired on the servers.
func keepSession(c *api.Client, id string) (expired <-chan struct{}, destroy func()) {
	ctx, stop := context.WithCancel(context.Background())
	mayHaveExpired, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		renewSession(ctx, c, id)
		if ctx.Err() == nil {
			close(mayHaveExpired)
		}
	}()
	return mayHaveExpired, func() {
		stop()
		<-ended
		_, _ = c.Session().Destroy(id, nil) // if this fails, the session expires by its TTL
	}
}

// renewSession renews a session until ctx ends, the session is gone, or no renewal was answered for lockTTL.
func renewSession(ctx context.Context, c *api.Client, id string) {
	renewedAt, wait := time.Now(), lockTTL/2
	for {
		untilExpiry, cancel := context.WithDeadline(ctx, renewedAt.Add(lockTTL))
		sleep.For(untilExpiry, wait) // if untilExpiry has ended, the request below fails at once
		sentAt := time.Now()
		session, _, err := c.Session().Renew(id, new(api.WriteOptions).WithContext(untilExpiry))
		isGone := err == nil && session == nil
		outOfTime := err != nil && untilExpiry.Err() != nil
		cancel()
		switch {
		case isGone, outOfTime:
			return
		case err != nil:
			wait = time.Second
		default:
			renewedAt, wait = sentAt, lockTTL/2
		}
	}
}

// newLocker returns a lock or, with -n above 1, a semaphore. It does not acquire it yet.
func (o *lockOptions) newLocker(c *api.Client, prefix, session string) (*locker, error) {
	if o.limit > 1 {
		s, err := c.SemaphoreOpts(&api.SemaphoreOptions{
			Prefix: prefix, Limit: o.limit, Session: session, MonitorRetries: o.retries, MonitorRetryTime: time.Second,
			SemaphoreTryOnce: o.timeout > 0, SemaphoreWaitTime: o.timeout,
		})
		if err != nil {
			return nil, err
		}
		return &locker{s.Acquire, s.Release, s.Destroy}, nil
	}
	l, err := c.LockOpts(&api.LockOptions{
		Key: path.Join(prefix, api.DefaultSemaphoreKey), Session: session, MonitorRetries: o.retries, MonitorRetryTime: time.Second,
		LockTryOnce: o.timeout > 0, LockWaitTime: o.timeout,
	})
	if err != nil {
		return nil, err
	}
	return &locker{l.Lock, l.Unlock, l.Destroy}, nil
}

// runChild runs the child until it ends, or until the lock is lost or its session has expired. It returns the exit status.
func (o *lockOptions) runChild(ctx, killCtx context.Context, in *cli.Invocation, lost, expired <-chan struct{}) int {
	childCtx, stopChild := context.WithCancel(ctx)
	defer stopChild()
	var isLost atomic.Bool
	go func() {
		select {
		case <-lost:
		case <-expired: // an agent that does not answer cannot report that the lock is lost
		case <-childCtx.Done():
			return
		}
		isLost.Store(true)
		stopChild()
	}()
	c := child{args: in.Args[1:], shell: o.shell, env: []string{"LICTOR_LOCK_HELD=true", "CONSUL_LOCK_HELD=true"}, killCtx: killCtx}
	if o.passStdin {
		c.stdin = in.Env.Stdin
	}
	err := c.run(childCtx, in.Env)
	var exit *exec.ExitError
	switch {
	case isLost.Load():
		return in.Fail("Lock lost, the child was stopped")
	case ctx.Err() != nil:
		reportStop(in, killCtx, err)
		return 0 // as in Consul: a systemd unit that a signal has stopped must not count as failed
	case errors.As(err, &exit):
		in.UI.Error(fmt.Sprintf("Error running handler: %s", err))
		if o.exitCode {
			return childFailed
		}
		return 0
	case err != nil:
		return in.Fail("Error running handler: %s", err)
	}
	return 0
}

// reportStop prints how a child has ended after SIGTERM, unless that was as expected.
func reportStop(in *cli.Invocation, killCtx context.Context, err error) {
	var exit *exec.ExitError
	var fatalSignal syscall.Signal
	if errors.As(err, &exit) {
		fatalSignal = killedBy(exit)
	}
	switch {
	case err == nil, fatalSignal == syscall.SIGTERM, errors.Is(err, exec.ErrWaitDelay): // ErrWaitDelay: the child has left its output open
	case fatalSignal == syscall.SIGKILL && killCtx.Err() != nil:
		in.UI.Error("The child was killed, because of the second signal")
	case fatalSignal == syscall.SIGKILL:
		in.UI.Error(fmt.Sprintf("The child was killed, because it had not ended %s after SIGTERM", childGrace))
	default:
		in.UI.Error(fmt.Sprintf("Error running handler: %s", err))
	}
}

// childName returns only the program's name, because arguments may contain secrets.
func childName(args []string) string {
	if words := strings.Fields(strings.Join(args[:1], "")); len(words) > 0 {
		return words[0]
	}
	return ""
}
