package agent

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"lictor/agent/acl"
	"lictor/agent/acl/introtoken"
	"lictor/agent/config"
	"lictor/agent/members"
	"lictor/agent/server"
	"lictor/agent/server/call"
	"lictor/agent/server/consensus"
	"lictor/agent/server/data"
	"lictor/agent/server/fsm"
	"lictor/agent/server/leader"
	"lictor/agent/server/security"
	"lictor/agent/server/security/authority"
	"lictor/agent/server/security/certificates"
	"lictor/agent/server/security/secureplan"
	"lictor/agent/server/snapshots"
	"lictor/agent/server/snapshots/backup"
	"lictor/agent/server/state"
	"lictor/agent/telemetry"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// noteDatacentersEvery is how often a server notes which other datacenters there are.
const noteDatacentersEvery = time.Minute

// serverPart holds the parts that only servers run: Raft with its state machine, the
// duties of a leader, and the RPC methods.
type serverPart struct {
	machine   *fsm.FSM
	raft      *consensus.Node
	leader    *leader.Leader
	snapshots *snapshots.Snapshots
	parts     *server.Methods
	streams   *data.Subscriptions
	authority *authority.Authority // nil if the cluster has no CA
	rpc       *rpc.Server
	state     func() *state.Store // returns the current store
}

// openRaftLog opens the server's Raft log. It fails if the log is damaged or was written
// by another program. The caller must shut down s.raft.
func (a *Agent) openRaftLog(cfg *config.Config) (s *serverPart, err error) {
	s = &serverPart{}
	s.machine = fsm.New(a.log.Named("fsm"))
	s.state = s.machine.State
	found, err := beginTakeover(cfg.Node.StateDir())
	if err != nil {
		return nil, err
	}
	rc := a.raftConfig(cfg, s.machine)
	rc.CheckEntry, rc.Checked = found.entry, func() error { return found.end(cfg) }
	if s.raft, err = consensus.New(rc); err != nil {
		return nil, err
	}
	return s, nil
}

// openServer starts Raft and creates the other parts of s. If it returns an error, none
// of them runs.
func (a *Agent) openServer(cfg *config.Config, s *serverPart) (err error) {
	var tokens *introtoken.Verifier
	if auth := cfg.AutoConfig.Authorization; auth != nil {
		if tokens, err = introtoken.New(*auth); err != nil {
			return fmt.Errorf("auto_config.authorization.static: %w", err)
		}
	}
	if err := s.raft.Start(); err != nil {
		return err
	}
	if ca := cfg.Server.Authority; !ca.Off {
		if a.dev != nil {
			s.authority = a.dev.authority // which nobody else uses yet
		} else {
			s.authority = authority.New(cfg.Node.StateDir(), ca.ClusterID)
		}
		s.authority.Share(func(id string) string { return certificates.SharedCA(s.state(), id) })
	}
	s.leader = leader.New(a.leaderConfig(cfg, s))
	s.snapshots = snapshots.New(snapshots.Config{
		Format:     s.machine,
		DataDir:    cfg.Node.StateDir(),
		Datacenter: cfg.Node.Datacenter, Node: cfg.Node.Name, NodeID: a.nodeID, Raft: s.raft, State: s.state,
		Servers: func(dc string) []string { return a.membership.ServerAddrs(dc) },
		Dial: func(ctx context.Context, dc, addr string) (net.Conn, error) {
			return a.dialServer(ctx, dc, addr, rpc.ByteSnapshot)
		},
		Restored: s.leader.Restored,
		Authorize: func(ctx context.Context, token string) (*acl.Caller, error) {
			return s.parts.Access.Authorize(ctx, token)
		},
		RemoteToken: func(ctx context.Context, token string) (string, bool, error) {
			return s.parts.Access.RemoteToken(ctx, token)
		},
		HoldTimeout: cfg.Limits.RPCHoldTimeout,
		Log:         a.log,
	})
	s.snapshots.Backups.Use(backup.Settings(cfg.Server.Backup))
	s.parts = server.New(server.Config{
		Datacenter: cfg.Node.Datacenter, NodeID: a.nodeID,
		LAN: a.lan, WAN: a.wan, Areas: a.areas, Router: a.router, Log: a.log,
		ACL:       a.serverAccessControl(cfg),
		Consensus: s.raft, State: s.state, Duties: s.leader, Operator: leader.NewOperator(s.leader),
		DefaultQueryTime: cfg.Limits.DefaultQueryTime, MaxQueryTime: cfg.Limits.MaxQueryTime, SessionTTLMin: cfg.Server.SessionTTLMin,
		RequestLimits: requestLimits(cfg.Limits.Requests),
		Security:      a.serverSecurity(cfg, s, tokens),
		Members:       a.lan.Members,
		NoStreaming:   !cfg.Server.Streaming, Subscribe: a.subscribe,
		Monitor: a.log.Monitor, Info: a.info, BackupTrouble: s.snapshots.Backups.Trouble,
	})
	s.streams = data.NewSubscriptions(s.parts.Data)
	s.rpc, err = rpc.NewServer(rpc.ServerConfig{
		Table: s.parts.Table(), TLS: a.tls, Limits: rpcLimits(cfg.Limits), Log: a.log.Named("rpc"),
		AddrRole: a.directory.Role, NameOf: a.directory.Name,
		Open:     func() bool { verifies, _ := a.lan.Verifies(); return !verifies },
		Raft:     func(c net.Conn, _ rpc.Peer) { s.raft.Accept(c) },
		Snapshot: s.snapshots.Serve,
		Gossip:   a.areas.Accept,
		GRPC:     s.streams.Accept,
	})
	if err != nil {
		s.stop()
		return err
	}
	a.server = s
	return nil
}

func (a *Agent) serverSecurity(cfg *config.Config, s *serverPart, tokens *introtoken.Verifier) security.Settings {
	ca := cfg.Server.Authority
	datacenters := secureplan.Memory{ForgetAfter: cfg.Join.ReconnectTimeoutWAN}
	if dir := cfg.Node.StateDir(); dir != "" {
		datacenters.File = filepath.Join(dir, "serf", "datacenters.json")
	}
	return security.Settings{
		Settings: certificates.Settings{
			Domain: cfg.Node.Domain, TLS: a.tls, Authority: s.authority, ManualCAs: func() []byte { return a.membership.ManualCAs() },
			CertificateTTL: ca.CertificateTTL, RenewExpiredFor: ca.RenewExpiredFor, AutoEncrypt: cfg.AutoEncrypt.AllowTLS, AutoConfig: tokens,
		},
		Datacenters:      datacenters,
		RotateKeysEvery:  func() time.Duration { return a.cfg.Load().Gossip.RotateInterval },
		Encryption:       a.encryptionRows,
		LocalEncryption:  a.ownRow,
		VerifyEncryption: a.verifyForOthers,
	}
}

// follow calls use with the state, and again after each change of what use has read from it.
// It returns nil when ctx ends, or the error of use.
func (s *serverPart) follow(ctx context.Context, use func(*state.Store, state.WatchSet) error) error {
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		if err := use(s.state(), ws); err != nil {
			return err
		}
		ws.WatchCtx(ctx)
	}
	return nil
}

// measure reports metrics that must be reported regularly.
func (s *serverPart) measure() {
	s.leader.Measure()
	s.parts.Measure()
	s.streams.Measure()
	s.snapshots.Backups.Measure()
}

// stop stops Raft, running snapshots, and the streams of clients. The RPC server owns
// their connections and waits for them.
func (s *serverPart) stop() {
	s.streams.Close()
	s.snapshots.Close()
	s.raft.Shutdown()
}

func (a *Agent) raftConfig(cfg *config.Config, machine *fsm.FSM) consensus.Config {
	dc := cfg.Node.Datacenter
	rc := consensus.Config{
		NodeID: a.nodeID, NodeName: cfg.Node.Name,
		Address: netip.AddrPortFrom(cfg.Network.AdvertiseLAN, uint16(cfg.Ports.Server)).String(),
		FSM:     machine, CheckSnapshot: fsm.CheckSnapshot,
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			return a.dialServer(ctx, dc, addr, rpc.ByteRaft)
		},
		Resolve: newRaftAddrs(a, dc).find,
		NoPreVote: func(id string) bool {
			return slices.ContainsFunc(members.Servers(a.lan.Members()), func(m members.Member) bool { return m.ID == id && !m.PreVote() })
		},
		LastIndex: func(ctx context.Context, addr string) (uint64, error) {
			var stats wire.RaftStats
			err := a.router.CallServer(ctx, dc, addr, wire.MethodStatusRaftStats, &wire.Empty{}, &stats)
			return stats.LastIndex, err
		},
		Bootstrap: consensus.Bootstrap{
			Alone: cfg.Server.Bootstrap || cfg.Node.Dev, Expect: cfg.Server.BootstrapExpect,
			Servers: a.candidates,
			Peers: func(ctx context.Context, addr string) (peers []string, err error) {
				err = a.router.CallServer(ctx, dc, addr, wire.MethodStatusPeers, &wire.DCSpecificRequest{}, &peers)
				return peers, err
			},
		},
		Settings:        raftSettings(cfg.Server.Raft),
		Dev:             cfg.Node.Dev,
		DataDir:         cfg.Node.StateDir(),
		PreVoteDisabled: cfg.Server.Raft.PrevoteDisabled,
		SegmentSize:     cfg.Server.Raft.SegmentSizeMB << 20,
		NoLogCache:      cfg.Server.Raft.DisableLogCache,
		RejoinAgeMax:    cfg.Join.ServerRejoinAgeMax,
		Log:             a.log.Named("raft"),
	}
	return rc
}

func (a *Agent) leaderConfig(cfg *config.Config, s *serverPart) leader.Config {
	lc := leader.Config{
		Node: cfg.Node.Name, NodeID: a.nodeID, Datacenter: cfg.Node.Datacenter, Bootstrap: cfg.Server.Bootstrap,
		LAN: a.lan, Events: leader.PoolEvents(a.lan),
		Raft: s.raft, State: s.state, Format: s.machine,
		Call: func(ctx context.Context, addr, method string, args, reply any) error {
			return a.router.CallServer(ctx, cfg.Node.Datacenter, addr, method, args, reply)
		},
		Autopilot: autopilotConfig(cfg.Server.Autopilot),
		Secure:    func(ctx context.Context) { s.parts.Security.Lead(ctx) }, // the endpoints come later
		ACL:       func(ctx context.Context) { s.parts.Access.Lead(ctx) },
		Backup:    func(ctx context.Context) { s.snapshots.Backups.Lead(ctx) },
		Ended:     telemetry.NotLeading,
		Times:     leader.Times{Reconnect: cfg.Join.ReconnectTimeoutLAN},
		Log:       a.log,
	}
	if s.authority != nil {
		lc.CARoot = s.authority.Root
	}
	lc.Remote = func() (pools []leader.Gossip) {
		for _, p := range a.remotePools() {
			pools = append(pools, p)
		}
		return pools
	}
	return lc
}

func raftSettings(c config.Raft) consensus.Settings {
	return consensus.Settings{
		Multiplier: c.Multiplier, SnapshotThreshold: uint64(c.SnapshotThreshold),
		SnapshotInterval: c.SnapshotInterval, TrailingLogs: uint64(c.TrailingLogs),
		MinFreeDisk: uint64(c.MinFreeDiskMB) << 20,
	}
}

func autopilotConfig(c config.Autopilot) wire.AutopilotConfig {
	return wire.AutopilotConfig{
		CleanupDeadServers: c.CleanupDeadServers, LastContactThreshold: c.LastContactThreshold,
		MaxTrailingLogs: uint64(c.MaxTrailingLogs), MinQuorum: uint(c.MinQuorum), ServerStabilizationTime: c.ServerStabilizationTime,
	}
}

// dialServer opens a new connection to a server's RPC port, for another protocol than
// RPC.
func (a *Agent) dialServer(ctx context.Context, dc, addr string, protocol byte) (net.Conn, error) {
	t := rpc.Target{Addr: addr, Datacenter: dc, Name: addr}
	for _, known := range a.router.Servers(dc) {
		if known.Addr == addr {
			t = known
		}
	}
	return a.conns.Dial(ctx, t, protocol)
}

// candidates returns the live servers in gossip, which may form a new cluster together.
func (a *Agent) candidates() []consensus.Candidate {
	var out []consensus.Candidate
	for _, s := range members.Servers(a.lan.Members()) {
		if s.Alive() {
			out = append(out, consensus.Candidate{ID: s.ID, Name: s.Name, Addr: s.RPCAddr.String(), Expect: s.Expect, Alone: s.Bootstrap})
		}
	}
	return out
}

// removalWait is how long a leaving server waits until the others have removed it from
// the cluster.
const removalWait = 5 * time.Second

// Snapshot saves or restores the state of a datacenter. On a client agent, a server does
// it. For a save, the result has the archive, which the caller must close.
func (a *Agent) Snapshot(ctx context.Context, req *wire.SnapshotRequest, in io.Reader) (*wire.QueryMeta, io.ReadCloser, error) {
	if a.server != nil {
		return snapshotAnswer(a.server.snapshots.Do(ctx, req, in))
	}
	dc := a.cfg.Load().Node.Datacenter
	named := *req
	named.Datacenter = cmp.Or(req.Datacenter, dc) // servers of Consul need the name
	err := error(wire.ErrNoServers)
	for _, addr := range a.membership.ServerAddrs(dc) {
		var conn net.Conn
		if conn, err = a.dialServer(ctx, dc, addr, rpc.ByteSnapshot); err == nil {
			return snapshotAnswer(snapshots.Call(ctx, conn, &named, in))
		}
	}
	return nil, nil, fmt.Errorf("no server can be reached for a snapshot: %w", err)
}

func snapshotAnswer(resp *wire.SnapshotResponse, out io.ReadCloser, err error) (*wire.QueryMeta, io.ReadCloser, error) {
	if err != nil {
		return nil, nil, err
	}
	return &resp.QueryMeta, out, nil
}

// use applies the settings of a server that can change while it runs.
func (s *serverPart) use(cfg *config.Config) error {
	if err := s.raft.Reload(raftSettings(cfg.Server.Raft)); err != nil {
		return err
	}
	s.snapshots.Backups.Use(backup.Settings(cfg.Server.Backup))
	s.rpc.SetLimits(rpcLimits(cfg.Limits))
	s.parts.SetRequestLimits(requestLimits(cfg.Limits.Requests))
	return nil
}

func requestLimits(c config.RequestLimits) call.RequestLimits {
	if c.Mode == config.RequestsDisabled {
		return call.RequestLimits{}
	}
	return call.RequestLimits{ReadRate: c.ReadRate, WriteRate: c.WriteRate, Enforce: c.Mode == config.RequestsEnforcing}
}
