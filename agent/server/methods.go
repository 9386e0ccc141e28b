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
	"lictor/agent/server/consensus/storage"
	"lictor/agent/server/data"
	"lictor/agent/server/fsm"
	"lictor/agent/server/fsm/oldformat"
	"lictor/agent/server/state"
	"lictor/agent/server/takeover"
	"lictor/agent/server/trust"
	"lictor/gossip"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Duties is the part of the leader's duties that the RPC methods need. *leader.Leader implements it. The methods call
// it only while this server is the leader.
type Duties interface {
	data.Duties
	// DiskPressure returns how full the servers' disks are. DiskFullError returns the error for a write that is refused for
	// lack of space.
	DiskPressure() storage.DiskPressure
	DiskFullError() error
}

// RaftParts has what the methods need of Raft and of the leader.
type RaftParts struct {
	Raft     call.Consensus
	State    func() *state.Store // returns the current store; a restore replaces it
	Duties   Duties
	Operator cluster.Operator
	// AppliedIndex returns the index of the last log entry that this server has applied.
	AppliedIndex func() uint64

	// FSM is required only if Config.Verification is enabled. Without FSM, the server writes no notes, which
	// are the records about the cluster that only Lictor keeps in the log (see fsm.FSM.MayWriteNotes).
	FSM *fsm.FSM
}

// Methods combines the RPC methods of one server. Each subject has a subpackage, which gets only the few functions that it
// needs from the others. wire.Methods says which peers may call a method, and the method's row in the table of its subpackage
// says what the caller's token must permit. A handler can therefore assume that its caller is authorized.
type Methods struct {
	cfg   Config
	raft  RaftParts
	calls *call.Methods
	// Access finds out what callers may do.
	Access   *access.ACLSystem
	Data     *data.API
	Trust    *trust.Parts
	Takeover *takeover.Manager
	Verifier *verification.Verifier

	// relayedPlan is the last encryption plan that another server, usually the leader, has sent. Revocations takes its list
	// from there while this server lags behind the leader. It is nil while this server is up to date.
	relayedPlan atomic.Pointer[wire.SecurePlanReply]
}

// newMethods builds the RPC methods of a server. It starts no goroutines. backupProblem reports when backups are configured,
// but are not being made.
func newMethods(cfg Config, raft RaftParts, backupProblem func() *wire.BackupTrouble) *Methods {
	m, log := &Methods{cfg: cfg, raft: raft}, cfg.Log.Named("server")
	server := call.Server{
		Datacenter: cfg.Datacenter, NodeID: cfg.NodeID, Router: cfg.Router, Consensus: raft.Raft,
		State: raft.State, Lookup: cfg.Lookup, Log: log, OnLimit: cfg.Port.OnLimit,
	}
	mayWriteNotes := func() bool { return raft.FSM != nil && raft.FSM.MayWriteNotes() }
	migration := &oldformat.Migration{
		State: raft.State, Log: log,
		SetTokens: func(ctx context.Context, req *state.ACLTokenSetRequest) error {
			_, err := raft.Raft.Apply(ctx, fsm.ACLToken, req)
			return err
		},
		WriteNotes: func(ctx context.Context, changes ...state.MetadataChange) error {
			return m.calls.WriteNotes(ctx, changes...) // calls is built below
		},
	}
	control := access.Config{Server: server, Settings: cfg.ACL, MayWriteNotes: mayWriteNotes, Migrate: migration.Migrate}
	if cfg.LAN != nil {
		control.Query = func(name string, payload []byte) error {
			_, err := cfg.LAN.Query(name, payload, nil)
			return err
		}
	}
	m.Access = access.New(control)
	common := call.Config{
		Server: server, AllServers: m.allServers, HasCertificate: m.hasServerCertificate,
		ListKeys: cfg.ACL.ListKeys, Report: cfg.ACL.Report, CallRemote: m.Access.CallRemote, Refuse: m.checkDiskSpace,
		FSM: raft.FSM, ReplayTxn: data.ReplayTxn, OnRequestLimit: cfg.OnRequestLimit,
		DefaultQueryTime: cfg.DefaultQueryTime, MaxQueryTime: cfg.MaxQueryTime,
	}
	common.AdmitPeer = func(ctx context.Context, peer rpcserver.Peer) error {
		return m.Trust.Statements.AdmitRemote(ctx, peer) // Trust is built below
	}
	if cfg.ACL.Enabled {
		common.Caller = m.Access.Caller
		common.OwnsNode = func(s *state.Store, ws state.WatchSet, key, node string) (bool, string) {
			return m.Trust.Certificates.OwnsNode(s, ws, key, node) // Trust is built below
		}
	}
	m.calls = call.New(common)
	m.calls.SetLimits(cfg.RequestLimits)
	m.calls.Add(m.calls.WriteMarkMethod())
	m.Access.AddTo(m.calls)
	m.Verifier = verification.New(verification.Config{
		Server: server, Settings: cfg.Verification, Raft: raft.Operator, FSM: raft.FSM, AppliedIndex: raft.AppliedIndex,
	}, m.calls)
	m.Data = data.New(data.Config{
		Server: server, Duties: raft.Duties, Access: m.Access, Remote: cfg.remotePools,
		SessionTTLMin: cfg.SessionTTLMin, NoStreaming: cfg.NoStreaming, Subscribe: cfg.Subscribe,
		FailoverNext: cfg.FailoverNext, FailoverTotal: cfg.FailoverTotal,
		BackupProblem: backupProblem, MaxResponse: cfg.Port.Limits.ReplyBytes, OpenCalls: cfg.Port.Calls, OnLimit: cfg.Port.OnLimit,
	}, m.calls)
	cluster.New(cluster.Config{
		Server: server, Node: cfg.ACL.Node, TLS: cfg.TLS, LAN: cfg.LAN, Areas: cfg.Areas,
		Operator: raft.Operator, Access: m.Access,
		Monitor: cfg.Monitor, Info: cfg.Info,
	}, m.calls)
	m.Trust = trust.New(trust.Config{
		Server: server, LAN: cfg.LAN, WAN: cfg.WAN, Remote: m.remoteGossip, Raft: raft.Operator, Access: m.Access, Settings: cfg.Trust,
		MayWriteNotes: mayWriteNotes, Migrate: migration.Migrate, AppliedIndex: raft.AppliedIndex,
	}, m.calls)
	allowsByDefault := !cfg.ACL.Enabled || cfg.ACL.Default == acl.Write
	if cfg.IntentionPolicy != "" {
		allowsByDefault = cfg.IntentionPolicy == "allow"
	}
	m.Takeover = takeover.New(takeover.Config{
		Server: server, Raft: raft.Operator, FinishIfSigning: m.Trust.CA.FinishIfSigning,
		Access: cfg.ACL.Enabled, AllowsByDefault: allowsByDefault,
	}, m.calls)
	return m
}

// Call calls a method for a user of this agent, from within this process. See call.Methods.
func (m *Methods) Call(ctx context.Context, method string, args, reply any) error {
	return m.calls.CallForUser(ctx, method, args, reply)
}

// Monitor redirects reads and streams when the leader changes, or when this server falls behind. It returns when ctx ends.
func (m *Methods) Monitor(ctx context.Context) error { return m.calls.Monitor(ctx) }

// Observe is one round of Monitor.
func (m *Methods) Observe(ctx context.Context) { m.calls.Observe(ctx) }

// State returns the current store. A restore replaces it.
func (m *Methods) State() *state.Store { return m.raft.State() }

// Measure reports the metrics of the RPC methods and of ACLs. It must be called regularly.
func (m *Methods) Measure() {
	m.calls.Measure()
	m.Access.Measure()
}

// Table returns the method table: all methods, and who may call each of them.
func (m *Methods) Table() rpcserver.Table { return m.calls.Table() }

// SetRequestLimits replaces the limits for requests.
func (m *Methods) SetRequestLimits(l call.RequestLimits) { m.calls.SetLimits(l) }

// allServers returns the servers in all pools.
func (m *Methods) allServers() []serf.Member {
	all := m.cfg.ServerMembers()
	for _, p := range m.cfg.remotePools() {
		all = append(all, p.ServerMembers()...)
	}
	return all
}

// hasServerCertificate reports whether this server's certificate identifies it as a server to its peers.
func (m *Methods) hasServerCertificate() bool {
	return m.cfg.TLS.RPC().CertRole == tlsutil.RoleServer
}

// checkDiskSpace returns an error if the disks of the servers have no room for the write msg. Under high pressure, only writes
// that make the state larger are refused. Under critical pressure, all writes are refused.
func (m *Methods) checkDiskSpace(msg any) error {
	switch m.raft.Duties.DiskPressure() {
	case storage.PressureNone:
		return nil
	case storage.PressureHigh:
		if _, isSeal := msg.(*fsm.TombstoneRequest); isSeal || !data.Grows(m.State(), msg) {
			return nil
		}
	}
	return m.raft.Duties.DiskFullError()
}

func (m *Methods) remoteGossip() (pools []*gossip.Pool) {
	for _, p := range m.cfg.remotePools() {
		pools = append(pools, p.Pool)
	}
	return pools
}
