package command

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"syscall"

	"lictor/rpc/wire"
)

var reloadCommand = &command{
	name:     "reload",
	synopsis: "Make an agent read its configuration again",
	example:  "reload\nreload -allow-lower-security",
	about: "Makes the agent read its configuration again, waits until the agent has applied it, and prints which agent it is, what changed and what needs a restart. If the new configuration is invalid, nothing changes and the error says why.\n\n" +
		"In a systemd unit, write ExecReload=/usr/bin/lictor reload -pid=$MAINPID. Then systemctl reload fails if the agent refuses the new configuration.",
	reaches:      anAgent,
	changesAgent: true,
	takes:        anyNumber,
	define: func(fs *flag.FlagSet) action {
		allow := fs.Bool("allow-lower-security", false, "Allow the reload to turn off encryption or verification. Without this flag the agent refuses such a reload and says what it would turn off.")
		pid := fs.Int("pid", 0, "Reload the agent with this process `id`. If the local RPC cannot be used, the agent gets a SIGHUP, and only its log has the result.")
		return func(in *invocation) int {
			req := wire.ReloadRequest{AllowLowerSecurity: *allow}
			switch {
			case in.given("pid"):
			case len(in.args) > 0:
				return in.misuse("%s", tooMany("0", in.args))
			default:
				return in.reload(in.agent(), req)
			}
			t, err := in.target.localRPC(in.env.getenv)
			if err != nil {
				return in.fail("Error connecting to the agent: %s", err)
			}
			t.RPCAddr = cmp.Or(t.RPCAddr, in.target.usual.rpc)
			if a, err := identify(in.ctx, t); err == nil && a.PID == *pid {
				if c, err := dialRPC(in.ctx, t); err == nil {
					defer c.Close()
					return in.reload(c, req)
				}
			}
			return in.signalReload(*pid, t.RPCAddr)
		}
	},
}

// signalReload sends SIGHUP to an agent whose local RPC is not at rpcAddr.
func (in *invocation) signalReload(pid int, rpcAddr string) int {
	if pid <= 0 {
		return in.fail("-pid must be the id of a process")
	}
	process, err := os.FindProcess(pid)
	if err == nil {
		err = process.Signal(syscall.SIGHUP)
	}
	if err != nil {
		return in.fail("Error reloading the process %d: %s", pid, err)
	}
	in.ui.Warn(clean("The agent was told to reload. Its local RPC is not at " + rpcAddr + ", so only its log says whether it has accepted the configuration. To see it here, set LICTOR_RPC_ADDR."))
	return 0
}

// reload makes an agent reload, and prints its report.
func (in *invocation) reload(c agentClient, req wire.ReloadRequest) int {
	r, err := c.Reload(in.ctx, req)
	if err != nil {
		return in.fail("Error reloading: %s", err)
	}
	in.ui.Output("Configuration reload triggered")
	if r == nil {
		return 0
	}
	if r.Node != "" {
		in.ui.Output(clean(fmt.Sprintf("The agent %s has read %s", r.Node, cmp.Or(enumerate(r.Paths), "no file: it has only its flags"))))
	}
	for _, part := range []struct {
		title string
		lines []string
	}{{"Changed", r.Changed}, {"Unchanged", r.Unchanged}, {"Needs a restart", r.RestartNeeded}, {"Warning", r.Warnings}} {
		if len(part.lines) == 0 {
			continue
		}
		in.ui.Output(part.title + ":")
		for _, line := range part.lines {
			in.ui.Output("    " + line)
		}
	}
	return 0
}
