package command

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
)

// lockTTL is the session's time to live: servers release the lock if it is not renewed for
// so long.
const lockTTL = 15 * time.Second

// childFailed is the exit status with -child-exit-code if the child has failed.
const childFailed = 2

var lockCommand = &command{
	name:       "lock",
	dashedArgs: true,
	args:       "PREFIX CHILD...",
	synopsis:   "Run a program while holding a lock",
	about: "Waits until it can take the lock at PREFIX in the KV store, runs CHILD, and releases the lock when CHILD has ended. With -n, several holders can have the lock at the same time. " +
		"CHILD has LICTOR_LOCK_HELD=true and CONSUL_LOCK_HELD=true in its environment.\n" +
		"If the lock is lost while CHILD runs, CHILD and all processes that it started get SIGTERM, and SIGKILL 5 seconds later. " +
		"The same happens if lock gets SIGTERM, SIGHUP, SIGQUIT or an interrupt. A second signal kills them at once.\n" +
		"The exit status is 0 if CHILD ran, even if it failed or a signal has stopped lock; 2 if CHILD failed by itself and -child-exit-code is given; " +
		"and 1 if the lock could not be taken or was lost. If a signal ends the wait for the lock, lock ends by that signal.",
	example:    "lock service/db/leader 'run-leader --once'\nlock -n=3 -timeout=30s -shell=false batch/slots batch-job -v",
	reaches:    theServers,
	ownSignals: true,
	positional: complete.PredictFiles("*"),
	names:      nameSources{"1": keyNames},
	takes:      atLeast(2, "Key prefix and child command must be specified"),
	define: func(fs *flag.FlagSet) action {
		o := &lockOptions{patience: lockTTL}
		fs.IntVar(&o.limit, "n", 1, "Let up to this `number` of holders have the lock at the same time. All users of PREFIX must give the same number.")
		fs.StringVar(&o.name, "name", "", "`name` of the session that holds the lock. The default names CHILD's program and PREFIX.")
		fs.DurationVar(&o.timeout, "timeout", 0, "Give up waiting for the lock after this `duration`. The default is to wait forever.")
		fs.DurationVar(&o.timeout, "try", 0, "Old name of -timeout: a `duration`.")
		fs.IntVar(&o.retries, "monitor-retry", 3, "If the servers do not answer, ask this `number` of times more, once a second, before the lock counts as lost.")
		fs.BoolVar(&o.exitCode, "child-exit-code", false, "Exit with status 2 if CHILD fails.")
		fs.BoolVar(&o.passStdin, "pass-stdin", false, "Pass standard input to CHILD.")
		fs.BoolVar(&o.shell, "shell", true, "Run CHILD as a shell command, which is the default. With -shell=false, CHILD is a program and its arguments.")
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
	patience                   time.Duration // how long the agent may take to release the lock
}

// locker is a lock or a semaphore of the API module.
type locker struct {
	acquire          func(stop <-chan struct{}) (lost <-chan struct{}, err error)
	release, destroy func() error
}

// run holds the lock while the child runs. If ctx ends, it stops the child, or the wait for the lock. If kill ends,
// it kills the child.
func (o *lockOptions) run(ctx, kill context.Context, in *invocation) int {
	switch {
	case o.limit <= 0:
		return in.misuse("Lock holder limit must be positive")
	case o.timeout < 0 || o.retries < 0:
		return in.misuse("Neither -timeout nor -monitor-retry may be negative")
	}
	prefix := kvKey(in.args[0])
	out := in.queueOutput()
	defer out.close()
	say := func(format string, args ...any) {
		if o.verbose {
			in.ui.Output(fmt.Sprintf(format, args...))
		}
	}

	// A signal ends the wait for the lock. Once we have the lock, a signal must not cancel
	// requests any more, because we have to release the lock. Nor must it cancel requests for the
	// session. But an agent that does not answer must not keep us for ever: some time after the
	// signal or the child's end, all requests end. The servers then drop the session by themselves.
	lastCtx, giveUp := context.WithCancelCause(context.WithoutCancel(ctx))
	defer giveUp(nil)
	giveUpSoon := func() {
		time.AfterFunc(o.patience, func() { giveUp(fmt.Errorf("the agent did not answer within %s", o.patience)) })
	}
	lockCtx, cancel := context.WithCancel(lastCtx)
	defer cancel()
	ignoreSignal := context.AfterFunc(ctx, func() { cancel(); giveUpSoon() })
	c := in.connectAPI(lockCtx)
	if c.err != nil {
		return in.fail("%s", c.err)
	}
	sessions := in.connectAPI(lastCtx)
	session, err := o.session(sessions.Client, in.args)
	switch {
	case err != nil && ctx.Err() != nil:
		return stoppedWaiting(ctx, in)
	case err != nil:
		return in.fail("Lock acquisition failed: failed to create session: %s", err)
	}
	expired, destroy := keepSession(sessions.Client, session)
	defer destroy()
	defer giveUpSoon()

	h, err := o.prepare(c.Client, prefix, session)
	if err != nil {
		return in.fail("Lock setup failed: %s", err)
	}
	if o.limit == 1 {
		say("Setting up lock at path: %s", path.Join(prefix, api.DefaultSemaphoreKey))
	} else {
		say("Setting up semaphore (limit %d) at prefix: %s", o.limit, prefix)
	}
	say("Attempting lock acquisition")
	lost, err := h.acquire(ctx.Done())
	switch {
	case !ignoreSignal(), ctx.Err() != nil: // ctx ends a moment before its AfterFunc starts
		return stoppedWaiting(ctx, in)
	case err != nil:
		return in.fail("Lock acquisition failed: %s", c.explain(err))
	case lost == nil:
		return in.fail("Lock acquisition failed: it was not free within %s", o.timeout)
	}
	say("Starting handler")
	out.flush()
	status := o.handle(ctx, kill, in, lost, expired)
	giveUpSoon()
	explain := func(err error) error { return cmp.Or(context.Cause(lastCtx), c.explain(err)) }
	say("Child terminated, releasing lock")
	if err := h.release(); err != nil {
		in.ui.Error(fmt.Sprintf("Lock release failed: %s", explain(err)))
		return 1
	}
	switch err := h.destroy(); {
	case errors.Is(err, api.ErrLockInUse), errors.Is(err, api.ErrSemaphoreInUse):
		say("Cleanup aborted, lock in use")
	case err != nil:
		in.ui.Error(fmt.Sprintf("Lock cleanup failed: %s", explain(err)))
		return 1
	default:
		say("Cleanup succeeded")
	}
	if status == childFailed && ctx.Err() != nil {
		return 0 // systemd signals the child, too, which may end before we notice our own signal
	}
	return status
}

// stoppedWaiting returns the exit status after a signal has ended the wait for the lock. The signal ends the process:
// that is no failure for systemd, and no success for a script, whose child has not run.
func stoppedWaiting(ctx context.Context, in *invocation) int {
	in.ui.Error("Shutdown triggered during lock acquisition")
	return in.endBy(stopSignal(ctx))
}

// session creates the session that will hold the lock, and returns its id.
func (o *lockOptions) session(c *api.Client, args []string) (string, error) {
	s := &api.SessionEntry{
		Name: o.name, TTL: lockTTL.String(), LockDelay: 15 * time.Second, Behavior: api.SessionBehaviorRelease,
	}
	if s.Name == "" {
		s.Name = fmt.Sprintf("%s lock for '%s' at '%s'", product, childName(args[1:]), args[0])
	}
	if o.limit > 1 {
		s.Behavior = api.SessionBehaviorDelete
	}
	id, _, err := c.Session().Create(s, nil)
	return id, err
}

// keepSession renews a session until destroy is called, which also ends the session. It closes expired when the servers
// may have dropped the session.
func keepSession(c *api.Client, id string) (expired <-chan struct{}, destroy func()) {
	ctx, stop := context.WithCancel(context.Background())
	dropped, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		if renewSession(ctx, c, id); ctx.Err() == nil {
			close(dropped)
		}
	}()
	return dropped, func() {
		stop()
		<-ended
		_, _ = c.Session().Destroy(id, nil) // without an answer, it expires
	}
}

// renewSession renews a session until ctx ends, the session is gone, or no renewal was answered for lockTTL.
func renewSession(ctx context.Context, c *api.Client, id string) {
	renewed, wait := time.Now(), lockTTL/2
	for {
		last, cancel := context.WithDeadline(ctx, renewed.Add(lockTTL))
		_ = pause(last, wait) // then the request fails at once
		begun := time.Now()
		session, _, err := c.Session().Renew(id, new(api.WriteOptions).WithContext(last))
		over := last.Err() != nil
		cancel()
		switch {
		case err == nil && session == nil, err != nil && over:
			return
		case err != nil:
			wait = time.Second
		default:
			renewed, wait = begun, lockTTL/2
		}
	}
}

func (o *lockOptions) prepare(c *api.Client, prefix, session string) (*locker, error) {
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

// handle runs the child until it ends, or until the lock is lost or its session has expired. It returns the exit status.
func (o *lockOptions) handle(ctx, kill context.Context, in *invocation, lost, expired <-chan struct{}) int {
	run, end := context.WithCancel(ctx)
	defer end()
	var isLost atomic.Bool
	go func() {
		select {
		case <-lost:
		case <-expired: // an agent that does not answer at all never says that the lock is lost
		case <-run.Done():
			return
		}
		isLost.Store(true)
		end()
	}()
	c := child{args: in.args[1:], shell: o.shell, env: []string{"LICTOR_LOCK_HELD=true", "CONSUL_LOCK_HELD=true"}, kill: kill}
	if o.passStdin {
		c.stdin = in.env.stdin
	}
	err := c.run(run, in.env)
	var exit *exec.ExitError
	switch {
	case isLost.Load():
		return in.fail("Lock lost, the child was stopped")
	case ctx.Err() != nil:
		reportStop(in, kill, err)
		return 0 // as in Consul; a unit that was stopped has not failed
	case errors.As(err, &exit):
		in.ui.Error(fmt.Sprintf("Error running handler: %s", err))
		if o.exitCode {
			return childFailed
		}
		return 0
	case err != nil:
		return in.fail("Error running handler: %s", err)
	}
	return 0
}

// reportStop prints how a child has ended after SIGTERM, unless that was as expected.
func reportStop(in *invocation, kill context.Context, err error) {
	var exit *exec.ExitError
	var by syscall.Signal
	if errors.As(err, &exit) {
		by = killedBy(exit)
	}
	switch {
	case err == nil, by == syscall.SIGTERM, errors.Is(err, exec.ErrWaitDelay): // it may have left its output open
	case by == syscall.SIGKILL && kill.Err() != nil:
		in.ui.Error("The child was killed, because of the second signal")
	case by == syscall.SIGKILL:
		in.ui.Error(fmt.Sprintf("The child was killed, because it had not ended %s after SIGTERM", childGrace))
	default:
		in.ui.Error(fmt.Sprintf("Error running handler: %s", err))
	}
}

// childName returns only the program's name, because arguments may contain secrets.
func childName(args []string) string {
	if words := strings.Fields(strings.Join(args[:1], "")); len(words) > 0 {
		return words[0]
	}
	return ""
}
