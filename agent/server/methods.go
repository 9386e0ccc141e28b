package server

import (
	"context"
	"sync/atomic"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/cluster"
	"lictor/agent/server/cluster/verification"
	"lictor/agent/server/consensus"
	"lictor/agent/server/data"
	"lictor/agent/server/fsm"
	"lictor/agent/server/security"
	"lictor/agent/server/state"
	"lictor/agent/server/takeover"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Duties is the part of the leader's duties that the RPC methods need. *leader.Leader implements it. The methods call
// it only while this server is the leader.
type Duties interface {
	data.Duties
	// Room returns how much disk space the servers have left. NoRoom returns the error for a write that is refused for
	// lack of space.
	Room() consensus.Room
	NoRoom() error
}

// RaftParts has what the methods need of Raft and of the leader.
type RaftParts struct {
	Raft     call.Consensus
	State    func() *state.Store // returns the current store; a restore replaces it
	Duties   Duties
	Operator cluster.Operator

	// FSM and AppliedIndex are required only if Config.Verification is enabled. Without FSM, the server writes none of Lictor's
	// notes to the log (see fsm.FSM.TakesNotes).
	FSM          *fsm.FSM
	AppliedIndex func() uint64
}

// Methods combines the RPC methods of one server. Each subject has a subpackage, which gets only the few functions that
// it needs from the others. wire.Methods says which peers may call a method, and the method's own row says what the
// caller's token must permit. A handler can therefore assume that its caller is authorized.
type Methods struct {
	cfg   Config
	raft  RaftParts
	calls *call.Methods
	// Access finds out what callers may do.
	Access   *access.Control
	Data     *data.API
	Security *security.Enforcer
	Takeover *takeover.Manager
	Verifier *verification.Verifier

	// leadersPlan is the leader's last reply, from which Revocations takes its list while this server is behind. It is nil while
	// this server is up to date.
	leadersPlan atomic.Pointer[wire.SecurePlanReply]
}

// newMethods builds the RPC methods of a server. It starts no goroutines. backupTrouble becomes data.Config.BackupTrouble.
func newMethods(cfg Config, raft RaftParts, backupTrouble func() *wire.BackupTrouble) *Methods {
	e, log := &Methods{cfg: cfg, raft: raft}, cfg.Log.Named("server")
	server := call.Server{
		Datacenter: cfg.Datacenter, NodeID: cfg.NodeID, Router: cfg.Router, Consensus: raft.Raft,
		State: raft.State, Lookup: cfg.Lookup, Log: log,
	}
	e.Access = access.New(access.Config{Server: server, Settings: cfg.ACL})
	common := call.Config{
		Server: server, AllServers: e.allServers, HasCertificate: e.hasServerCertificate,
		ListKeys: cfg.ACL.ListKeys, Report: cfg.ACL.Report, CallRemote: e.Access.CallRemote, Refuse: e.refuse,
		DefaultQueryTime: cfg.DefaultQueryTime, MaxQueryTime: cfg.MaxQueryTime,
	}
	if cfg.ACL.Enabled {
		common.Caller = e.Access.Caller
	}
	e.calls = call.New(common)
	e.calls.SetLimits(cfg.RequestLimits)
	e.Access.AddTo(e.calls)
	e.Verifier = verification.New(verification.Config{
		Server: server, Settings: cfg.Verification, Raft: raft.Operator, FSM: raft.FSM, AppliedIndex: raft.AppliedIndex,
	}, e.calls)
	e.Data = data.New(data.Config{
		Server: server, Duties: raft.Duties, Access: e.Access, Remote: cfg.remotePools,
		SessionTTLMin: cfg.SessionTTLMin, NoStreaming: cfg.NoStreaming, Subscribe: cfg.Subscribe,
		FailoverNext: cfg.FailoverNext, FailoverTotal: cfg.FailoverTotal,
		BackupTrouble: backupTrouble,
	}, e.calls)
	cluster.New(cluster.Config{
		Server: server, Node: cfg.ACL.Node, TLS: cfg.TLS, LAN: cfg.LAN, Areas: cfg.Areas,
		Operator: raft.Operator, Access: e.Access, Datacenters: e.Data.Datacenters,
		Monitor: cfg.Monitor, Info: cfg.Info,
	}, e.calls)
	e.Security = security.New(security.Config{
		Server: server, LAN: cfg.LAN, WAN: cfg.WAN, Remote: e.remoteGossip, Raft: raft.Operator, Access: e.Access, Settings: cfg.Security,
		TakesNotes: func() bool { return raft.FSM != nil && raft.FSM.TakesNotes() },
	}, e.calls)
	e.Takeover = takeover.New(takeover.Config{
		Server: server, Raft: raft.Operator,
		Access: cfg.ACL.Enabled, AllowsByDefault: !cfg.ACL.Enabled || cfg.ACL.Default == acl.Write,
	}, e.calls)
	return e
}

// Call calls a method for a user of this agent, from within this process. See call.Methods.
func (e *Methods) Call(ctx context.Context, method string, args, reply any) error {
	return e.calls.CallForUser(ctx, method, args, reply)
}

// Monitor redirects reads and streams when the leader changes, or when this server falls behind. It returns when ctx ends.
func (e *Methods) Monitor(ctx context.Context) error { return e.calls.Monitor(ctx) }

// Observe is one round of Monitor.
func (e *Methods) Observe(ctx context.Context) { e.calls.Observe(ctx) }

// State returns the current store. A restore replaces it.
func (e *Methods) State() *state.Store { return e.raft.State() }

// Measure reports the metrics of the RPC methods and of ACLs. It must be called regularly.
func (e *Methods) Measure() {
	e.calls.Measure()
	e.Access.Measure()
}

// Table returns the method table: all methods, and who may call each of them.
func (e *Methods) Table() rpc.Table { return e.calls.Table() }

// SetRequestLimits replaces the limits for requests.
func (e *Methods) SetRequestLimits(l call.RequestLimits) { e.calls.SetLimits(l) }

// allServers returns the servers in all pools.
func (e *Methods) allServers() []serf.Member {
	all := e.cfg.ServerMembers()
	for _, p := range e.cfg.remotePools() {
		all = append(all, p.ServerMembers()...)
	}
	return all
}

// hasServerCertificate reports whether this server's certificate identifies it as a server to its peers.
func (e *Methods) hasServerCertificate() bool {
	return e.cfg.TLS.RPC().CertRole == tlsutil.RoleServer
}

// refuse returns an error if the disks of the servers have no room for the write msg. While the room is low, only writes that make
// the state larger are refused. With no room, all writes are refused.
func (e *Methods) refuse(msg any) error {
	switch e.raft.Duties.Room() {
	case consensus.RoomEnough:
		return nil
	case consensus.RoomLow:
		if !data.Grows(e.State(), msg) {
			return nil
		}
	}
	return e.raft.Duties.NoRoom()
}

func (e *Methods) remoteGossip() (pools []*gossip.Pool) {
	for _, p := range e.cfg.remotePools() {
		pools = append(pools, p.Pool)
	}
	return pools
}
