package server

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/acl/introtoken"
	"lictor/agent/acl/tokens"
	"lictor/agent/config"
	"lictor/agent/members"
	"lictor/agent/members/areas"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/consensus"
	"lictor/agent/server/data"
	"lictor/agent/server/leader"
	"lictor/agent/server/security"
	"lictor/agent/server/security/authority"
	"lictor/agent/server/security/certificates"
	"lictor/agent/server/security/secureplan"
	"lictor/agent/server/snapshots"
	"lictor/agent/server/snapshots/backup"
	"lictor/agent/server/state"
	"lictor/agent/telemetry"
	"lictor/agent/telemetry/logs"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/memory"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// AgentParts has the parts of an agent that its server uses. All are required, except those that may be nil.
type AgentParts struct {
	Settings func() *config.Config // returns those in force
	NodeID   string
	Log      hclog.Logger
	TLS      *tlsutil.Configurator
	Router   *rpc.Router
	Conns    *rpc.Pool
	// Members returns the members of the LAN pool. The caller may change the slice.
	Members func() []serf.Member

	// OpenLog does not need the fields below.

	LAN, WAN  *gossip.Pool // WAN is nil if federation is off
	Areas     *areas.Set
	Directory *members.Directory

	Tokens   *tokens.Slots
	Resolver *tokens.Resolver // asks the primary datacenter about tokens
	Report   *acl.Report

	// DevCA is the CA of an agent with -dev, and nil otherwise.
	DevCA *authority.Authority
	// These are described in security.Settings.
	ManualCAs        func() []byte
	Encryption       func(context.Context) ([]wire.EncryptionRow, error)
	LocalEncryption  func() wire.EncryptionRow
	VerifyEncryption func(context.Context) ([]byte, error)

	// Subscribe opens a stream to a server of the datacenter that the request names.
	Subscribe func(ctx context.Context, attempt int, r *subscribe.Request) (*subscribe.Stream, error)
	// Monitor opens a stream of this agent's own log.
	Monitor func(level string, json bool) (*logs.Stream, error)
	// Info describes this agent.
	Info func() wire.NodeStatus
	// Announce makes the agent update its gossip tags soon.
	Announce func()
	// CloseRefused closes the connections to this agent that the TLS settings would refuse by now.
	CloseRefused func()
}

// Configure returns the configuration for the server of an agent.
func Configure(a AgentParts, log *RaftLog) (Config, error) {
	cfg := a.Settings()
	secure, err := a.securitySettings(cfg)
	if err != nil {
		return Config{}, err
	}
	return Config{
		AgentParts: a, Datacenter: cfg.Node.Datacenter, RaftLog: log,
		Leader: a.leaderConfig(cfg, secure.Authority),
		Snapshots: snapshots.Config{
			Node: cfg.Node.Name, DataDir: cfg.Node.StateDir(), HoldTimeout: cfg.Limits.RPCHoldTimeout,
			Dial: func(ctx context.Context, dc, addr string) (net.Conn, error) {
				return a.Router.Dial(ctx, dc, addr, rpc.ByteSnapshot)
			},
		},
		Backup: backup.Settings(cfg.Server.Backup),
		Port: rpc.ServerConfig{
			Limits: rpcLimits(cfg.Limits), Log: a.Log.Named("rpc"),
			AddrRole: a.Directory.Role, NameOf: a.Directory.Name, Gossip: a.Areas.Accept,
			Open: func() bool { verifies, _ := a.LAN.Verifies(); return !verifies },
		},
		ACL:              a.accessSettings(cfg, log.FSM.State),
		Security:         secure,
		DefaultQueryTime: cfg.Limits.DefaultQueryTime, MaxQueryTime: cfg.Limits.MaxQueryTime, SessionTTLMin: cfg.Server.SessionTTLMin,
		RequestLimits: requestLimits(cfg.Limits.Requests),
		NoStreaming:   !cfg.Server.Streaming,
	}, nil
}

func (a AgentParts) raftConfig(cfg *config.Config) consensus.Config {
	dc := cfg.Node.Datacenter
	addrs := &raftAddrs{
		members: a.Members, asked: map[question]movedTo{},
		ask: func(ctx context.Context, addr string) (string, error) {
			var s wire.NodeStatus
			err := a.Router.CallServer(ctx, dc, addr, wire.MethodInternalAgentInfo, &wire.DCSpecificRequest{Datacenter: dc}, &s)
			return s.ID, err
		},
	}
	return consensus.Config{
		NodeID:  a.NodeID,
		Address: netip.AddrPortFrom(cfg.Network.AdvertiseLAN, uint16(cfg.Ports.Server)).String(),
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			return a.Router.Dial(ctx, dc, addr, rpc.ByteRaft)
		},
		Resolve: addrs.find,
		NoPreVote: func(id string) bool {
			return slices.ContainsFunc(members.Servers(a.Members()), func(m members.Member) bool { return m.ID == id && !m.PreVote() })
		},
		LastIndex: func(ctx context.Context, addr string) (uint64, error) {
			var stats wire.RaftStats
			err := a.Router.CallServer(ctx, dc, addr, wire.MethodStatusRaftStats, &wire.Empty{}, &stats)
			return stats.LastIndex, err
		},
		Bootstrap: consensus.Bootstrap{
			Alone: cfg.Server.Bootstrap || cfg.Node.Dev, Expect: cfg.Server.BootstrapExpect,
			Servers: a.candidates,
			Peers: func(ctx context.Context, addr string) (peers []string, err error) {
				err = a.Router.CallServer(ctx, dc, addr, wire.MethodStatusPeers, &wire.DCSpecificRequest{}, &peers)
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
	}
}

// candidates returns the live servers in gossip, which may form a new cluster together.
func (a AgentParts) candidates() (list []consensus.Candidate) {
	for _, s := range members.Servers(a.Members()) {
		if s.Alive() {
			list = append(list, consensus.Candidate{ID: s.ID, Name: s.Name, Addr: s.RPCAddr.String(), Expect: s.Expect, Alone: s.Bootstrap})
		}
	}
	return list
}

func raftSettings(c config.Raft) consensus.Settings {
	return consensus.Settings{
		Multiplier: c.Multiplier, SnapshotThreshold: uint64(c.SnapshotThreshold),
		SnapshotInterval: c.SnapshotInterval, TrailingLogs: uint64(c.TrailingLogs),
		MinFreeDisk: uint64(c.MinFreeDiskMB) << 20,
	}
}

// leaderConfig returns the settings of the leader's duties. ca is nil if the cluster has no CA.
func (a AgentParts) leaderConfig(cfg *config.Config, ca *authority.Authority) leader.Config {
	pilot := cfg.Server.Autopilot
	lc := leader.Config{
		Node: cfg.Node.Name, NodeID: a.NodeID, Datacenter: cfg.Node.Datacenter, Bootstrap: cfg.Server.Bootstrap,
		LAN: a.LAN, Events: leader.PoolEvents(a.LAN),
		Remote: func() (pools []leader.Gossip) {
			for _, p := range a.remotePools() {
				pools = append(pools, p.Pool)
			}
			return pools
		},
		Call: func(ctx context.Context, addr, method string, args, reply any) error {
			return a.Router.CallServer(ctx, cfg.Node.Datacenter, addr, method, args, reply)
		},
		Autopilot: wire.AutopilotConfig{
			CleanupDeadServers: pilot.CleanupDeadServers, LastContactThreshold: pilot.LastContactThreshold,
			MaxTrailingLogs: uint64(pilot.MaxTrailingLogs), MinQuorum: uint(pilot.MinQuorum), ServerStabilizationTime: pilot.ServerStabilizationTime,
		},
		Ended: telemetry.NotLeading,
		Times: leader.Times{Reconnect: cfg.Join.ReconnectTimeoutLAN},
		Log:   a.Log,
	}
	if ca != nil {
		lc.CARoot = ca.Root
	}
	return lc
}

// remotePools returns the gossip pools that have servers of other datacenters: the WAN pool and those of network areas.
func (a AgentParts) remotePools() (pools []data.Pool) {
	if a.WAN != nil {
		pools = append(pools, data.Pool{Area: data.WANArea, Pool: a.WAN})
	}
	for _, l := range a.Areas.Links() {
		pools = append(pools, data.Pool{Area: l.Area().ID, Pool: l.Pool})
	}
	return pools
}

func (a AgentParts) securitySettings(cfg *config.Config) (s security.Settings, err error) {
	ca, dir := cfg.Server.Authority, cfg.Node.StateDir()
	s = security.Settings{
		Settings: certificates.Settings{
			Domain: cfg.Node.Domain, TLS: a.TLS, ManualCAs: a.ManualCAs,
			CertificateTTL: ca.CertificateTTL, RenewExpiredFor: ca.RenewExpiredFor, AutoEncrypt: cfg.AutoEncrypt.AllowTLS,
		},
		Datacenters:     secureplan.Memory{ForgetAfter: cfg.Join.ReconnectTimeoutWAN},
		RotateKeysEvery: func() time.Duration { return a.Settings().Gossip.RotateInterval },
		Encryption:      a.Encryption, LocalEncryption: a.LocalEncryption, VerifyEncryption: a.VerifyEncryption,
	}
	if dir != "" {
		s.Datacenters.File = filepath.Join(dir, "serf", "datacenters.json")
	}
	if !ca.Off {
		s.Authority = cmp.Or(a.DevCA, authority.New(dir, ca.ClusterID))
	}
	if auth := cfg.AutoConfig.Authorization; auth != nil {
		if s.AutoConfig, err = introtoken.New(*auth); err != nil {
			return s, fmt.Errorf("auto_config.authorization.static: %w", err)
		}
	}
	return s, nil
}

func (a AgentParts) accessSettings(cfg *config.Config, store func() *state.Store) access.Settings {
	c := cfg.ACL
	s := access.Settings{
		Enabled: c.Enabled, Default: defaultLevel(c.DefaultPolicy), Down: c.DownPolicy, ListKeys: c.KeyListPolicy, Node: cfg.Node.Name,
		InitialManagement: string(c.Tokens.InitialManagement.Bytes()), NoBootstrap: c.DisableBootstrap, Report: a.Report,
		PrimaryDatacenter: cfg.Node.PrimaryDatacenter, Primary: a.Resolver.Resolve, PrimaryKnown: a.Resolver.Known,
		ReplicateTokens: c.TokenReplication,
		ReplicationToken: func() string {
			secret, _ := a.Tokens.For(tokens.Replication)
			return secret
		},
		AgentCaller: func(secret string) *acl.Caller {
			if !a.Resolver.IsRecovery(secret) {
				return nil
			}
			if _, known := store().ACLTokenBySecret(nil, secret); known != nil {
				return nil // a token of the cluster in that slot keeps its own rights
			}
			return tokens.RecoveryCaller(cfg.Node.Name, defaultLevel(a.Resolver.DefaultPolicy()))
		},
	}
	if dir := cfg.Node.StateDir(); dir != "" {
		s.ResetFile = filepath.Join(dir, access.BootstrapResetFile)
	}
	return s
}

// defaultLevel returns what a value of acl.default_policy permits.
func defaultLevel(policy string) acl.Level {
	if policy == "allow" {
		return acl.Write
	}
	return acl.Deny
}

func requestLimits(c config.RequestLimits) call.RequestLimits {
	if c.Mode == config.RequestsDisabled {
		return call.RequestLimits{}
	}
	return call.RequestLimits{ReadRate: c.ReadRate, WriteRate: c.WriteRate, Enforce: c.Mode == config.RequestsEnforcing}
}

// Sizes for the limit of a request's body. The limit is at least minBody. If larger
// values or transactions are allowed, it is their size plus bodyRoom for the rest of the
// request.
const (
	minBody  = 1 << 20
	bodyRoom = 256 << 10
)

// requestMemory is how much memory one address may use at least, in multiples of the largest request: the request
// needs it as bytes and decoded.
const requestMemory = 4

func rpcLimits(l config.Limits) rpc.Limits {
	body := max(minBody, max(l.KVMaxValueSize, l.TxnMaxReqLen, l.HTTPMaxBodySize)+bodyRoom)
	total := memory.ForRequests()
	peer := max(total/4, requestMemory*int64(body))
	return rpc.Limits{
		HandshakeTimeout: l.RPCHandshakeTimeout, MaxConnsPerClient: l.RPCMaxConnsPerClient,
		BodyBytes: body, PeerMemory: peer, TotalMemory: max(total, 2*peer),
	}
}
