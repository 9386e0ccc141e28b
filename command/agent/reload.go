package agent

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"syscall"

	"lictor/command/cli"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

var reloadCommand = &cli.Command{
	Name:    "reload",
	Summary: "Make an agent reload its configuration",
	Example: "reload\nreload -allow-lower-security",
	About: "Makes the agent reload its configuration, and waits until it is applied. Prints the agent's name, what changed and " +
		"what needs a restart. If the new configuration is invalid, nothing changes and the error says why.\n\n" +
		"In a systemd unit, use the line below, including the braces. Then systemctl reload fails if the agent refuses the new " +
		"configuration.\n\n" +
		"  ExecReload=/usr/bin/lictor reload -pid=${MAINPID}",
	Reaches:      cli.AnAgent,
	ChangesAgent: true,
	Takes:        cli.AnyNumber,
	Define: func(fs *flag.FlagSet) cli.Action {
		allow := fs.Bool("allow-lower-security", false,
			"Allow the reload to turn off encryption, verification or another protection. "+
				"Without this flag the agent refuses such a reload and says what it would turn off.")
		pid := fs.Int("pid", 0,
			"Reload the agent with this process `id`. If the local RPC cannot be used, the agent gets a SIGHUP, and the result "+
				"appears only in its log.")
		return func(in *cli.Invocation) int {
			req := wire.ReloadRequest{AllowLowerSecurity: *allow}
			if !in.Given("pid") {
				if len(in.Args) > 0 {
					return in.Misuse("%s", cli.TooMany("0", in.Args))
				}
				return reload(in, in.Agent(), req)
			}
			// With -pid, use the local RPC only if it belongs to that process: another agent may have the port. Otherwise send
			// the process a signal, which cannot report the result.
			t, err := in.Target.LocalRPC(in.Env.Getenv)
			if err != nil {
				return in.Fail("Error connecting to the agent: %s", err)
			}
			t.RPCAddr = cmp.Or(t.RPCAddr, in.Env.Defaults.RPC)
			if a, err := cli.IdentifyAgent(in.Ctx, t); err == nil && a.PID == *pid {
				if c, err := cli.DialRPC(in.Ctx, t); err == nil {
					defer c.Close()
					return reload(in, c, req)
				}
			}
			return reloadBySignal(in, *pid, t.RPCAddr)
		}
	},
}

// reloadBySignal sends SIGHUP to an agent whose local RPC is not at rpcAddr.
func reloadBySignal(in *cli.Invocation, pid int, rpcAddr string) int {
	if pid <= 0 {
		return in.Fail("-pid must be a process ID")
	}
	process, err := os.FindProcess(pid)
	if err == nil {
		err = process.Signal(syscall.SIGHUP)
	}
	if err != nil {
		return in.Fail("Error reloading process %d: %s", pid, err)
	}
	in.UI.Warn(cli.Escape("The agent was told to reload. Its local RPC is not at " + rpcAddr +
		", so only its log shows whether it accepted the configuration. To see the result here, set LICTOR_RPC_ADDR."))
	return 0
}

// reload makes an agent reload, and prints its report.
func reload(in *cli.Invocation, c cli.AgentClient, req wire.ReloadRequest) int {
	r, err := c.Reload(in.Ctx, req)
	if err != nil {
		return in.Fail("Error reloading: %s", err)
	}
	in.UI.Output("Configuration reload triggered")
	if r == nil { // an agent of Consul sends no report
		return 0
	}
	if r.Node != "" {
		in.UI.Output(cli.Escape(fmt.Sprintf("Agent %s read %s", r.Node,
			cmp.Or(plural.List(r.Paths), "no files: it is configured only by flags"))))
	}
	for _, part := range []struct {
		title string
		lines []string
	}{{"Changed", r.Changed}, {"Unchanged", r.Unchanged}, {"Needs a restart", r.RestartNeeded}, {"Warning", r.Warnings}} {
		if len(part.lines) == 0 {
			continue
		}
		in.UI.Output(part.title + ":")
		for _, line := range part.lines {
			in.UI.Output("    " + line)
		}
	}
	return 0
}
