package agent

import (
	"bytes"
	"context"
	"os"

	"github.com/hashicorp/go-hclog"

	"lictor/agent"
	"lictor/agent/config"
	"lictor/agent/trust"
	"lictor/agent/trust/roster"
	"lictor/command/cli"
)

// joinTokenVariable is the environment variable with the join token.
const joinTokenVariable = "LICTOR_JOIN_TOKEN"

// introTokenVariable is the environment variable with the token for auto_config.
const introTokenVariable = "CONSUL_INTRO_TOKEN"

// takeJoinToken copies the join token and the token for auto_config from the environment to flags. A join token that was
// given as a flag takes precedence. takeJoinToken also removes both tokens from the environment, which health checks and
// watches inherit.
func takeJoinToken(in *cli.Invocation, flags *config.Flags) {
	flags.IntroToken = config.NewSecret([]byte(in.Env.Getenv(introTokenVariable)))
	os.Unsetenv(introTokenVariable)
	token := in.Env.Getenv(joinTokenVariable)
	os.Unsetenv(joinTokenVariable)
	if flags.JoinToken.Empty() && !in.Given("join-token-file") {
		flags.JoinToken = config.NewSecret([]byte(token))
	}
}

// earlyPrinter returns a function that prints a line before the agent's log exists. If the log will be JSON, the line is JSON
// too, and name is the name of its logger.
func earlyPrinter(in *cli.Invocation, cfg *config.Config, name string) func(line string) {
	if cfg.Log.JSON {
		log := hclog.New(&hclog.LoggerOptions{Name: name, JSONFormat: true, Output: in.Env.Stdout})
		return func(line string) { log.Info(line) }
	}
	return func(line string) { in.UI.Output("==> " + cli.Escape(line)) }
}

// enroll makes the agent a member of its cluster, if cfg asks for that. It prints each step, and tells super what the agent waits for. It
// returns the configuration to start with, and the value for agent.Options.Unproven.
func enroll(ctx context.Context, in *cli.Invocation, super *supervisor, paths []string, cfg *config.Config,
	load func() (*config.Config, error),
) (_ *config.Config, unproven []*roster.Statement, _ error) {
	const joining = "Joining the cluster"
	if cfg.Member.Wanted() {
		super.notifyWaiting(joining)
	}
	say := earlyPrinter(in, cfg, "agent.join")
	waits := func(what string) {
		if what == "" {
			super.notifyWaiting(joining)
			return
		}
		say("Waiting for " + what)
		super.notifyWaiting("Waiting for " + what)
	}
	token := func() (string, error) { return enrollToken(in, cfg) }
	initCommand := initCommandFor(paths)
	if hasOtherFlags(in) {
		initCommand += " (add the flags of this agent)"
	}
	changed, err := agent.Enroll(ctx, cfg, trust.EnrollOptions{
		Say: say, Token: token, Waits: waits, InitCommand: initCommand,
		Undecided: func(statements []*roster.Statement) { unproven = statements },
	})
	if err == nil && changed {
		cfg, err = load()
	}
	return cfg, unproven, err
}

// enrollToken returns the token with which the agent enrolls. A token from a flag or from the environment is decoded and
// trimmed like a file, because it often is the whole content of a file.
func enrollToken(in *cli.Invocation, cfg *config.Config) (string, error) {
	switch m, a := cfg.Member, cfg.AutoConfig; {
	case a.Enabled && !a.Token.Empty():
		return cli.ReadSecretFrom(bytes.NewReader(a.Token.Bytes()))
	case a.Enabled:
		return cli.ReadSecret(a.TokenFile)
	case !m.Token.Empty():
		return cli.ReadSecretFrom(bytes.NewReader(m.Token.Bytes()))
	case m.TokenFile == "-":
		return cli.ReadSecretFrom(in.Env.Stdin)
	default:
		return cli.ReadSecret(m.TokenFile)
	}
}
