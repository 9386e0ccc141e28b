package agent

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"lictor/agent/config"
	"lictor/command/cli"
	"lictor/internal/text/shell"
)

// makeDevDir creates a temporary data directory for a -dev agent with a join token, because such an agent stores its
// membership in files. The caller calls remove when the agent has stopped.
func makeDevDir(in *cli.Invocation, flags *config.Flags) (remove func(), err error) {
	hasJoinToken := !flags.JoinToken.Empty() || in.Given("join-token-file")
	if !flags.Dev || !hasJoinToken {
		return func() {}, nil
	}
	if flags.DevDir, err = os.MkdirTemp("", "lictor-dev-"); err != nil {
		return nil, err
	}
	return func() { os.RemoveAll(flags.DevDir) }, nil
}

// devPortHint is for users of Consul, who do not expect that another -dev agent listens on 8501.
func devPortHint(err error) string {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Addr != nil && strings.HasSuffix(op.Addr.String(), ":8501") {
		return "\nA -dev agent serves HTTPS on 8501, unless you start it with -https-port=-1."
	}
	return ""
}

// avoidUsedPorts gives a -dev agent other ports if the default ones are in use, and tells the user.
func avoidUsedPorts(in *cli.Invocation, flags *config.Flags, cfg *config.Config) (*config.Config, error) {
	cfg, offset, err := cfg.UseFreePorts()
	if err != nil || offset == 0 {
		return cfg, err
	}
	flags.DevPorts = offset
	say := earlyPrinter(in, cfg, "agent")
	say("The default ports are in use, so this agent uses different ones")
	switch l := cfg.Listeners; {
	case len(l.RPC) > 0:
		say("To send commands to this agent: export LICTOR_RPC_ADDR=" + shell.Word(l.RPC[0]))
	case len(l.HTTP) > 0:
		say("To send commands to this agent: export LICTOR_HTTP_ADDR=" + shell.Word(l.HTTP[0]))
	}
	if cfg.IsolatedDev() {
		say(fmt.Sprintf("To join the first -dev agent instead of running alone: %s agent -dev -join-token=$(%s join-token create)",
			cli.Program, cli.Program))
	}
	return cfg, nil
}
