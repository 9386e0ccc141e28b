package data

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"lictor/agent/services/script"
	"lictor/command/cli"
	"lictor/internal/sleep"
)

const (
	// childGrace is the time between SIGTERM and SIGKILL.
	childGrace = 5 * time.Second
	// childOutputWait is how long to wait for remaining output after the child has ended.
	childOutputWait = time.Second
	// childPoll is how often a command looks whether the processes that it has asked to stop still run.
	childPoll = 50 * time.Millisecond
	// killRounds is how often a command searches for processes and kills them. A process may start another one between the search and
	// the signal. The number is limited, because a process of another user cannot be killed.
	killRounds = 5
	// ownSignalWait is how long a command waits for a stop signal of its own, after such a signal has ended its child.
	ownSignalWait = time.Second
)

// child is a program that a command runs for its user. It stays in the process group of the command, so that it can use the
// terminal, and gets the signals for that group.
type child struct {
	args    []string // the program and its arguments, or the words of a shell command
	shell   bool     // run args with the system's shell
	stdin   io.Reader
	env     []string        // added to the environment of this process
	killCtx context.Context // when killCtx ends, the program gets SIGKILL without further grace; may be nil
}

// run runs the program and waits until it exits. The program writes to env's output. If ctx ends first, the program's
// family gets SIGTERM. Processes that still run get SIGKILL after childGrace, or as soon as c.killCtx ends. If the
// program starts and then fails, the error is an *exec.ExitError.
func (c child) run(ctx context.Context, env *cli.Environment) error {
	args := c.args
	if c.shell {
		args = script.Shell(strings.Join(args, " "))
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stdout, cmd.Stderr = cli.Unchecked(env.Stdout), env.Stderr
	cmd.Env = append(os.Environ(), c.env...)
	cmd.WaitDelay = childOutputWait
	family := newFamily(cmd)
	if file, ok := c.stdin.(*os.File); ok {
		// Pass the file itself, so that a background process of the child can go on reading after this command has ended.
		cmd.Stdin = file
	} else if c.stdin != nil {
		in, err := script.InputPipe(c.stdin)
		if err != nil {
			return err
		}
		defer in.Close()
		cmd.Stdin = in
	}
	groupWasSignaled := startWitness()
	defer groupWasSignaled()
	if err := cmd.Start(); err != nil {
		return err
	}
	exited, stopped := make(chan struct{}), make(chan struct{})
	cancelStop := context.AfterFunc(ctx, func() {
		defer close(stopped)
		if _, bySignal := errors.AsType[signalError](context.Cause(ctx)); bySignal {
			time.Sleep(childPoll) // timeout(1) and systemd signal this process first, and then the others
			if groupWasSignaled() {
				c.awaitCleanup(exited)
			}
		}
		c.stop(family)
	})
	err := cmd.Wait()
	close(exited)
	if endedByStopSignal(err) { // a signal for the whole group, such as Ctrl-C, may end the child before it ends ctx
		sleep.For(ctx, ownSignalWait)
	}
	if ctx.Err() != nil || !cancelStop() {
		<-stopped
	}
	return err
}

// gracePeriod returns a context that ends after childGrace, or with c.killCtx.
func (c child) gracePeriod() (context.Context, context.CancelFunc) {
	return context.WithTimeout(cmp.Or(c.killCtx, context.Background()), childGrace)
}

// awaitCleanup gives the program a grace period to exit after a signal for the whole group. A further signal would end its cleanup.
func (c child) awaitCleanup(exited <-chan struct{}) {
	grace, cancel := c.gracePeriod()
	defer cancel()
	select {
	case <-exited:
	case <-grace.Done():
	}
}

// stop asks the processes of f to exit, and kills those that still run when the grace period ends.
func (c child) stop(f *family) {
	grace, cancel := c.gracePeriod()
	defer cancel()
	context.AfterFunc(grace, func() { _ = f.cmd.Process.Kill() }) // also if a search takes long on a busy machine
	f.findDescendants()
	f.signal(syscall.SIGTERM)
	for grace.Err() == nil && f.isRunning() {
		sleep.For(grace, childPoll)
	}
	for range killRounds {
		if f.signal(syscall.SIGKILL); !f.isRunning() {
			return
		}
	}
}

// killedBy returns the signal that has ended a program, or 0 if none has. err is the result of run.
func killedBy(err error) syscall.Signal {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
			return status.Signal()
		}
	}
	return 0
}

// endedByStopSignal reports whether a program has ended by one of the signals of stopSignals.
func endedByStopSignal(err error) bool {
	s := killedBy(err)
	return s == syscall.SIGINT || s == syscall.SIGTERM || s == syscall.SIGQUIT || s == syscall.SIGHUP
}
