package clitest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	hashicli "github.com/hashicorp/cli"

	"lictor/command/cli"
)

// Words splits a command line at spaces.
func Words(line string) []string { return strings.Fields(line) }

// RunCommandLine is command.Run. Main sets it, because this package cannot import package command: the tests of the packages
// that command imports would then have an import cycle.
var RunCommandLine func(env *cli.Environment, args []string, stdout, stderr io.Writer) int

// Outcome is the exit status and the output of a command line.
type Outcome struct {
	Status      int
	Out, ErrOut string
}

// Run runs a command line with f as the agent. vars are the environment variables.
func Run(t testing.TB, f *FakeAgent, vars map[string]string, args ...string) Outcome {
	t.Helper()
	return RunWithInput(t.Context(), f, "", vars, args...)
}

// RunWithInput is like Run, with a context and a standard input.
func RunWithInput(ctx context.Context, f *FakeAgent, stdin string, vars map[string]string, args ...string) Outcome {
	return RunIn(&cli.Environment{
		Ctx: ctx, Stdin: strings.NewReader(stdin), Defaults: cli.Addresses{RPC: "127.0.0.1:1", HTTP: "127.0.0.1:1"},
		Dial: func(ctx context.Context, t cli.Target) (cli.AgentClient, error) {
			switch {
			case f != nil:
				return f, nil
			case t.HTTP != nil:
				return cli.Dial(ctx, t)
			}
			return nil, errors.New("nobody there")
		},
	}, vars, args...)
}

// RunIn runs a command line in env, and sets the fields of env that collect the output.
func RunIn(env *cli.Environment, vars map[string]string, args ...string) Outcome {
	ui := hashicli.NewMockUi()
	var out, errOut bytes.Buffer
	env.UI, env.Stdout, env.Stderr = ui, &out, &errOut
	env.Getenv = func(k string) string { return vars[k] }
	status := RunCommandLine(env, args, &out, &errOut)
	return Outcome{status, ui.OutputWriter.String() + out.String(), ui.ErrorWriter.String() + errOut.String()}
}

// StopAtLine is a writer for a command's output. It sends what is written to Text, if the channel has room, and then calls
// Stop to end the command.
type StopAtLine struct {
	Text chan string
	Stop context.CancelFunc
}

func (s StopAtLine) Write(p []byte) (int, error) {
	select {
	case s.Text <- string(p):
	default:
	}
	s.Stop()
	return len(p), nil
}
