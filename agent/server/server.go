// Package server puts the RPC methods of a server together. It has none of its own: each
// subject has a package below this one, with the few functions that it needs of others.
//
// The package gets its gossip pools and its router from the agent, and does not know the
// agent itself. wire.Methods says which peers may call a method, and the right in the
// method's own row what their token must permit. A handler can therefore assume that its
// caller is allowed to call it.
package server

import (
	"context"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/members/areas"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/cluster"
	"lictor/agent/server/consensus"
	"lictor/agent/server/data"
	"lictor/agent/server/security"
	"lictor/agent/server/state"
	"lictor/agent/server/takeover"
	"lictor/agent/telemetry/logs"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Duties is the part of the leader's duties that the methods need. *leader.Leader implements it.
// They call it only while this server is the leader.
type Duties interface {
	data.Duties
	// Room returns how much room the disks of the servers have. NoRoom returns the error
	// for a write for which there is no room.
	Room() consensus.Room
	NoRoom() error
}

// Config configures Methods. All fields are required, except WAN, which is nil if
// federation is off, and fields that have a default.
type Config struct {
	Datacenter string
	NodeID     string
	LAN, WAN   *gossip.Pool
	Areas      *areas.Set // nil has none
	Router     *rpc.Router
	Log        hclog.Logger

	Consensus call.Consensus
	State     func() *state.Store // returns the current store; a restore replaces it
	Duties    Duties
	Operator  cluster.Operator

	ACL access.Settings

	DefaultQueryTime time.Duration      // default_query_time; the default is 300s
	MaxQueryTime     time.Duration      // max_query_time; the default is 600s
	SessionTTLMin    time.Duration      // session_ttl_min; the default is 10s
	RequestLimits    call.RequestLimits // limits.request_limits; the default is no limit

	Security security.Settings

	// Members returns the members of the LAN pool. The caller may change the slice.
	Members func() []serf.Member
	// FailoverNext and FailoverTotal are those of data.Config.
	FailoverNext, FailoverTotal time.Duration
	// NoStreaming turns off the streams over which client agents follow services.
	NoStreaming bool
	// Subscribe opens a stream to a server of the datacenter that the request names.
	Subscribe func(ctx context.Context, attempt int, r *subscribe.Request) (*subscribe.Stream, error)
	// Monitor opens a stream of this agent's own log.
	Monitor func(level string, json bool) (*logs.Stream, error)
	// Info describes this agent.
	Info func() wire.NodeStatus
	// BackupTrouble is that of data.Config.
	BackupTrouble func() *wire.BackupTrouble
}

// Methods has the RPC methods of one server, by subject. Its methods are safe for concurrent use.
type Methods struct {
	cfg   Config
	log   hclog.Logger
	calls *call.Methods
	// Access finds out what callers may do.
	Access   *access.Control
	Data     *data.API
	Security *security.Enforcer
	Takeover *takeover.Manager
}

// New makes the RPC methods of a server. It starts no goroutines.
func New(cfg Config) *Methods {
	e := &Methods{cfg: cfg, log: cfg.Log.Named("server")}
	e.Access = access.New(access.Config{
		Datacenter: cfg.Datacenter, NodeID: cfg.NodeID, Router: cfg.Router, Consensus: cfg.Consensus, State: cfg.State, Settings: cfg.ACL, Log: e.log,
	})
	e.calls = call.New(e.callConfig())
	e.calls.SetLimits(cfg.RequestLimits)
	e.Access.AddTo(e.calls)
	e.Data = data.New(data.Config{
		Datacenter: cfg.Datacenter, Router: cfg.Router, Consensus: cfg.Consensus, State: cfg.State, Duties: cfg.Duties, Access: e.Access, Remote: e.remotePools, Log: e.log,
		SessionTTLMin: cfg.SessionTTLMin, NoStreaming: cfg.NoStreaming, Subscribe: cfg.Subscribe, FailoverNext: cfg.FailoverNext, FailoverTotal: cfg.FailoverTotal,
		BackupTrouble: cfg.BackupTrouble,
	}, e.calls)
	cluster.New(cluster.Config{
		Datacenter: cfg.Datacenter, Node: cfg.ACL.Node, NodeID: cfg.NodeID, TLS: cfg.Security.TLS, LAN: cfg.LAN, Members: cfg.Members, Areas: cfg.Areas,
		Router: cfg.Router, Consensus: cfg.Consensus, Operator: cfg.Operator, State: cfg.State, Access: e.Access, Datacenters: e.Data.Datacenters,
		Monitor: cfg.Monitor, Info: cfg.Info, Log: e.log,
	}, e.calls)
	e.Security = security.New(security.Config{
		Datacenter: cfg.Datacenter, NodeID: cfg.NodeID, LAN: cfg.LAN, WAN: cfg.WAN, Members: cfg.Members, Remote: e.remoteGossip, Router: cfg.Router,
		Consensus: cfg.Consensus, Raft: cfg.Operator, State: cfg.State, Access: e.Access, Settings: cfg.Security, Log: e.log,
	}, e.calls)
	e.Takeover = takeover.New(takeover.Config{
		Datacenter: cfg.Datacenter, Router: cfg.Router, Consensus: cfg.Consensus, State: cfg.State, Raft: cfg.Operator,
		Members: cfg.Members, Access: cfg.ACL.Enabled, AllowsByDefault: !cfg.ACL.Enabled || cfg.ACL.Default == acl.Write, Log: e.log,
	}, e.calls)
	return e
}

// callConfig returns what all methods have in common.
func (e *Methods) callConfig() call.Config {
	c := call.Config{
		Datacenter: e.cfg.Datacenter, NodeID: e.cfg.NodeID, Router: e.cfg.Router, Consensus: e.cfg.Consensus, State: e.cfg.State, Log: e.log,
		Members: e.cfg.Members, Everyone: e.everyMember, HasCertificate: e.hasServerCertificate,
		ListKeys: e.cfg.ACL.ListKeys, Report: e.cfg.ACL.Report, CallRemote: e.Access.CallRemote, Refuse: e.refuse,
		DefaultQueryTime: e.cfg.DefaultQueryTime, MaxQueryTime: e.cfg.MaxQueryTime,
	}
	if e.cfg.ACL.Enabled {
		c.Caller = e.Access.Caller
	}
	return c
}

// Call calls a method for a user of this agent, from within this process. See call.Methods.
func (e *Methods) Call(ctx context.Context, method string, args, reply any) error {
	return e.calls.CallForUser(ctx, method, args, reply)
}

// Table returns the method table: all methods, and who may call each of them.
func (e *Methods) Table() rpc.Table { return e.calls.Table() }

// SetRequestLimits replaces the limits for requests.
func (e *Methods) SetRequestLimits(l call.RequestLimits) { e.calls.SetLimits(l) }

// everyMember returns the members of all pools: agents of this datacenter, and servers of the others.
func (e *Methods) everyMember() []serf.Member {
	all := e.cfg.Members()
	for _, p := range e.remotePools() {
		all = append(all, p.Members()...)
	}
	return all
}

// hasServerCertificate reports whether other servers can see from the certificate of this one that
// it is a server.
func (e *Methods) hasServerCertificate() bool {
	return e.cfg.Security.TLS.RPC().CertRole == tlsutil.RoleServer
}

// refuse returns an error if the disks of the servers have no room for the write msg.
func (e *Methods) refuse(msg any) error {
	switch e.cfg.Duties.Room() {
	case consensus.RoomEnough:
		return nil
	case consensus.RoomLow:
		if !data.Grows(e.cfg.State(), msg) {
			return nil
		}
	}
	return e.cfg.Duties.NoRoom()
}

// remotePools returns the gossip pools that have servers of other datacenters.
func (e *Methods) remotePools() (pools []data.Pool) {
	if e.cfg.WAN != nil {
		pools = append(pools, data.Pool{Area: data.WANArea, Pool: e.cfg.WAN})
	}
	for _, l := range e.cfg.Areas.Links() {
		pools = append(pools, data.Pool{Area: l.Area().ID, Pool: l.Pool})
	}
	return pools
}

func (e *Methods) remoteGossip() (pools []*gossip.Pool) {
	for _, p := range e.remotePools() {
		pools = append(pools, p.Pool)
	}
	return pools
}
