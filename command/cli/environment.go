package cli

import (
	"context"
	"io"
	"os"
	"os/signal"
	"syscall"

	hashicli "github.com/hashicorp/cli"
)

// Environment is the part of the process that commands may use. Tests replace it.
type Environment struct {
	Ctx      context.Context
	UI       hashicli.Ui
	Stdin    io.Reader
	Stdout   io.Writer
	Stderr   io.Writer
	Getenv   func(string) string
	Dial     func(context.Context, Target) (AgentClient, error)
	Defaults Addresses

	OnTerminal bool // the standard output is a terminal

	// EndedBy is the signal that has stopped the command, or 0. If the command's exit status is 128 plus that signal,
	// command.Main ends the process with the same signal.
	EndedBy syscall.Signal
}

// untilSignal returns a context that ends at the first interrupt or SIGTERM. Their default
// handling is then restored, so that a second one kills the process.
func untilSignal(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)
	return ctx, stop
}

// EndBy arranges for the process to end by the signal s after the command has returned, so that a supervisor sees the stop
// that it asked for. It returns the exit status that shells show for the signal. SIGQUIT only sets the exit status, because
// a Go program that dies of SIGQUIT prints its stack.
func (in *Invocation) EndBy(s syscall.Signal) int {
	if s != syscall.SIGQUIT {
		in.Env.EndedBy = s
	}
	return 128 + int(s)
}
