package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/agent/acl/introtoken"
	"lictor/agent/acl/tokens"
	"lictor/agent/members"
	"lictor/agent/members/areas"
	"lictor/agent/server/access"
	"lictor/agent/server/consensus"
	"lictor/agent/server/data"
	"lictor/agent/server/leader"
	"lictor/agent/server/snapshots"
	"lictor/agent/server/state"
	"lictor/agent/server/trust"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/agent/telemetry"
	"lictor/agent/telemetry/logs"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// AgentParts holds the parts of an agent that its server uses. All fields are required, unless their comment allows nil.
type AgentParts struct {
	NodeID string
	Log    hclog.Logger
	TLS    *tlsutil.Configurator
	Router *rpcroute.Router
	Conns  *rpcclient.Pool
	// Lookup finds the members of the LAN pool.
	members.Lookup
	// TriedJoin reports whether the agent has tried each address of retry_join, and JoinedAll whether each one has answered.
	TriedJoin, JoinedAll func() bool

	// OpenLog does not need the fields below.

	LAN, WAN  *gossip.Pool // WAN is nil if federation is off
	Areas     *areas.Set
	Directory *members.Directory

	Tokens   *tokens.Slots
	Resolver *tokens.Resolver // asks the primary datacenter about tokens
	Report   *acl.Report

	// Rejoins is set if the agent has no data_dir, and joins the servers that it knew before it started again.
	Rejoins bool
	// DevCA is the CA of an agent with -dev, and nil otherwise.
	DevCA *authority.Authority
	// StoredRevocations returns the revocations that came with the last certificate of the agent. It may be nil.
	StoredRevocations func() []*wire.Revocation
	// The next seven functions are described in trust.Settings.
	SeenStatement    func() *roster.Statement
	ManualCAs        func() []byte
	RotateKeysEvery  func() time.Duration
	Encryption       func(context.Context) ([]wire.EncryptionRow, error)
	EncryptionOf     func(context.Context, func(*wire.EncryptionRow) bool) ([]wire.EncryptionRow, error)
	LocalEncryption  func() wire.EncryptionRow
	VerifyEncryption func(context.Context) ([]byte, error)

	// Subscribe opens a stream to a server of the datacenter that the request names.
	Subscribe func(ctx context.Context, attempt int, r *subscribe.Request) (*subscribe.Stream, error)
	// Monitor opens a stream of this agent's own log.
	Monitor func(level string, json bool) (*logs.Stream, error)
	// Info describes this agent.
	Info func() wire.NodeStatus
	// AgentProblems returns the problems that the agent finds in itself. It may be nil.
	AgentProblems func() wire.Problems
	// Memory is the agent's budget for requests, and OnLimit learns of each refusal by a limit. Both may be nil.
	Memory  *rpc.Budget
	OnLimit limit.Reporter
	// OpenConns and OpenCalls are the counts that the RPC port shares with the agent's other ports.
	OpenConns *connlimit.Conns
	OpenCalls *connlimit.Calls
	// OnRequestLimit is called for each request that limits.request_limits refuses. It may be nil.
	OnRequestLimit func(method string)
	// Announce makes the agent update its gossip tags soon.
	Announce func()
	// CloseRefused closes the connections to this agent that the current TLS settings would refuse.
	CloseRefused func()
}

// Configure returns the configuration for the server of an agent.
func Configure(a AgentParts, s Settings, raftLog *RaftLog) (Config, error) {
	trustConfig, err := a.trustSettings(s)
	if err != nil {
		return Config{}, err
	}
	return Config{
		AgentParts: a, Datacenter: s.Datacenter, RaftLog: raftLog,
		Leader: a.leaderConfig(s, trustConfig),
		Snapshots: snapshots.Config{
			Node: s.Node, DataDir: s.DataDir, HoldTimeout: s.RPCHoldTimeout, Dial: a.snapshotDialer(s.Datacenter), OnLimit: a.OnLimit,
		},
		Backup: s.Reloadable.Backup,
		Port: rpcserver.Config{
			Limits: rpcLimits(s.Reloadable.Port), Log: a.Log.Named("rpc"),
			AddrRoles: a.Directory.Roles, NameOf: a.Directory.Name, MayRunConsul: a.Directory.MayRunConsul, Gossip: a.Areas.Accept,
			Open: a.gossipAcceptsPlaintext, Memory: a.Memory, OnLimit: a.OnLimit, Conns: a.OpenConns, Calls: a.OpenCalls,
		},
		ACL:              a.accessSettings(s, raftLog.FSM.State),
		Trust:            trustConfig,
		Verification:     s.Verification,
		DefaultQueryTime: s.DefaultQueryTime,
		MaxQueryTime:     s.MaxQueryTime,
		SessionTTLMin:    s.SessionTTLMin,
		IntentionPolicy:  s.IntentionPolicy,
		LeaveDrainTime:   s.LeaveDrainTime,
		RequestLimits:    s.Reloadable.Requests,
		NoStreaming:      !s.Streaming,
	}, nil
}

func (a AgentParts) gossipAcceptsPlaintext() bool {
	verifiesIncoming, _ := a.LAN.Verifies()
	return !verifiesIncoming
}

// raftConfig completes s.Raft with the functions through which Raft reaches the other servers, and looks them up in gossip.
func (a AgentParts) raftConfig(s Settings) consensus.Config {
	dc := s.Datacenter
	addrs := &raftAddrs{
		members: a.ServerMembers, asked: map[addrCheck]addrCheckResult{},
		ask: func(ctx context.Context, addr string) (string, error) {
			var status wire.NodeStatus
			err := a.Router.CallServer(ctx, dc, addr, wire.MethodInternalAgentInfo, &wire.DCSpecificRequest{Datacenter: dc}, &status)
			return status.ID, err
		},
	}
	rc := s.Raft
	rc.NodeID, rc.DataDir, rc.Settings, rc.Bootstrap = a.NodeID, s.DataDir, s.Reloadable.Raft, a.bootstrap(s)
	rc.Resolve = addrs.find
	rc.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		return a.Router.Dial(ctx, dc, addr, rpc.ByteRaft)
	}
	rc.NoPreVote = func(id string) bool {
		return slices.ContainsFunc(members.Servers(a.ServerMembers()), func(m members.Member) bool {
			return m.ID == id && !m.PreVote()
		})
	}
	rc.ElectionTimeoutOf = func(id string) (timeout time.Duration) {
		for _, m := range members.Servers(a.ServerMembers()) {
			// A renamed server has two gossip members with the same ID. The timeout of the live member takes precedence.
			takesPrecedence := m.Alive() || timeout == 0
			if m.ID == id && takesPrecedence {
				timeout = m.ElectionTimeout
			}
		}
		return timeout
	}
	rc.LastIndex = func(ctx context.Context, addr string) (uint64, error) {
		var stats wire.RaftStats
		err := a.Router.CallServer(ctx, dc, addr, wire.MethodStatusRaftStats, &wire.Empty{}, &stats)
		return stats.LastIndex, err
	}
	rc.CheckDisk = func(ctx context.Context, addr string) error {
		runsLictor := func(m members.Member) bool { return m.RPCAddr.String() == addr && m.IsLictor() }
		if !slices.ContainsFunc(members.Servers(a.ServerMembers()), runsLictor) {
			return errors.ErrUnsupported
		}
		err := a.Router.CallServer(ctx, dc, addr, wire.MethodStatusProbeDisk, &wire.Empty{}, &wire.Empty{})
		if wire.LacksMethod(err) {
			return errors.ErrUnsupported
		}
		return err
	}
	return rc
}

// leaderConfig returns the settings of the leader's duties.
func (a AgentParts) leaderConfig(s Settings, certs trust.Settings) leader.Config {
	lc := leader.Config{
		Node: s.Node, NodeID: a.NodeID, Datacenter: s.Datacenter, Bootstrap: s.Bootstrap,
		LAN: a.LAN, Contacts: a.LAN, Events: leader.PoolEvents(a.LAN),
		Remote: func() (pools []leader.Gossip) {
			for _, p := range a.remotePools() {
				pools = append(pools, p.Pool)
			}
			return pools
		},
		Call: func(ctx context.Context, addr, method string, args, reply any) error {
			return a.Router.CallServer(ctx, s.Datacenter, addr, method, args, reply)
		},
		Autopilot: s.Autopilot,
		Ended:     telemetry.NotLeading,
		Times:     leader.Times{Reconnect: s.ReconnectTimeoutLAN},
		Log:       a.Log,
	}
	if ca := certs.Authority; ca != nil {
		lc.CARoot = func() (*wire.CARoot, error) { return ca.First(certs.BasicTrial(s.Datacenter)) }
	}
	return lc
}

// snapshotDialer returns a function that opens a snapshot connection to a server. A server that does not know the
// caller's address closes such a connection without an answer. So for another datacenter, an ordinary RPC comes first,
// only for its side effect: if that RPC is refused, this server announces its address there (see rpcclient.Introducer).
func (a AgentParts) snapshotDialer(ownDC string) func(ctx context.Context, dc, addr string) (net.Conn, error) {
	return func(ctx context.Context, dc, addr string) (net.Conn, error) {
		if dc != ownDC {
			err := a.Router.CallServer(ctx, dc, addr, wire.MethodCatalogListDatacenters, &wire.Empty{}, new([]string))
			if rpc.NotSent(err) {
				return nil, err
			}
		}
		return a.Router.Dial(ctx, dc, addr, rpc.ByteSnapshot)
	}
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

func (a AgentParts) trustSettings(s Settings) (settings trust.Settings, err error) {
	settings = trust.Settings{
		Settings:        s.Certificates,
		Datacenters:     secureplan.Memory{ForgetAfter: s.ReconnectTimeoutWAN},
		Source:          s.Source,
		PlaintextDev:    s.PlaintextDev,
		RotateKeysEvery: a.RotateKeysEvery,
		Encryption:      a.Encryption, EncryptionOf: a.EncryptionOf, LocalEncryption: a.LocalEncryption, VerifyEncryption: a.VerifyEncryption,
	}
	settings.TLS, settings.ManualCAs, settings.SeenStatement = a.TLS, a.ManualCAs, a.SeenStatement
	if s.DataDir != "" {
		settings.Datacenters.File = filepath.Join(s.DataDir, "serf", "datacenters.json")
	}
	if s.CA != nil {
		settings.Authority = cmp.Or(a.DevCA, authority.NewWith(s.DataDir, *s.CA))
	}
	if s.IntroTokens != nil {
		settings.AutoConfig, err = introtoken.New(*s.IntroTokens)
		if err != nil {
			return settings, fmt.Errorf("auto_config.authorization.static: %w", err)
		}
	}
	return settings, nil
}

func (a AgentParts) accessSettings(s Settings, store func() *state.Store) access.Settings {
	ac := s.ACL
	ac.Node, ac.Report = s.Node, a.Report
	ac.Primary, ac.PrimaryKnown = a.Resolver.Resolve, a.Resolver.Known
	ac.ReplicationToken = func() string {
		secret, _ := a.Tokens.For(tokens.Replication)
		return secret
	}
	// The agent's recovery token is in the configuration and not in the state, so the server must be told what it permits.
	ac.AgentCaller = func(secret string) *acl.Caller {
		if !a.Resolver.IsRecovery(secret) {
			return nil
		}
		if _, token := store().ACLTokenBySecret(nil, secret); token != nil {
			return nil // the recovery token is also a token of the cluster, and keeps that token's rights
		}
		return tokens.RecoveryCaller(s.Node, DefaultLevel(a.Resolver.DefaultPolicy()))
	}
	if s.DataDir != "" {
		ac.ResetFile = filepath.Join(s.DataDir, access.BootstrapResetFile)
	}
	return ac
}

// DefaultLevel returns what a value of acl.default_policy permits.
func DefaultLevel(policy string) acl.Level {
	if policy == "allow" {
		return acl.Write
	}
	return acl.Deny
}
