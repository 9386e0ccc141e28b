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
	"sync"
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
	About: "Waits until it can acquire the lock at PREFIX in the KV store, runs CHILD, and releases the lock when CHILD exits. " +
		"With -n, several holders can hold the lock at the same time. CHILD has LICTOR_LOCK_HELD=true and CONSUL_LOCK_HELD=true " +
		"in its environment.\n" +
		"If the lock is lost while CHILD runs, CHILD and all processes that it started get SIGTERM, and SIGKILL 5 seconds later. " +
		"The same happens if lock gets SIGTERM, SIGHUP, SIGQUIT or an interrupt. A second signal kills them at once.\n" +
		"The exit status is 0 if CHILD ran, even if it failed, or SIGTERM or an interrupt stopped it; 2 if CHILD failed on its own " +
		"and -child-exit-code is given; and 1 if the lock could not be acquired or was lost. After SIGHUP, SIGQUIT, or any signal " +
		"while lock is waiting, it is 128 plus the signal's number.",
	Details: "The lock belongs to a session with a TTL of 15 seconds. If lock cannot renew it for that long, it stops CHILD, or stops " +
		"waiting. While an agent or a server refuses requests because of a limit (status 429 or 503), lock polls once a second and " +
		"CHILD keeps running. " +
		"If the session ends, the lock (or slot, with -n) stays held for another 15 seconds, so that its holder can stop CHILD. " +
		"Consul's command and library can share the slots, but they cancel that delay for everyone. If the agent is down, lock " +
		"takes 15 seconds to exit, and the servers release the lock.\n\n" +
		"CHILD runs in the same process group as lock, so it can use the terminal. After a signal to the whole group, such as " +
		"Ctrl-C, CHILD has 5 seconds to exit before it gets SIGTERM. Under nohup, lock ignores SIGHUP.\n\n" +
		"Some processes keep running without the lock: background jobs of a CHILD that exits on its own, daemons that have left " +
		"its session and, except on Linux, processes whose parent has exited. On Linux, lock finds those by LICTOR_CHILD_ID in " +
		"their environment. If lock gets SIGKILL, CHILD keeps running too, so run lock under a supervisor that stops the whole " +
		"group, such as systemd.",
	Example:        "lock service/db/leader 'run-leader --once'\nlock -n=3 -timeout=30s -shell=false batch/slots batch-job -v",
	Reaches:        cli.TheServers,
	HandlesSignals: true,
	Positional:     complete.PredictFiles("*"),
	Names:          cli.NameSources{"1": cli.KeyNames},
	Takes:          cli.AtLeast(2, "Key prefix and child command must be specified"),
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &lockOptions{ttl: lockTTL, releaseTimeout: lockTTL}
		fs.IntVar(&o.limit, "n", 1,
			"Maximum `number` of holders at the same time. All users of PREFIX must specify the same number.")
		fs.StringVar(&o.name, "name", "", "`name` of the session that holds the lock. The default includes CHILD's program and PREFIX.")
		cli.DurationVar(fs, &o.timeout, "timeout", 0, "Give up waiting for the lock after this `duration`. The default is to wait forever.")
		cli.DurationVar(fs, &o.timeout, "try", 0, "Old name of -timeout: a `duration`.")
		fs.IntVar(&o.retries, "monitor-retry", 3,
			"If the servers do not respond, retry this `number` of times, once a second, before giving up the lock or the wait for it.")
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
	ttl                        time.Duration // of the session
	releaseTimeout             time.Duration // how long the agent may take to release the lock
}

// locker is a semaphore, or a lock of the API module, which is Consul's client library.
type locker struct {
	acquire          func(stop <-chan struct{}) (lost <-chan struct{}, err error)
	release, destroy func() error
}

// lockContexts has the contexts for the requests of the command. The command cannot simply cancel all requests at a signal,
// because it must still release its lock and destroy its session.
type lockContexts struct {
	// sessionCtx is for the requests that create, renew and destroy the session. It outlives a signal.
	sessionCtx context.Context
	// lockCtx is for the requests that acquire and release the lock. A signal cancels it, until ignoreSignals is called.
	lockCtx context.Context

	cancelLock     context.CancelFunc      // cancels lockCtx
	ignoreSignals  func() (inTime bool)    // returns false if a signal has already cancelled lockCtx
	cancelAll      context.CancelCauseFunc // cancels both contexts
	releaseTimeout time.Duration
}

// newLockContexts returns the contexts for a command whose signalCtx ends at a signal. The caller must call cancelAll.
func newLockContexts(signalCtx context.Context, releaseTimeout time.Duration) *lockContexts {
	sessionCtx, cancelAll := context.WithCancelCause(context.WithoutCancel(signalCtx))
	lockCtx, cancelLock := context.WithCancel(sessionCtx)
	c := &lockContexts{sessionCtx: sessionCtx, lockCtx: lockCtx, cancelLock: cancelLock, cancelAll: cancelAll, releaseTimeout: releaseTimeout}
	c.ignoreSignals = context.AfterFunc(signalCtx, func() {
		cancelLock()
		c.startReleaseTimeout()
	})
	return c
}

// startReleaseTimeout cancels all requests after c.releaseTimeout, so that an agent that does not answer cannot keep the command
// from exiting. The session then expires on the servers. If it is called several times, the first call counts.
func (c *lockContexts) startReleaseTimeout() {
	time.AfterFunc(c.releaseTimeout, func() { c.cancelAll(fmt.Errorf("the agent did not respond within %s", c.releaseTimeout)) })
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

	requests := newLockContexts(ctx, o.releaseTimeout)
	defer requests.cancelAll(nil)
	lockClient := in.ConnectAPI(requests.lockCtx)
	if lockClient.Err != nil {
		return in.Fail("%s", lockClient.Err)
	}
	sessionClient := in.ConnectAPI(requests.sessionCtx)
	session, err := o.createSession(sessionClient.Client, in.Args)
	switch {
	case err != nil && ctx.Err() != nil:
		return reportInterruptedWait(ctx, in)
	case err != nil:
		return in.Fail("Lock acquisition failed: failed to create session: %s", err)
	}
	expired, destroySession := keepSession(sessionClient.Client, session, o.ttl)
	defer destroySession()
	defer requests.startReleaseTimeout() // runs before destroySession, and so limits how long that can take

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
	transport := &retryTransport{ctx: requests.lockCtx, next: lockClient.Config.HttpClient.Transport, retries: o.retries}
	lockClient.Config.HttpClient.Transport = transport
	if o.timeout > 0 {
		transport.deadline.Store(new(time.Now().Add(o.timeout)))
	}
	ignoreExpiry := context.AfterFunc(expired, requests.cancelLock)
	lost, err := lock.acquire(requests.lockCtx.Done())
	ignoreExpiry()
	transport.suspended.Store(true) // retries would delay the report of a lost lock
	transport.deadline.Store(nil)
	// From here on, a signal must not cancel the requests for the lock. ctx is checked too, because it ends a moment before
	// lockCtx is cancelled.
	ignoredInTime := requests.ignoreSignals()
	interrupted := !ignoredInTime || ctx.Err() != nil
	switch {
	case interrupted:
		return reportInterruptedWait(ctx, in)
	case expired.Err() != nil:
		return in.Fail("Lock acquisition failed: %s", context.Cause(expired))
	case err != nil:
		return in.Fail("Lock acquisition failed: %s", lockClient.Explain(err))
	case lost == nil: // -timeout is over
		return in.Fail("Lock acquisition failed: the lock did not become free within %s", o.timeout)
	}
	say("Starting handler")
	out.Flush()
	status := o.runChild(ctx, killCtx, in, lost, expired.Done())
	if expired.Err() != nil {
		say("Session lost: %s", context.Cause(expired))
	}
	transport.suspended.Store(false)
	requests.startReleaseTimeout()
	explain := func(err error) error { return cmp.Or(context.Cause(requests.sessionCtx), lockClient.Explain(err)) }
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
	// systemd signals the child too, which may exit before this process sees the signal. So childFailed may be the result of a stop.
	if ctx.Err() != nil && (status == 0 || status == childFailed) {
		return statusAfterStop(in, stopSignal(ctx))
	}
	return status
}

// statusAfterStop returns the exit status after the signal s has stopped the child. As in Consul, only SIGTERM and an interrupt
// count as a success, so that a systemd unit that was stopped is not a failed one.
func statusAfterStop(in *cli.Invocation, s syscall.Signal) int {
	if s == syscall.SIGTERM || s == syscall.SIGINT {
		return 0
	}
	return in.EndBy(s)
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
		Name: o.name, TTL: o.ttl.String(), LockDelay: 15 * time.Second, Behavior: api.SessionBehaviorRelease,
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

// keepSession renews a session until destroy is called, which also destroys the session. expired ends when the session may have
// expired on the servers, and its cause says why.
func keepSession(c *api.Client, id string, ttl time.Duration) (expired context.Context, destroy func()) {
	ctx, stop := context.WithCancel(context.Background())
	expired, expire := context.WithCancelCause(context.Background())
	var renewing sync.WaitGroup
	renewing.Go(func() {
		if err := renewSession(ctx, c, id, ttl); ctx.Err() == nil {
			expire(err)
		}
	})
	return expired, func() {
		stop()
		renewing.Wait()
		_, _ = c.Session().Destroy(id, nil) // if this fails, the session expires by its TTL
	}
}

// renewSession renews a session until ctx ends, the session is gone, or no renewal has succeeded for ttl. It always returns an error.
func renewSession(ctx context.Context, c *api.Client, id string, ttl time.Duration) error {
	renewedAt := time.Now()
	wait := ttl / 2
	for {
		ttlCtx, cancel := context.WithDeadline(ctx, renewedAt.Add(ttl))
		sleep.For(ttlCtx, wait) // if ttlCtx has ended, the request below fails at once
		sentAt := time.Now()
		session, _, err := c.Session().Renew(id, new(api.WriteOptions).WithContext(ttlCtx))
		outOfTime := ttlCtx.Err() != nil
		cancel()
		switch {
		case err != nil && outOfTime:
			return fmt.Errorf("the session could not be renewed for %s", ttl)
		case err != nil:
			wait = retryPause
		case session == nil:
			return errors.New("the session has ended")
		default:
			// An agent may hold a renewal for seconds while the servers refuse it. That time is part of the new TTL.
			renewedAt = sentAt
			wait = time.Until(renewedAt.Add(ttl / 2))
		}
	}
}

// newLocker returns a lock or, with -n above 1, a semaphore. It does not acquire it yet.
func (o *lockOptions) newLocker(c *api.Client, prefix, session string) (*locker, error) {
	if o.limit > 1 {
		if prefix == "" {
			return nil, errors.New("missing prefix")
		}
		s := &semaphore{kv: c.KV(), prefix: prefix, session: session, limit: o.limit, retries: o.retries, timeout: o.timeout}
		return &locker{s.acquire, s.release, s.destroy}, nil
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
	switch _, hasFailed := errors.AsType[*exec.ExitError](err); {
	case isLost.Load():
		return in.Fail("Lock lost, the child was stopped")
	case ctx.Err() != nil:
		reportStop(in, killCtx, err)
		return 0
	case hasFailed:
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

// reportStop prints how a child has ended after SIGTERM.
func reportStop(in *cli.Invocation, killCtx context.Context, err error) {
	fatalSignal := killedBy(err)
	switch {
	case err == nil, endedByStopSignal(err), errors.Is(err, exec.ErrWaitDelay): // ErrWaitDelay: the child has left its output open
		in.UI.Error("Shutdown triggered, the child was stopped")
	case fatalSignal == syscall.SIGKILL && killCtx.Err() != nil:
		in.UI.Error("The child was killed because of the second signal")
	case fatalSignal == syscall.SIGKILL:
		in.UI.Error(fmt.Sprintf("The child was killed because it was still running %s after SIGTERM", childGrace))
	default:
		in.UI.Error(fmt.Sprintf("Error running handler: %s", err))
	}
}

// childName returns only the program's name, because arguments may contain secrets.
func childName(args []string) string {
	if words := strings.Fields(args[0]); len(words) > 0 {
		return words[0]
	}
	return ""
}
