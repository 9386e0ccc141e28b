package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/config"
	"lictor/agent/config/autoreload"
	"lictor/agent/config/discover/clouds"
	"lictor/agent/encryption/changes"
	"lictor/agent/httpapi/inprocess"
	"lictor/agent/httpapi/sockets"
	"lictor/agent/members"
	"lictor/agent/members/announce"
	"lictor/agent/members/coordinates"
	"lictor/agent/members/userevents"
	"lictor/agent/server"
	"lictor/agent/services/watches"
	"lictor/agent/telemetry"
	"lictor/agent/telemetry/audit"
	"lictor/agent/telemetry/checkup"
	"lictor/agent/telemetry/health"
	"lictor/agent/telemetry/logs"
	"lictor/agent/trust"
	"lictor/agent/trust/datadir"
	"lictor/gossip"
	"lictor/internal/limit/connlimit"
	"lictor/internal/memory"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// New locks the data directory, opens the log, loads the TLS certificates and keys, and
// checks everything that can be checked without binding a port. If it returns an error,
// the data directory and the log are closed. The metric sinks belong to the process, and stay open.
func New(cfg *config.Config, o Options) (_ *Agent, err error) {
	a := &Agent{
		load: o.Load, onWait: o.Waits, adjustLAN: o.AdjustLAN, unproven: o.Unproven, earlier: o.Previous.memoryForRestart(), events: userevents.NewRing(),
	}
	a.asConsul = o.Program == "consul"
	a.checkup = checkup.New(cfg.Node.Name)
	a.lifecycle.reloadWaits = make(chan struct{}, 1)
	a.memory = newMemoryBudget(cfg.Limits)
	a.openConns = connlimit.NewConns(cfg.Limits.FilesForConns, a.checkup.NoteLimit).LimitUnder(memory.Conns(), memory.Pressure)
	a.openCalls = connlimit.NewCallsUnder(memory.Streams(), memory.Pressure)
	// The agent begins as a client of an unknown cluster. build replaces a.cluster, and on a server also the other three fields.
	a.cluster = func() wire.ClusterIdentity { return wire.ClusterIdentity{} }
	a.servers, a.reports, a.role = remoteServers{a}, clientReports{a}, clientRole{a}
	a.lifecycle.stopRequested, a.lifecycle.requestStop = context.WithCancelCause(context.Background())
	a.lifecycle.leave = runOnce(a.leave)
	a.cfg.Store(cfg)

	if cfg.Member.Wanted() { // the configuration asks to create or join a cluster, but the caller has not called Enroll
		return nil, errors.New("this agent must create or join its cluster before it starts, and has no certificate yet")
	}
	if a.dataDir, err = datadir.Open(cfg.Node.StateDir()); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			a.dataDir.Close()
		}
	}()
	if a.log, err = openLogger(cfg.Log, o); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			a.log.CloseFailed(err)
		}
	}()
	a.lifecycle.log, a.announcer = a.log, announce.New(a.log)
	// Faults are mistakes in the configuration that do not keep the agent from starting.
	for _, f := range cfg.Faults {
		a.log.Error(f)
	}
	for _, w := range cfg.Warnings {
		a.log.Warn(w)
	}
	a.dataDir.WarnOfRisks(a.log)
	a.access = a.newGuard(cfg)
	if a.metrics, err = telemetry.Open(cfg.Telemetry,
		telemetry.Agent{Node: cfg.Node.Name, Datacenter: cfg.Node.Datacenter, Server: cfg.Node.Server},
		a.log.Named("telemetry")); err != nil {
		return nil, err
	}
	id := datadir.IDSettings{Configured: cmp.Or(cfg.Node.ID, a.earlier.nodeID), FromHost: !cfg.Node.DisableHostNodeID}
	if a.nodeID, err = datadir.NodeID(cfg.Node.StateDir(), id); err != nil {
		return nil, fmt.Errorf("node_id: %w", err)
	}
	if cfg.Node.DevHTTPS {
		if a.dev, err = newDevIdentity(cfg); err != nil {
			return nil, fmt.Errorf("dev certificates: %w", err)
		}
	}
	if a.tls, err = tlsutil.New(a.tlsConfig(cfg), a.log.Named("tls")); err != nil {
		return nil, err
	}
	a.autoEncrypt = trust.NewAutoEncrypt(a.tls, a.updateTLS, a.access.ForNode, a.log)
	trust.ApplyStoredRevocations(trustSettings(cfg), a.tls, a.log) // refuse the certificates that are known to be revoked
	return a, nil
}

func openLogger(cfg config.Log, o Options) (*logs.Log, error) {
	facility := ""
	if cfg.Syslog {
		facility = cfg.SyslogFacility
	}
	return logs.New(logs.Options{
		Level: cfg.Level, JSON: cfg.JSON, Output: o.Output, Program: o.Program, Syslog: facility,
		File: logs.FileOptions{Path: cfg.File, Duration: cfg.RotateDuration, Bytes: cfg.RotateBytes, MaxFiles: cfg.RotateMaxFiles},
	})
}

// LibraryLog returns a writer for the standard library's process-wide logger. The messages that libraries write there
// need no action from an operator, and those of cloud libraries may contain credentials.
func (a *Agent) LibraryLog() io.Writer {
	cfg := a.cfg.Load()
	_, lanClouds := cfg.LANSeeds()
	return clouds.LogWriter(a.log.Named("library"), slices.Concat(lanClouds, cfg.Join.CloudWAN)...)
}

// Start binds every port, starts to join the cluster, and serves. It returns when all
// listeners answer; joining continues in the background. If it returns an error,
// everything that it started has stopped.
func (a *Agent) Start(ctx context.Context) (err error) {
	cfg := a.cfg.Load()
	a.lifecycle.ctx, a.lifecycle.cancel = context.WithCancel(context.WithoutCancel(ctx))
	a.lifecycle.reloadMu.Lock() // a reload must wait until the parts are running
	defer func() {
		a.lifecycle.halted = err != nil
		a.lifecycle.reloadMu.Unlock()
		if err != nil {
			a.halt()
			a.log.CloseFailed(err)
		}
	}()
	a.lifecycle.Every(telemetry.GaugeInterval, nil, a.metrics.Measure)
	if err := a.build(ctx, cfg); err != nil {
		return err
	}
	// All ports are bound, but nothing is served yet, so the PID file exists before the first response.
	if err := datadir.WritePidFile(cfg.Node.PidFile); err != nil {
		a.log.Error("the agent runs without its pid_file", "error", err)
	}
	a.runParts(cfg)
	if a.asConsul { // test frameworks wait for these words
		a.log.Info("Consul agent running!")
	}
	return nil
}

// build creates all parts of the agent and binds their ports. The parts call each other, so build runs none of them,
// and nothing is served yet. Only gossip and Raft already talk to other agents. That is safe because gossip calls no
// other part, and Raft calls only parts that were created before it.
func (a *Agent) build(ctx context.Context, cfg *config.Config) (err error) {
	auditConfig := audit.Config{
		Sinks: cfg.Audit, Identify: a.access.Identify, IsSecret: a.access.IsSecret, Changed: a.announcer.Soon, Log: a.log.Named("audit"),
	}
	if a.audit, err = audit.Open(auditConfig); err != nil {
		return err
	}
	// With auto_encrypt, the agent needs its first certificate before it goes on. That may have to wait for the servers.
	if cfg.AutoEncrypt.TLS {
		if err := a.autoEncrypt.First(ctx, trustSettings(cfg), a.onWait); err != nil {
			return err
		}
	}
	// If the servers would refuse cert_file, the agent may fall back to a certificate from auto_encrypt.
	a.autoEncrypt.TryFallback(ctx, trustSettings(cfg))
	if a.listeners, err = sockets.Bind(ctx, listenerSettings(cfg), a.log); err != nil {
		return err
	}
	a.openRouter(cfg)
	a.joiner = a.newJoiner(cfg)
	var home *members.Home // nil on servers
	var raftLog *server.RaftLog
	var ownServer trust.Server // nil on clients
	if cfg.Node.Server {
		// Detect a bad Raft log before this server announces itself in gossip.
		if raftLog, err = server.OpenLog(a.partsForServer(), serverSettings(cfg)); err != nil {
			return err
		}
		defer func() {
			if ownServer == nil { // no server was started; a server closes the log itself when it stops
				raftLog.Close()
			}
		}()
		a.cluster = raftLog.Cluster
	} else {
		home = members.LoadHome(homeFile(cfg), a.log)
		a.cluster = func() wire.ClusterIdentity { return wire.ClusterIdentity{ID: home.Memory().Cluster} }
	}
	if err := a.openPools(ctx, cfg); err != nil {
		return err
	}
	a.directory = members.NewDirectory(members.DirectoryConfig{
		Datacenter: cfg.Node.Datacenter, NodeID: a.nodeID, LAN: a.lan, LeftAt: a.lan.LeftAt, Router: a.router, Conns: a.conns,
		Home: home, Cluster: a.cluster,
		NeedsACLs: cfg.ACL.Enabled && !cfg.Node.Server,
		Remote:    func() []serf.Member { return append(a.Members(gossip.WAN), a.areas.Members()...) },
	})
	a.tls.UseSetup(a.setupWith)
	a.openViews(cfg)
	a.openEncryptionReports(cfg)
	if a.registry, err = a.newRegistry(cfg); err != nil {
		return err
	}
	if cfg.Node.Server {
		if ownServer, err = a.startServer(cfg, raftLog); err != nil {
			return err
		}
	}
	a.examiner = &checkup.Examiner{
		Checkup: a.checkup, Datacenter: cfg.Node.Datacenter, Server: cfg.Node.Server,
		LAN: a.lan, WAN: a.wan, Router: a.router, TLS: a.tls, Registry: a.registry, Tokens: a.access.Checker, CheckTokens: a.access.Recheck,
		Faults:      func() []wire.EncryptionTrouble { return a.encryptionParts().Faults() },
		ServesHTTPS: func() bool { return a.listeners.Has(sockets.HTTPS) },
		Renewal:     func() error { return a.trust.OverdueRenewal() },
		WasRevoked:  a.reports.WasRevoked, OtherCluster: a.directory.CheckCluster, Changed: a.announcer.Soon,
	}
	a.trials = &changes.Trials{
		Node: cfg.Node.Name, Datacenter: cfg.Node.Datacenter, Server: cfg.Node.Server,
		TLS: a.tls, LAN: a.lan, Router: a.router, Conns: a.conns, Gatherer: a.gatherer, WouldRefuse: a.role.WouldRefuse, Log: a.log,
	}
	a.trust = a.newReconciler(ownServer)
	if err := a.newAPIs(cfg); err != nil {
		return err
	}
	if err := a.newDNS(cfg); err != nil {
		return err
	}
	a.watches = watches.New(watches.Config{API: inprocess.RoundTripper(a.api.Handler()), Log: a.log.Named("watches")})
	a.watches.Replace(cfg.Watches)
	if err := a.retag(); err != nil {
		return fmt.Errorf("gossip tags: %w", err)
	}
	return nil
}

// runParts runs all parts until the agent stops. It cannot fail, because build has checked
// everything.
func (a *Agent) runParts(cfg *config.Config) {
	a.watchPools()
	a.lifecycle.Go("questions about tokens", a.access.Resolver.Run)
	a.role.run()
	a.serveAPIs()
	a.serveDNS()
	if d := a.metrics.Dogstatsd; d != nil {
		a.lifecycle.Go("dogstatsd", d.Run)
	}
	a.lifecycle.Every(telemetry.GaugeInterval, nil, a.conns.Measure)
	a.lifecycle.Every(recheckHTTPSEvery, nil, a.api.Recheck)
	a.lifecycle.Go("expiry warnings", a.tls.WatchExpiry)
	a.lifecycle.Go("identity", a.trust.Run)
	a.lifecycle.tasks.Go(func() { a.api.FollowCA(a.lifecycle.ctx, a.trust.RenewalDelay) })
	a.lifecycle.Go("HTTP cache", a.api.KeepCache)
	a.lifecycle.Go("address of calls", a.callsFrom.Run)
	a.lifecycle.Every(retagEvery, a.announcer.Requested(), a.tagUpdater())
	a.lifecycle.Every(health.Round, nil, a.examiner.Examine)
	a.lifecycle.Go("encryption for the web pages", a.gatherer.Run)
	a.lifecycle.Go("services and checks", a.registry.Run)
	a.lifecycle.Go("watches", a.watches.Run)
	if cfg.ACL.Enabled {
		a.lifecycle.Every(checkTokensEvery, a.access.Recheck, func() { a.access.Checker.Check(a.lifecycle.ctx) })
		a.lifecycle.Every(wire.ACLUseStep/2, nil, func() { a.access.Checker.Present(a.lifecycle.ctx, a.registry.Needs()) })
	}
	if !cfg.HTTP.DisableCoordinates {
		a.lifecycle.Go("coordinates", func(ctx context.Context) error {
			return coordinates.Send(ctx, coordinates.Config{
				Node: cfg.Node.Name, Datacenter: cfg.Node.Datacenter, Interval: cfg.HTTP.CoordinateInterval, Rate: cfg.HTTP.CoordinateRate,
				LAN: a.lan, Call: a.RPC, Tokens: a.access, Log: a.log,
			})
		})
	}
	a.startJoining()
	a.lifecycle.Go("router", a.router.Run)
	a.lifecycle.Go("waiting reloads", a.repeatWaitingReloads)
	if cfg.RunTime.AutoReload && a.load != nil {
		a.lifecycle.Every(autoreload.Interval, nil, a.autoReload(time.Now))
	}
}
