package data

import (
	"context"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/term"

	"lictor/agent/services/script"
	"lictor/command/cli"
)

const (
	// childGrace is the time between SIGTERM and SIGKILL.
	childGrace = 5 * time.Second
	// childOutputWait is how long to wait for remaining output after the child has ended.
	childOutputWait = time.Second
)

// child is a program that a command runs for its user.
type child struct {
	args    []string // the program and its arguments, or the words of a shell command
	shell   bool     // run args with the system's shell
	stdin   io.Reader
	env     []string        // added to the environment of this process
	killCtx context.Context // when killCtx ends, the program gets SIGKILL without further grace; may be nil
}

// run runs the program and waits until it exits. The program writes to env's output. If ctx ends first, the program's
// process group gets SIGTERM. Processes that still run get SIGKILL after childGrace, or as soon as c.killCtx ends. If the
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
	useOwnProcessGroup(cmd)
	if file, ok := c.stdin.(*os.File); ok && !term.IsTerminal(int(file.Fd())) {
		// Pass the file itself, so that a background process of the child can go on reading after this command has ended.
		cmd.Stdin = file
	} else if c.stdin != nil {
		// Copy any other input through a pipe. That includes a terminal: the child's process group is in the background, and so
		// is not allowed to read from the terminal itself.
		in, err := script.InputPipe(c.stdin)
		if err != nil {
			return err
		}
		defer in.Close()
		cmd.Stdin = in
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
	}
	// ctx has ended. Ask the process group to stop, and kill what still runs when the grace period ends.
	grace, cancel := context.WithTimeout(context.Background(), childGrace)
	defer cancel()
	if c.killCtx != nil {
		defer context.AfterFunc(c.killCtx, cancel)()
	}
	terminateGroup(cmd)
	select {
	case err := <-ended:
		waitForGroup(cmd, grace.Done())
		killGroup(cmd) // processes that ignored SIGTERM
		return err
	case <-grace.Done():
		killGroup(cmd)
		return <-ended
	}
}
