package command

import (
	"bytes"
	"context"
	"os"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/config"
	"lictor/agent/membership"
)

// joinTokenVariable is the environment variable with the join token.
const joinTokenVariable = "LICTOR_JOIN_TOKEN"

// introTokenVariable is the environment variable with the token for auto_config.
const introTokenVariable = "CONSUL_INTRO_TOKEN"

// takeJoinToken uses the join token in the environment, unless there is a flag for it, and the
// token for auto_config. It also removes the tokens from the environment, which health checks and
// watches inherit.
func takeJoinToken(in *invocation, flags *config.Flags) {
	flags.IntroToken = config.NewSecret([]byte(in.env.getenv(introTokenVariable)))
	os.Unsetenv(introTokenVariable)
	token := in.env.getenv(joinTokenVariable)
	os.Unsetenv(joinTokenVariable)
	if flags.JoinToken.Empty() && !in.given("join-token-file") {
		flags.JoinToken = config.NewSecret([]byte(token))
	}
}

// sayBefore returns a function that prints a line before the agent has its log. If that will be JSON, the line is, too,
// with the name of a logger.
func sayBefore(in *invocation, cfg *config.Config, name string) func(line string) {
	if cfg.Log.JSON {
		log := hclog.New(&hclog.LoggerOptions{Name: name, JSONFormat: true, Output: in.env.stdout})
		return func(line string) { log.Info(line) }
	}
	return func(line string) { in.ui.Output("==> " + clean(line)) }
}

// enroll makes the agent a member of its cluster, if cfg asks for that. It prints each step. It
// returns the configuration to start with.
func enroll(ctx context.Context, in *invocation, cfg *config.Config, load func() (*config.Config, error)) (*config.Config, error) {
	token := func() (string, error) { return enrollToken(in, cfg) }
	changed, err := membership.Enroll(ctx, cfg, membership.EnrollOptions{Say: sayBefore(in, cfg, "agent.join"), Token: token})
	if err != nil || !changed {
		return cfg, err
	}
	return load()
}

// enrollToken returns the token that makes the agent a member. A flag or the environment often has the whole
// content of a file.
func enrollToken(in *invocation, cfg *config.Config) (string, error) {
	switch m, a := cfg.Member, cfg.AutoConfig; {
	case a.Enabled && !a.Token.Empty():
		return readSecretFrom(bytes.NewReader(a.Token.Bytes()))
	case a.Enabled:
		return readSecret(a.TokenFile)
	case !m.Token.Empty():
		return readSecretFrom(bytes.NewReader(m.Token.Bytes()))
	case m.TokenFile == "-":
		return readSecretFrom(in.env.stdin)
	default:
		return readSecret(m.TokenFile)
	}
}
