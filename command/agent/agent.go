package agent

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
	"lictor/agent/trust/datadir"
	"lictor/agent/trust/roster"
	"lictor/command/agent/winservice"
	"lictor/command/cli"
	"lictor/internal/atomicfile"
	"lictor/internal/folder/fileowner"
	"lictor/internal/memory"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/version"
)

// This file has the command "agent". It loads the configuration, starts the agent, and turns signals into reloads, a
// graceful leave or a shutdown. It also reports each state to the supervisor, such as systemd.

// leaveTimeout is the minimum timeout of a graceful leave. A long leave_drain_time raises the timeout.
const leaveTimeout = 15 * time.Second

// restartSignal stops the agent without a graceful leave, whatever the configuration says. It is SIGQUIT because Consul
// does not catch SIGQUIT, so it stops Consul without a leave, too. Consul would ignore SIGUSR1 and SIGUSR2, as all Go programs do.
const restartSignal = syscall.SIGQUIT

var agentCommand = &cli.Command{
	Name:    "agent",
	Summary: "Run an agent",
	Example: "agent -dev\nagent -config-dir=/etc/lictor.d\nagent -server -authority -data-dir=data\n" +
		"agent -retry-join=10.0.0.1 -join-token-file=token -data-dir=data",
	About: "Runs an agent until it is stopped.",
	UsualFlags: []string{
		"dev", "config-dir", "data-dir", "server", "authority", "bootstrap-expect", "retry-join", "join-token-file", "bind", "client",
	},
	Details: "SIGHUP makes the agent reload its configuration. An interrupt or SIGTERM stops it; skip_leave_on_interrupt and " +
		"leave_on_terminate decide whether it leaves the cluster first. SIGQUIT is for a restart: the agent stops and never leaves, " +
		"so it keeps its services and locks if it is back within a few seconds. Before it stops, the agent finishes the requests in " +
		"progress, and a leader hands over to another server. A second signal stops the agent at once. The exit status is 0 if the " +
		"agent stopped or left cleanly, even during startup, and 1 if that failed, took too long or was interrupted.\n\n" +
		"A second -dev agent on a machine adds 10 to each default port. With a join token, it joins 127.0.0.1:8301 unless you pass " +
		"-retry-join and -server-port, and keeps its keys in a temporary folder. Without a token, it stops if it reaches another " +
		"cluster, because it has generated its own keys. Under the name consul, or with LICTOR_DEV_PLAINTEXT=true, -dev agents send " +
		"plaintext, form one cluster with -retry-join, and federate. A -dev agent runs without the local RPC (8400) or HTTPS (8501) " +
		"if only that port is in use. -dev ignores data_dir.",
	HandlesSignals: true,
	Takes:          cli.AnyNumber,
	Define: func(fs *flag.FlagSet) cli.Action {
		flags := &config.Flags{AsConsul: cli.AsConsul}
		flags.Register(fs)
		return func(in *cli.Invocation) int {
			status, err := winservice.Run(func(requests <-chan os.Signal) int { return runAgent(in.Ctx, in, flags, requests) })
			if err != nil {
				return in.Fail("==> Cannot run as a service: %s", err)
			}
			return status
		}
	},
}

// runAgent loads the configuration, and runs an agent until the agent stops. It returns the exit status. signals is nil
// unless the agent runs as a Windows service.
func runAgent(ctx context.Context, in *cli.Invocation, flags *config.Flags, signals <-chan os.Signal) int {
	if len(in.Args) > 0 {
		hint := ""
		if in.Flags.Lookup(in.Args[0]) != nil {
			hint = " Did you mean -" + in.Args[0] + "?"
		}
		return in.Fail("==> Unexpected extra arguments: %q.%s", in.Args, hint)
	}
	isWindowsService := signals != nil
	if isWindowsService {
		in.Env.Stdout, in.Env.Stderr = io.Discard, io.Discard // a service has neither
	}
	out := in.QueueOutput()
	defer out.Close()
	in.Env.Stdout = out.Stdout
	if !isWindowsService {
		c := make(chan os.Signal, 8)
		signal.Notify(c, os.Interrupt, syscall.SIGTERM, restartSignal, syscall.SIGHUP)
		defer signal.Stop(c)
		signals = c
	}

	// These three calls change environment variables, so they come before the agent sends a request or starts a child process.
	clouds.BypassProxy()
	takeJoinToken(in, flags)
	super := takeSupervisor(in)
	if err := flags.ReadEnvironment(in.Env.Getenv); err != nil {
		return in.Fail("==> %s", err)
	}
	os.Unsetenv(config.LocalConfigVariable) // checks and watches must not inherit it
	memory.LimitHeap()
	removeDir, err := makeDevDir(in, flags)
	if err != nil {
		return in.Fail("==> %s", err)
	}
	defer removeDir()
	load := func() (*config.Config, error) { return config.Load(*flags) }
	cfg, err := load()
	if err != nil && in.Flags.NFlag() == 0 {
		return in.Fail("==> %s\nTo try an agent without a configuration: %s agent -dev", err, cli.Program)
	}
	if err != nil {
		return in.Fail("==> %s", err)
	}
	if cfg, err = avoidUsedPorts(in, flags, cfg); err != nil {
		return in.Fail("==> %s", err)
	}

	// Some libraries write to Go's standard logger. Their lines are discarded until the agent has its own log.
	log.SetFlags(0)
	log.SetOutput(io.Discard)
	stopExtending := super.extendStart()
	defer stopExtending()

	// An agent that has to enroll (get its certificate from the cluster) does so before it starts. Enrolling can change the
	// configuration, so cfg is replaced.
	r := &agentRun{in: in, signals: signals, quiet: cfg.Log.JSON, stdout: out.Stdout, super: super, dataDir: cfg.Node.StateDir()}
	nothingToUndo := func() {}
	err = r.runInterruptibly(ctx, func(ctx context.Context) (err error) {
		cfg, r.unproven, err = enroll(ctx, in, super, flags.Paths, cfg, load)
		return err
	}, nothingToUndo)
	if err != nil {
		return r.reportFailedStart("==> ", err)
	}
	r.leaveOnInterrupt, r.leaveOnTerminate = !cfg.Join.SkipLeaveOnInterrupt, cfg.Join.LeaveOnTerminate
	r.leaveMax = max(leaveTimeout, cfg.Join.LeaveDrainTime+leaveTimeout/2)
	return r.run(ctx, r.nodeBuilder(cfg, load))
}

// nodeBuilder returns the function with which run builds an agent. Its first call uses firstConfig. Any later call is for a restart
// within this process, and loads the configuration again, because a reload may have changed it.
func (r *agentRun) nodeBuilder(firstConfig *config.Config, load func() (*config.Config, error)) func() (node, error) {
	// r.stdout buffers the log until the banner is printed. If the start has to wait for the servers, the log says why, so the
	// buffer is printed early, without a banner.
	onWaiting := func() {
		r.stdout.Release("")
		r.super.notifyWaiting("Waiting for the servers")
	}
	var previous *agent.Agent
	return func() (node, error) {
		cfg := firstConfig
		if previous != nil {
			var err error
			if cfg, err = load(); err != nil {
				return nil, err
			}
		}
		n, err := agent.New(cfg, agent.Options{
			Output: r.stdout, Program: cli.Program, Load: load, Waits: onWaiting, Previous: previous, Unproven: r.unproven,
		})
		if err != nil {
			return nil, err
		}
		previous, r.unproven = n, nil
		log.SetOutput(n.LibraryLog())
		return n, nil
	}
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
	in            *cli.Invocation
	signals       <-chan os.Signal
	quiet         bool        // print no banner and no progress, because the output is JSON
	stdout        *logs.Queue // carries the log and the messages of in.UI
	super         *supervisor // nil in tests
	dataDir       string      // "" if the agent keeps nothing on disk
	reloadPending bool        // a SIGHUP arrived during the start, so the loaded configuration may be out of date

	unproven []*roster.Statement // for agent.Options, from enroll

	leaveOnInterrupt, leaveOnTerminate bool          // whether to leave the cluster on an interrupt, and on SIGTERM
	leaveMax                           time.Duration // the timeout of a graceful leave
}

// say prints progress, unless the output is JSON.
func (r *agentRun) say(format string, args ...any) {
	if !r.quiet {
		r.in.UI.Output(fmt.Sprintf(format, args...))
	}
}

// run builds and starts a node, and waits until it has stopped. If the node asks for a restart, run builds a new one. It
// returns the exit status.
func (r *agentRun) run(ctx context.Context, build func() (node, error)) int {
	for {
		if status := r.runOnce(ctx, build); status != startAgain {
			return status
		}
	}
}

// startAgain is not an exit status. runOnce returns it if the node has stopped with agent.ErrStartAgain, and so must be built
// and started again.
const startAgain = -1

func (r *agentRun) runOnce(ctx context.Context, build func() (node, error)) int {
	r.say("==> Starting %s agent...", cli.Product)
	r.stdout.Hold() // buffer the log until Release, so that the banner comes first
	n, err := build()
	if err == nil {
		err = r.runInterruptibly(ctx, n.Start, n.Shutdown)
	}
	if err != nil {
		return r.reportFailedStart("==> Error starting agent: ", err)
	}
	bannerText := ""
	if !r.quiet {
		bannerText = banner(n.Banner()) + "\n"
	}
	r.stdout.Release(bannerText)
	r.super.ready()
	return r.wait(ctx, n)
}

// reportFailedStart prints why the start failed, and returns the exit status. A start that a signal has interrupted is not a failure.
func (r *agentRun) reportFailedStart(prefix string, err error) int {
	if errors.Is(err, errStopped) {
		return 0
	}
	if advice := datadir.OwnerAdvice(r.dataDir); advice != "" {
		return r.in.Fail("%s%s\n%s%s", prefix, err, advice, startHint(err))
	}
	return r.in.Fail("%s%s%s", prefix, fileowner.Explain(err), startHint(err))
}

// startHint says what to do if the disk is full, or if the agent cannot listen on an address. It returns "" for other errors.
func startHint(err error) string {
	switch _, isNetwork := errors.AsType[*net.OpError](err); {
	case atomicfile.IsDiskFull(err):
		return "\nThe disk of that file is full. Free up space or inodes there (see df -h and df -i), but do not delete files in data_dir."
	case errors.Is(err, syscall.EACCES) && isNetwork:
		return "\nOnly root can use ports below 1024. In the systemd unit, set AmbientCapabilities=CAP_NET_BIND_SERVICE, or choose " +
			"other ports with \"ports\" in the configuration."
	case errors.Is(err, syscall.EADDRINUSE):
		return "\nAnother program is using that port, perhaps another agent. Stop it, or choose another address with -bind " +
			"and -client, or other ports with \"ports\" in the configuration." +
			devPortHint(err)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return "\nThis machine does not have that address. Change bind_addr, client_addr or addresses in the configuration."
	}
	return ""
}

// errStopped means that a signal has interrupted the start.
var errStopped = errors.New("stopped by a signal")

// runInterruptibly runs one step of the start. A signal other than SIGHUP cancels the step's context. runInterruptibly then waits
// for the step, calls undo if the step succeeded anyway, and returns errStopped. A second signal ends that wait.
func (r *agentRun) runInterruptibly(ctx context.Context, step func(context.Context) error, undo func()) error {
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
				r.reloadPending = true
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
	if r.reloadPending {
		reloads <- struct{}{}
	}
	var reloader sync.WaitGroup
	reloader.Go(func() {
		for range reloads {
			r.super.notify(reloadingState(), "")
			status := ""
			if _, err := n.Reload(ctx, wire.ReloadRequest{}); err != nil { // the agent logs the error, too
				status = "Reload refused: " + err.Error()
			}
			r.super.notify(daemon.SdNotifyReady, status)
		}
	})
	endReloads := func() { close(reloads); reloader.Wait() }

	for {
		select {
		case <-ctx.Done():
			return r.shutdown(n, endReloads, 1)
		case <-n.Done():
			if errors.Is(n.ExitError(), agent.ErrStartAgain) {
				return r.shutdown(n, endReloads, startAgain)
			}
			if err := n.ExitError(); err != nil {
				r.in.UI.Error(fmt.Sprintf("==> Agent stopped: %s", err))
				return r.shutdown(n, endReloads, 1)
			}
			return r.shutdown(n, endReloads, 0)
		case s := <-r.signals:
			if s == syscall.SIGHUP {
				r.say("==> Caught signal: %s, reloading configuration", s)
				sleep.Wake(reloads)
				continue
			}
			r.say("==> Caught signal: %s", s)
			if !r.leavesOn(s) {
				return r.shutdown(n, endReloads, 0)
			}
			status := r.leave(ctx, n)
			return r.shutdown(n, endReloads, status)
		}
	}
}

// leavesOn reports whether the signal s makes the agent leave the cluster before it stops.
func (r *agentRun) leavesOn(s os.Signal) bool {
	switch s {
	case os.Interrupt:
		return r.leaveOnInterrupt
	case syscall.SIGTERM:
		return r.leaveOnTerminate
	}
	return false
}

// leave leaves the cluster and returns the exit status. It gives up after leaveMax, or at a
// second signal.
func (r *agentRun) leave(ctx context.Context, n node) int {
	r.say("==> Gracefully shutting down agent...")
	r.super.notify(daemon.SdNotifyStopping+"\n"+extendTimeoutState(r.leaveMax+leaveTimeout), "Leaving the cluster")
	ctx, cancel := context.WithTimeout(ctx, r.leaveMax)
	defer cancel()
	left := make(chan error, 1)
	go func() { left <- n.Leave(ctx) }()
	for {
		select {
		case err := <-left:
			if err != nil {
				return r.in.Fail("==> Error leaving the cluster: %s", err)
			}
			r.say("==> Graceful leave complete")
			return 0
		case <-ctx.Done():
			return r.in.Fail("==> Graceful leave did not finish in %s, stopping without it", r.leaveMax)
		case s := <-r.signals:
			if s != syscall.SIGHUP {
				return r.in.Fail("==> Caught second signal: %s, stopping without leaving", s)
			}
		}
	}
}

// shutdown stops n and returns status. If another signal arrives, it returns 1 at once.
func (r *agentRun) shutdown(n node, endReloads func(), status int) int {
	if status != startAgain { // with startAgain, the process keeps running
		r.super.notify(daemon.SdNotifyStopping, "")
	}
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
		text = "==> Starting " + cli.Product + " agent RPC...\n"
	}
	text += "==> " + cli.Product + " agent running!\n"
	for _, line := range []struct{ label, value string }{
		{"Node name", fmt.Sprintf("'%s'", cli.Escape(b.NodeName))},
		{"Datacenter", fmt.Sprintf("'%s'", cli.Escape(b.Datacenter))},
		{"Server", fmt.Sprintf("%t (bootstrap: %t)", b.Server, b.Bootstrap)},
		{"Client Addr", fmt.Sprintf("%s (HTTP: %d, HTTPS: %d, DNS: %d, RPC: %d)", b.ClientAddr, b.HTTP, b.HTTPS, b.DNS, b.RPC)},
		{"Cluster Addr", fmt.Sprintf("%s (LAN: %d, WAN: %d)", b.ClusterAddr, b.LAN, b.WAN)},
		{"Gossip encrypt", fmt.Sprintf("%t, RPC-TLS: %t, TLS-Incoming: %t", b.GossipEncrypt, b.RPCTLS, b.TLSIncoming)},
	} {
		text += fmt.Sprintf("%18s: %s\n", line.label, line.value)
	}
	if crypto := version.Crypto(); crypto.InFIPSMode() {
		text += fmt.Sprintf("%18s: %s\n", "Cryptography", crypto)
	}
	if b.Pages != "" {
		text += fmt.Sprintf("%18s: %s\n%18s: %sdocs\n", "Web pages", b.Pages, "Manual", b.Pages)
	}
	return text + "\n==> Log data will now stream in as it occurs:"
}
