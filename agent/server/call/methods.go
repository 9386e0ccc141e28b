// Package call builds the RPC methods of a server, and answers their calls.
//
// Packages such as data describe each of their methods in one row: its name, what the caller's token must permit, how a
// request is validated, and the typed function that answers. This package does the work that all methods have in common. It
// applies rights and limits, forwards a call to the leader or to another datacenter, reads with the consistency that the
// caller wants, waits for changes, and writes through Raft. Its only own method is Status.WriteMark.
package call

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/internal/limit"
	"lictor/internal/limit/loglimit"
	rpcroute "lictor/rpc/client/route"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// Consensus is the part of Raft that methods need. *consensus.Node implements it.
type Consensus interface {
	// Servers returns the Raft configuration.
	Servers() []raft.Server
	IsLeader() bool
	// Leader returns the RPC address and the id of the leader. Both are "" if there is none.
	Leader() (addr, id string)
	// LeaderChanged returns a channel that is closed when Leader, IsLeader or ReadyForConsistentReads may have changed.
	LeaderChanged() <-chan struct{}
	// Apply commits a log entry and returns the result of the state machine. The error
	// wire.ErrNoLeader means that the entry is not in the log, and will never be.
	Apply(ctx context.Context, t fsm.MessageType, msg any) (any, error)
	// ApplyEntry is like Apply, for an encoded entry.
	ApplyEntry(ctx context.Context, entry []byte) (any, error)
	// VerifyLeader returns nil if a majority has confirmed that this server is the leader.
	VerifyLeader(ctx context.Context) error
	ReadyForConsistentReads() bool
	// ReadyTerm returns the current term if ReadyForConsistentReads is true, or else 0, and the commit index.
	ReadyTerm() (term, committed uint64)
	// HoldsLease reports whether this server is the leader, and no other server can have been elected.
	HoldsLease() bool
	// Age returns the time since this server was last up to date, or math.MaxInt64 if its state must not be used.
	Age() time.Duration
	// Behind reports whether this server is a follower that does not keep up with the leader, or cannot write its log.
	Behind() bool
	// CaughtUp reports whether this server has caught up with the leader since it started.
	CaughtUp() bool
}

// Server has the parts of a server that all packages with methods need.
type Server struct {
	Datacenter string
	NodeID     string
	Router     *rpcroute.Router
	Consensus  Consensus
	State      func() *state.Store // returns the current store; a restore replaces it
	Log        hclog.Logger
	OnLimit    limit.Reporter // for refusals that are not the error of a call; may be nil
	// Lookup finds the members of the LAN pool.
	members.Lookup
}

// Config configures Methods. All fields are required, unless their comment says what nil means.
type Config struct {
	Server
	// AllServers returns the members that are servers, of all datacenters.
	AllServers func() []serf.Member
	// HasCertificate reports whether this server has a certificate that proves its role to other servers.
	HasCertificate func() bool

	// AdmitPeer returns an error if a peer may call no method, although its connection is open. It may be nil.
	AdmitPeer func(context.Context, rpcserver.Peer) error

	// Caller returns the rights of a token. It adds channels to ws that are closed when the token may have changed. Caller
	// is nil if there is no access control.
	Caller func(ctx context.Context, ws state.WatchSet, secret string) (*acl.Caller, error)
	// OwnsNode reports whether a key is that of the member that owns a node. If not, advice may say what to do.
	OwnsNode func(s *state.Store, ws state.WatchSet, key, node string) (owns bool, advice string)
	// ListKeys is acl.enable_key_list_policy.
	ListKeys bool
	// Report gets all decisions in report mode. It may be nil.
	Report *acl.Report
	// CallRemote calls a method in another datacenter for a user. It removes secrets that must not leave this datacenter.
	CallRemote func(ctx context.Context, method string, args, reply any, o rpcroute.CallOptions) error
	// Refuse returns an error if there is no room on disk for a write.
	Refuse func(msg any) error
	// FSM remembers the writes with an ID. If it is nil, the server takes no IDs.
	FSM *fsm.FSM
	// ReplayTxn makes the reply to a transaction from the remembered result of its entry.
	ReplayTxn func(a *Asker, req *wire.TxnRequest, result, reply *wire.TxnResponse) error

	DefaultQueryTime time.Duration // default_query_time; the default is 300s
	MaxQueryTime     time.Duration // max_query_time; the default is 600s
	// OnRequestLimit is called for each request that the RequestLimits refuse. It may be nil.
	OnRequestLimit func(method string)
}

// Methods has the RPC methods of one server. It is safe for concurrent use after the last call of Add.
type Methods struct {
	cfg      Config
	rows     map[string]Method
	blocked  blockedQueries
	queries  atomic.Int64                   // number of reads since the last call of Measure
	limiter  atomic.Pointer[requestLimiter] // nil if there is no limit for requests
	logLimit loglimit.Limiter               // limits log lines that callers can cause
	started  time.Time
	pending  pendingWrites
	forUsers rpcroute.Writer // gives IDs to the writes of this agent's users

	// Monitor keeps these up to date. monitor.go explains the states.
	leader   watched[leadership]
	relay    watched[peer] // the server that answers stale reads in place of this one: see Relay
	cutOff   watched[bool] // without a leader or a majority for longer than an election takes: see isCutOff
	outdated watched[bool] // cut off, or the state is too old: see Outdated
	// preferOtherServer is true if this server is behind, or is cut off while the other servers have a leader.
	preferOtherServer atomic.Bool
}

// New returns an empty set of methods. The caller fills it with Add.
func New(cfg Config) *Methods {
	cfg.DefaultQueryTime = cmp.Or(cfg.DefaultQueryTime, defaultQueryTime)
	cfg.MaxQueryTime = cmp.Or(cfg.MaxQueryTime, maxQueryTime)
	ms := &Methods{cfg: cfg, rows: map[string]Method{}, started: time.Now()}
	ms.pending.left = map[[16]byte]chan struct{}{}
	ms.forUsers = rpcroute.Writer{Datacenter: cfg.Datacenter, Send: ms.Call, ServersTakeIDs: ms.storesIDs}
	ms.leader.set(leadership{})
	ms.relay.set(peer{})
	ms.cutOff.set(false)
	ms.outdated.set(false)
	return ms
}

// Add adds methods. It panics if a method does not say what the caller's token must permit.
func (ms *Methods) Add(methods ...Method) {
	for _, m := range methods {
		if !m.right.isSet() {
			panic(fmt.Sprintf("call: the row of %s does not say what a token must permit", m.Name))
		}
		ms.rows[m.Name] = m
	}
}

// Change wraps the handler of a method. That affects only calls over the network.
func (ms *Methods) Change(name string, wrap func(next rpcserver.Handler) rpcserver.Handler) {
	m, ok := ms.rows[name]
	if !ok {
		panic("call: there is no method " + name)
	}
	m.Handle = wrap(m.Handle)
	ms.rows[name] = m
}

// Table returns the method table: all methods, and who may call each of them.
func (ms *Methods) Table() rpcserver.Table {
	t := make(rpcserver.Table, len(ms.rows))
	for name, m := range ms.rows {
		limited := func(ctx context.Context, c *rpcserver.Call) error {
			if err := ms.admitCall(ctx, name, c); err != nil {
				return err
			}
			return m.Handle(context.WithValue(ctx, overNetworkKey{}, true), c)
		}
		t[name] = rpcserver.Row{Access: wire.Methods[name].Access, Handle: limited, Stream: m.Stream, Body: m.Body}
	}
	return t
}

// admitCall returns an error if a call exceeds the request limits, or if the trust that has opened its connection is no longer enough.
func (ms *Methods) admitCall(ctx context.Context, method string, c *rpcserver.Call) error {
	if err := ms.Admit(method, c.Peer.IP()); err != nil {
		return err
	}
	if ms.cfg.AdmitPeer != nil {
		if err := ms.cfg.AdmitPeer(ctx, c.Peer); err != nil {
			return err
		}
	}
	return checkGuarded(c)
}

// checkGuarded returns an error if a method has wire.Facts.Guarded, and its caller could not open the connection again.
func checkGuarded(c *rpcserver.Call) error {
	if !wire.Methods[c.Method].Guarded {
		return nil
	}
	return c.StillAccepted()
}

// Call calls a method from within this process. It encodes nothing, and uses the network only if another server must answer.
// args is the request or a pointer to it; Call does not change it. reply is a pointer to the reply, or nil. The reply may
// share data with the state store, so the caller must not change that data.
//
// The request limits do not apply, because the call is part of another request, or one of the server's own duties.
func (ms *Methods) Call(ctx context.Context, method string, args, reply any) error {
	m, ok := ms.rows[method]
	if !ok || m.call == nil {
		return fmt.Errorf("%w %s", wire.ErrNoMethod, method)
	}
	return m.call(ctx, args, reply)
}

// CallForUser is like Call, for a user of this agent. The limits for requests apply, and a write gets an ID.
func (ms *Methods) CallForUser(ctx context.Context, method string, args, reply any) error {
	if err := ms.Admit(method, netip.Addr{}); err != nil {
		return err
	}
	return ms.forUsers.Call(ctx, method, args, reply)
}

// Here reports whether dc names this server's datacenter. An empty name does. The comparison ignores case, because a request may
// spell the name in any way.
func (ms *Methods) Here(dc string) bool { return dc == "" || wire.SameName(dc, ms.cfg.Datacenter) }

// AllServers returns the members that are servers, of all datacenters.
func (ms *Methods) AllServers() []serf.Member { return ms.cfg.AllServers() }

// HasCertificate reports whether this server has a certificate that proves its role to other servers.
func (ms *Methods) HasCertificate() bool { return ms.cfg.HasCertificate() }

// Measure publishes the number of reads since its last call. It must be called regularly. Updating the metric for each read
// would add more than 1% to the cost of a read.
func (ms *Methods) Measure() {
	metrics.IncrCounter([]string{"rpc", "query"}, float32(ms.queries.Swap(0)))
}
