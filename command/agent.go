package command

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"lictor/agent"
	"lictor/agent/config"
	"lictor/agent/config/discover/clouds"
	"lictor/agent/telemetry/logs"
	"lictor/command/winservice"
	"lictor/rpc/wire"
	"lictor/version"
)

// leaveTimeout is the least time limit for a graceful leave. A long leave_drain_time raises it.
const leaveTimeout = 15 * time.Second

var agentCommand = &command{
	name:     "agent",
	synopsis: "Run an agent",
	example: "agent -dev\nagent -config-dir=/etc/lictor.d\nagent -server -authority -data-dir=/var/lib/lictor\n" +
		"agent -retry-join=10.0.0.1 -join-token-file=token -data-dir=/var/lib/lictor",
	about: "Runs an agent until it is stopped. SIGHUP makes it reload its configuration. An interrupt or SIGTERM stops it; " +
		"skip_leave_on_interrupt and leave_on_terminate decide whether it leaves the cluster first. Before it stops, the agent answers the requests " +
		"that have arrived, and a leader hands over to another server. A second signal stops the agent at once. " +
		"The exit status is 0 if the agent stopped or left cleanly, also during its start, and 1 if that failed, took too long or was interrupted.",
	ownSignals: true,
	takes:      anyNumber,
	define: func(fs *flag.FlagSet) action {
		flags := &config.Flags{}
		flags.Register(fs)
		return func(in *invocation) int {
			status, err := winservice.Run(func(requests <-chan os.Signal) int { return runAgent(in.ctx, in, flags, requests) })
			if err != nil {
				return in.fail("==> Cannot run as a service: %s", err)
			}
			return status
		}
	},
}

// runAgent loads the configuration, and runs an agent until it ends. It returns the exit status.
// signals is nil unless the agent is a service of Windows.
func runAgent(ctx context.Context, in *invocation, flags *config.Flags, signals <-chan os.Signal) int {
	if len(in.args) > 0 {
		hint := ""
		if in.fs.Lookup(in.args[0]) != nil {
			hint = " Did you mean -" + in.args[0] + "?"
		}
		return in.fail("==> Unexpected extra arguments: %q.%s", in.args, hint)
	}
	if signals != nil {
		in.env.stdout, in.env.stderr = io.Discard, io.Discard // a service has neither
	}
	out := in.queueOutput()
	defer out.close()
	in.env.stdout = out.stdout
	if signals == nil {
		c := make(chan os.Signal, 8)
		signal.Notify(c, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
		defer signal.Stop(c)
		signals = c
	}
	clouds.BypassProxy()
	takeJoinToken(in, flags)
	super := takeSupervisor(in)
	removeDir, err := makeDevDir(in, flags)
	if err != nil {
		return in.fail("==> %s", err)
	}
	defer removeDir()
	load := func() (*config.Config, error) { return config.Load(*flags) }
	cfg, err := load()
	if err != nil && in.fs.NFlag() == 0 {
		return in.fail("==> %s\nTo try an agent without a configuration: %s agent -dev", err, program)
	}
	if err != nil {
		return in.fail("==> %s", err)
	}
	if cfg, err = besideOthers(in, flags, cfg); err != nil {
		return in.fail("==> %s", err)
	}
	log.SetFlags(0)
	log.SetOutput(io.Discard) // until the agent has its log
	defer super.extendStart()()
	if cfg.Member.Wanted() {
		super.waits("Joining the cluster")
	}
	r := &agentRun{in: in, signals: signals, quiet: cfg.Log.JSON, stdout: out.stdout, super: super}
	err = r.untilStopped(ctx, func(ctx context.Context) (err error) {
		cfg, err = enroll(ctx, in, cfg, load)
		return err
	}, func() {})
	if err != nil {
		return r.notStarted("==> ", err)
	}
	r.onInt, r.onTerm = !cfg.Join.SkipLeaveOnInterrupt, cfg.Join.LeaveOnTerminate
	r.leaveMax = max(leaveTimeout, cfg.Join.LeaveDrainTime+leaveTimeout/2)
	waits := func() {
		r.stdout.Release("")
		super.waits("Waiting for the servers")
	}
	return r.run(ctx, func() (node, error) {
		n, err := agent.New(cfg, agent.Options{Output: r.stdout, Program: program, Load: load, Waits: waits})
		if err != nil {
			return nil, err
		}
		log.SetOutput(n.LibraryLog())
		return n, nil
	})
}

// node is the part of *agent.Agent that agentRun uses. Tests replace it.
type node interface {
	Start(context.Context) error
	Banner() agent.Banner
	Done() <-chan struct{}
	ExitError() error
	Reload(context.Context, wire.ReloadRequest) (*wire.ReloadReport, error)
	Leave(context.Context) error
	Shutdown()
}

// agentRun runs one agent from its start to its end.
type agentRun struct {
	in            *invocation
	signals       <-chan os.Signal
	quiet         bool // print no banner and no progress, because the output is JSON
	onInt, onTerm bool // leave the cluster at an interrupt, at SIGTERM
	leaveMax      time.Duration
	stdout        *logs.Queue // has the log, and the messages of in.ui
	super         *supervisor // nil in tests
	reloadLater   bool        // a SIGHUP came during the start: the configuration may have changed after the agent had read it
}

// say prints progress, unless the output is JSON.
func (r *agentRun) say(format string, args ...any) {
	if !r.quiet {
		r.in.ui.Output(fmt.Sprintf(format, args...))
	}
}

// run builds and starts a node, and waits until it has stopped. It returns the exit status.
func (r *agentRun) run(ctx context.Context, build func() (node, error)) int {
	r.say("==> Starting %s agent...", product)
	r.stdout.Hold() // the banner comes before the log
	n, err := build()
	if err == nil {
		err = r.untilStopped(ctx, n.Start, n.Shutdown)
	}
	if err != nil {
		return r.notStarted("==> Error starting agent: ", err)
	}
	first := ""
	if !r.quiet {
		first = banner(n.Banner()) + "\n"
	}
	r.stdout.Release(first)
	r.super.ready()
	return r.wait(ctx, n)
}

// notStarted returns the exit status of an agent whose start has ended with err, and prints why.
func (r *agentRun) notStarted(prefix string, err error) int {
	if errors.Is(err, errStopped) {
		return 0
	}
	return r.in.fail("%s%s%s", prefix, err, startHint(err))
}

// startHint says what to do if the agent cannot listen on an address. It returns "" for
// other errors.
func startHint(err error) string {
	var network *net.OpError
	switch {
	case errors.Is(err, syscall.EACCES) && errors.As(err, &network):
		return "\nOnly root may use ports below 1024. In the systemd unit, set AmbientCapabilities=CAP_NET_BIND_SERVICE, or choose other ports with \"ports\" in the configuration."
	case errors.Is(err, syscall.EADDRINUSE):
		return "\nAnother program uses that port, perhaps another agent. Stop it, or choose another address with -bind and -client, or other ports with \"ports\" in the configuration."
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return "\nThis machine does not have that address. Change bind_addr, client_addr or addresses in the configuration."
	}
	return ""
}

// errStopped means that a signal has ended the start.
var errStopped = errors.New("stopped by a signal")

// untilStopped runs a step of the start. If a signal interrupts it, it returns errStopped, and
// first calls undo if the step has succeeded all the same. A second signal ends the wait for the step.
func (r *agentRun) untilStopped(ctx context.Context, step func(context.Context) error, undo func()) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- step(ctx) }()
	for interrupted := false; ; {
		select {
		case err := <-ended:
			if !interrupted {
				return err
			}
			if err == nil {
				undo()
			}
			return errStopped
		case s := <-r.signals:
			switch {
			case s == syscall.SIGHUP:
				r.reloadLater = true
			case interrupted:
				return fmt.Errorf("caught second signal: %s", s)
			default:
				r.say("==> Caught signal: %s", s)
				interrupted = true
				cancel()
			}
		}
	}
}

// wait handles signals until n ends, or until a signal or ctx stops it. It returns the exit
// status.
func (r *agentRun) wait(ctx context.Context, n node) int {
	reloads := make(chan struct{}, 1) // one waiting reload is enough for any number of SIGHUPs
	if r.reloadLater {
		reloads <- struct{}{}
	}
	var reloader sync.WaitGroup
	reloader.Go(func() {
		for range reloads {
			r.super.tell(reloadBegins(), "")
			status := ""
			if _, err := n.Reload(ctx, wire.ReloadRequest{}); err != nil { // the agent logs it, too
				status = "Reload refused: " + err.Error()
			}
			r.super.tell(daemon.SdNotifyReady, status)
		}
	})
	endReloads := func() { close(reloads); reloader.Wait() }

	for {
		select {
		case <-ctx.Done():
			return r.shutdown(n, endReloads, 1)
		case <-n.Done():
			if err := n.ExitError(); err != nil {
				r.in.ui.Error(fmt.Sprintf("==> Agent stopped: %s", err))
				return r.shutdown(n, endReloads, 1)
			}
			return r.shutdown(n, endReloads, 0)
		case s := <-r.signals:
			if s == syscall.SIGHUP {
				r.say("==> Caught signal: %s, reloading configuration", s)
				select {
				case reloads <- struct{}{}:
				default:
				}
				continue
			}
			r.say("==> Caught signal: %s", s)
			if s == os.Interrupt && !r.onInt || s == syscall.SIGTERM && !r.onTerm {
				return r.shutdown(n, endReloads, 0)
			}
			return r.shutdown(n, endReloads, r.leave(ctx, n))
		}
	}
}

// leave leaves the cluster and returns the exit status. It gives up after leaveMax, or at a
// second signal.
func (r *agentRun) leave(ctx context.Context, n node) int {
	r.say("==> Gracefully shutting down agent...")
	r.super.tell(daemon.SdNotifyStopping+"\n"+extension(r.leaveMax+leaveTimeout), "Leaving the cluster")
	ctx, cancel := context.WithTimeout(ctx, r.leaveMax)
	defer cancel()
	left := make(chan error, 1)
	go func() { left <- n.Leave(ctx) }()
	for {
		select {
		case err := <-left:
			if err != nil {
				return r.in.fail("==> Error leaving the cluster: %s", err)
			}
			r.say("==> Graceful leave complete")
			return 0
		case <-ctx.Done():
			return r.in.fail("==> Graceful leave did not finish in %s, stopping without it", r.leaveMax)
		case s := <-r.signals:
			if s != syscall.SIGHUP {
				return r.in.fail("==> Caught second signal: %s, stopping without leaving", s)
			}
		}
	}
}

// shutdown stops n and returns status. If another signal arrives, it returns 1 at once.
func (r *agentRun) shutdown(n node, endReloads func(), status int) int {
	r.super.tell(daemon.SdNotifyStopping, "")
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		endReloads()
		n.Shutdown()
	}()
	for {
		select {
		case <-stopped:
			return status
		case s := <-r.signals:
			if s != syscall.SIGHUP {
				return 1
			}
		}
	}
}

// banner returns the text that is printed when the agent has started. The encryption guide
// shows it.
func banner(b agent.Banner) string {
	text := ""
	if b.RPC > 0 {
		text = "==> Starting " + product + " agent RPC...\n"
	}
	text += "==> " + product + " agent running!\n"
	for _, line := range [][2]string{
		{"Node name", fmt.Sprintf("'%s'", clean(b.NodeName))},
		{"Datacenter", fmt.Sprintf("'%s'", clean(b.Datacenter))},
		{"Server", fmt.Sprintf("%t (bootstrap: %t)", b.Server, b.Bootstrap)},
		{"Client Addr", fmt.Sprintf("%s (HTTP: %d, HTTPS: %d, DNS: %d, RPC: %d)", b.ClientAddr, b.HTTP, b.HTTPS, b.DNS, b.RPC)},
		{"Cluster Addr", fmt.Sprintf("%s (LAN: %d, WAN: %d)", b.ClusterAddr, b.LAN, b.WAN)},
		{"Gossip encrypt", fmt.Sprintf("%t, RPC-TLS: %t, TLS-Incoming: %t", b.GossipEncrypt, b.RPCTLS, b.TLSIncoming)},
	} {
		text += fmt.Sprintf("%18s: %s\n", line[0], line[1])
	}
	if crypto := version.Crypto(); crypto.InFIPSMode() {
		text += fmt.Sprintf("%18s: %s\n", "Cryptography", crypto)
	}
	return text + "\n==> Log data will now stream in as it occurs:"
}
