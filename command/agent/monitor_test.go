package agent

import (
	"context"
	"io"
	"testing"

	"lictor/command/cli"
	"lictor/command/clitest"
)

func TestMonitorUntilInterrupted(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	f := &clitest.FakeAgent{Lines: []string{"a line"}, OnMonitor: cancel}
	got := clitest.RunWithInput(ctx, f, "", nil, "monitor")
	if got.Status != 0 || got.Out != "a line\n" || got.ErrOut != "" {
		t.Errorf("%+v", got)
	}
}

// talkative is an agent whose log has a line when its monitor is stopped.
type talkative struct {
	cli.AgentClient
	stop func()
}

func (a talkative) Monitor(_ context.Context, _ string, line func(string)) error {
	a.stop()
	line("nobody reads this")
	return nil
}

func TestMonitorEndsWithAStuckReader(t *testing.T) {
	t.Parallel()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	r, w := io.Pipe()
	defer r.Close()
	env := &cli.Environment{
		Ctx: ctx, Stdout: w, Getenv: func(string) string { return "" },
		Dial: func(context.Context, cli.Target) (cli.AgentClient, error) {
			return talkative{&clitest.FakeAgent{}, stop}, nil
		},
	}
	if status := clitest.RunCommandLine(env, []string{"monitor"}, io.Discard, io.Discard); status != 0 {
		t.Errorf("status %d", status)
	}
}
