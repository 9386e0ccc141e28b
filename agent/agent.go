// Package agent is one node of the cluster. It starts the parts of the node in order,
// stops them in reverse, reloads them, and answers requests that concern several of them.
// It has no protocol code: gossip, RPC, the HTTP API and the local RPC are packages of
// their own, and each is given only the settings that it needs.
package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/config"
	"lictor/agent/config/discover"
	"lictor/agent/config/discover/clouds"
	"lictor/agent/encryption"
	"lictor/agent/encryption/proof"
	"lictor/agent/httpapi"
	"lictor/agent/httpapi/inprocess"
	"lictor/agent/httpapi/views"
	"lictor/agent/localrpc"
	"lictor/agent/members"
	"lictor/agent/members/areas"
	"lictor/agent/members/userevents"
	"lictor/agent/membership"
	"lictor/agent/membership/datadir"
	"lictor/agent/server"
	"lictor/agent/services/registry"
	"lictor/agent/services/watches"
	"lictor/agent/telemetry"
	"lictor/agent/telemetry/audit"
	"lictor/agent/telemetry/logs"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/subscribe"
	"lictor/tlsutil"
)

// Options are the options of New that are not in the configuration.
type Options struct {
	// Output receives the log, in addition to the log file and syslog. It must not block: see
	// logs.Options.
	Output io.Writer
	// Program is the name by which the program was called, for the log file and syslog.
	Program string
	// Load reads the configuration again for a reload. If it is nil, the agent cannot be
	// reloaded.
	Load func() (*config.Config, error)
	// Waits is called if Start has to wait for the servers. The log then says why. It may be
	// nil.
	Waits func()
}

// Agent is one running agent. Its methods may be called from any goroutine once Start has
// returned.
type Agent struct {
	load       func() (*config.Config, error)
	waits      func() // see Options.Waits
	dataDir    *datadir.Dir
	nodeID     string
	log        *logs.Log
	audit      *audit.Log // nil if it is off
	metrics    *telemetry.Sinks
	dev        *membership.Dev // nil unless the agent runs with -dev
	tls        *tlsutil.Configurator
	listeners  *listeners
	lan        *gossip.Pool
	wan        *gossip.Pool // nil on clients and if federation is off
	areas      *areas.Set   // nil on clients
	router     *rpc.Router
	conns      *rpc.Pool
	streams    *subscribe.Client // streams of service changes from servers
	views      *views.Set        // nil on servers, and without use_streaming_backend
	directory  *members.Directory
	servers    servers
	registry   *registry.Registry
	access     accessPart
	watches    *watches.Set
	api        *httpapi.API
	localRPC   *localrpc.Server
	dns        dnsPart
	events     *userevents.Ring
	announcer  *announcer
	gatherer   *encryption.Gatherer
	membership *membership.Keeper
	// autoEncrypt has the certificate of an agent with auto_encrypt.tls.
	autoEncrypt *membership.AutoEncrypt

	cfg       atomic.Pointer[config.Config]
	verifying sync.Mutex // held while VerifyEncryption runs
	proofs    proof.Latest
	life      lifecycle
}

// New locks the data directory, opens the log, loads the TLS certificates and keys, and
// checks everything that can be checked without binding a port. If it returns an error,
// the data directory and the log are closed. The metric sinks belong to the process, and stay open.
func New(cfg *config.Config, o Options) (_ *Agent, err error) {
	a := &Agent{load: o.Load, waits: o.Waits, events: userevents.NewRing()}
	a.announcer = newAnnouncer(a)
	a.servers = remoteServers{a} // until build has started a server
	a.life.ended, a.life.stop = context.WithCancelCause(context.Background())
	a.life.leave = onceError(a.leave)
	a.cfg.Store(cfg)

	if cfg.Member.Wanted() {
		return nil, errors.New("this agent has to found or join its cluster before it starts, and has no certificate yet")
	}
	if a.dataDir, err = datadir.Open(cfg.Node); err != nil {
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
	a.life.log = a.log
	for _, f := range cfg.Faults {
		a.log.Error(f)
	}
	for _, w := range cfg.Warnings {
		a.log.Warn(w)
	}
	a.dataDir.WarnOfRisks(a.log)
	a.access.open(cfg, serverRPC{a}, a.log)
	if a.metrics, err = telemetry.Open(cfg.Telemetry, telemetry.Agent{Node: cfg.Node.Name, Datacenter: cfg.Node.Datacenter, Server: cfg.Node.Server}, a.log.Named("telemetry")); err != nil {
		return nil, err
	}
	if a.nodeID, err = datadir.NodeID(cfg.Node); err != nil {
		return nil, fmt.Errorf("node_id: %w", err)
	}
	if cfg.Node.Dev {
		if a.dev, err = membership.NewDev(cfg); err != nil {
			return nil, fmt.Errorf("dev certificates: %w", err)
		}
	}
	if a.tls, err = tlsutil.New(a.tlsConfig(cfg), a.log.Named("tls")); err != nil {
		return nil, err
	}
	a.autoEncrypt = membership.NewAutoEncrypt(a.tls, a.updateTLS, registryTokens{a}.ForNode, a.log)
	membership.RefuseKnown(cfg, a.tls, a.log)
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

// LibraryLog returns a writer for the log of the standard library, which belongs to the process.
// Libraries write there what nobody has to act on, and those of clouds may quote credentials.
func (a *Agent) LibraryLog() io.Writer {
	j := a.cfg.Load().Join
	return clouds.LogWriter(a.log.Named("library"), slices.Concat(j.CloudLAN, j.CloudWAN)...)
}

func (a *Agent) tlsConfig(cfg *config.Config) tlsutil.Config {
	tc := cfg.TLSUtil()
	if a.dev != nil {
		a.dev.Apply(&tc)
	}
	a.autoEncrypt.Apply(&tc, cfg.TLS)
	return tc
}

// Start binds every port, starts to join the cluster, and serves. It returns when all
// listeners answer; joining continues in the background. If it returns an error,
// everything that it started has stopped.
func (a *Agent) Start(ctx context.Context) (err error) {
	cfg := a.cfg.Load()
	a.life.run, a.life.cancel = context.WithCancel(context.WithoutCancel(ctx))
	a.life.reload.Lock() // a reload changes parts that run
	defer func() {
		a.life.halted = err != nil
		a.life.reload.Unlock()
		if err != nil {
			a.halt()
			a.log.CloseFailed(err)
		}
	}()
	a.life.Every(telemetry.GaugeInterval, nil, a.metrics.Measure)
	if err := a.build(ctx, cfg); err != nil {
		return err
	}
	// All ports are bound, and none answers yet. So the file exists before the first
	// answer.
	if err := writePidFile(cfg.Node.PidFile); err != nil {
		a.log.Error("the agent runs without its pid_file", "error", err)
	}
	a.runParts(cfg)
	return nil
}

// build creates all parts of the agent, and binds their ports. Parts call each other, so
// build does not run any of them, and nothing is served yet. Only gossip and Raft begin to
// speak with other agents: gossip calls no other part, and Raft only those that exist before it.
func (a *Agent) build(ctx context.Context, cfg *config.Config) (err error) {
	if a.audit, err = audit.Open(audit.Config{Sinks: cfg.Audit, Identify: a.identify, Log: a.log.Named("audit")}); err != nil {
		return err
	}
	if cfg.AutoEncrypt.TLS {
		if err := a.autoEncrypt.First(ctx, cfg, a.waits); err != nil {
			return err
		}
	}
	if a.listeners, err = bindListeners(ctx, cfg, a.log); err != nil {
		return err
	}
	a.listeners.logLocalRPC(cfg.Network.Client, a.log)
	if a.dns.listeners, err = bindDNS(ctx, cfg); err != nil {
		return err
	}
	a.openRouter(cfg)
	var raftLog *server.RaftLog
	var local membership.Server // nil on clients
	if cfg.Node.Server {
		// A bad log must be found before other agents hear of this one in gossip.
		if raftLog, err = server.OpenLog(a.forServer()); err != nil {
			return err
		}
		defer func() {
			if local == nil { // otherwise the server closes the log when it stops
				raftLog.Close()
			}
		}()
	}
	if err := a.openPools(ctx, cfg); err != nil {
		return err
	}
	a.directory = members.NewDirectory(members.DirectoryConfig{
		Datacenter: cfg.Node.Datacenter, NodeID: a.nodeID, LAN: a.lan, LeftAt: a.lan.LeftAt, Router: a.router, Conns: a.conns,
		Remote: func() []serf.Member { return append(a.Members(true), a.areas.Members()...) },
	})
	a.openViews(cfg)
	gather := encryption.Config{Node: a.lan.LocalMember().Name, LAN: a.lan, Self: a.encryptionReport, Log: a.log.Named("encryption")}
	if a.wan != nil { // an interface with a nil pool would not be nil
		gather.WAN = a.wan
	}
	a.gatherer = encryption.New(gather)
	if a.registry, err = a.newRegistry(cfg); err != nil {
		return err
	}
	if cfg.Node.Server {
		if local, err = a.startServer(raftLog); err != nil {
			return err
		}
	}
	a.membership = a.newKeeper(local)
	if err := a.newClients(cfg); err != nil {
		return err
	}
	if err := a.newDNS(cfg); err != nil {
		return err
	}
	a.watches = watches.New(watches.Config{API: inprocess.RoundTripper(a.api.Handler()), Log: a.log.Named("watches")})
	a.watches.Replace(cfg.Watches)
	if err := a.announcer.retag(cfg); err != nil {
		return fmt.Errorf("gossip tags: %w", err)
	}
	return nil
}

// openRouter creates what this agent calls servers with.
func (a *Agent) openRouter(cfg *config.Config) {
	a.conns = rpc.NewPool(rpc.PoolConfig{
		TLS:         a.tls,
		Log:         a.log.Named("rpc"),
		LocalAddr:   cfg.Network.Source(),
		CallTimeout: cfg.Limits.RPCClientTimeout,
	})
	a.streams = subscribe.NewClient(a.conns.Dial)
	a.router = rpc.NewRouter(cfg.Node.Datacenter, a.conns, rpc.RouterOptions{
		HoldTimeout: cfg.Limits.RPCHoldTimeout,
		Rate:        cfg.Limits.RPCRate,
		Burst:       cfg.Limits.RPCMaxBurst,
		Nodes:       func() int { return a.lan.NumAlive() }, // the pool is opened later
		// A server learns from Raft who leads, and forwards requests itself.
		FollowLeader: !cfg.Node.Server,
	})
}

// runParts runs all parts until the agent stops. It cannot fail, because build has checked
// everything.
func (a *Agent) runParts(cfg *config.Config) {
	a.watchPools()
	a.life.Go("questions about tokens", a.access.resolver.Run)
	a.servers.run()
	a.serveClients()
	a.dns.serve(&a.life)
	if d := a.metrics.Dogstatsd; d != nil {
		a.life.Go("dogstatsd", d.Run)
	}
	a.life.Every(recheckEvery, nil, a.closeRefused)
	a.life.Go("expiry warnings", a.tls.WatchExpiry)
	a.life.Go("membership", a.membership.Run)
	a.life.Every(outdatedCheck, nil, a.membership.FollowCAs(a.api.OutdateLeaves))
	a.life.Go("address of calls", a.announcer.followCallerAddr)
	a.life.Every(encryptionEvery, a.announcer.now, a.announcer.updater())
	a.life.Go("services and checks", a.registry.Run)
	a.life.Go("watches", a.watches.Run)
	if cfg.ACL.Enabled {
		a.life.Every(tokensEvery, a.access.changed, func() { a.access.checker.Check(a.life.run) })
	}
	if !cfg.HTTP.DisableCoordinates {
		a.life.Go("coordinates", a.sendCoordinates)
	}
	a.join(cfg)
}

// join starts what keeps this agent in touch with others: joining the pools until it
// succeeds, adding the servers of this datacenter to the WAN pool, and following the
// servers for RPC.
func (a *Agent) join(cfg *config.Config) {
	j := cfg.Join
	retry := func(name string, pool *gossip.Pool, queries []*discover.Query, o gossip.RetryOptions) {
		if len(queries) > 0 {
			o.Find = clouds.Find(queries, a.log.Named("discover"))
		}
		if pool != nil && (len(o.Addrs) > 0 || o.Find != nil) {
			a.life.Go(name, func(ctx context.Context) error { return pool.RetryJoin(ctx, o) })
		}
	}
	retry("retry_join", a.lan, j.CloudLAN, gossip.RetryOptions{Addrs: j.RetryLAN, Interval: j.RetryIntervalLAN, Max: j.RetryMaxLAN})
	retry("retry_join_wan", a.wan, j.CloudWAN, gossip.RetryOptions{Addrs: j.RetryWAN, Interval: j.RetryIntervalWAN, Max: j.RetryMaxWAN})
	if a.wan != nil {
		a.life.Go("WAN flood", func(ctx context.Context) error { return gossip.Flood(ctx, a.lan, a.wan) })
	}
	a.life.Go("router", a.router.Run)
	if cfg.RunTime.AutoReload && a.load != nil {
		a.life.Every(autoReloadEvery, nil, a.autoReload())
	}
}
