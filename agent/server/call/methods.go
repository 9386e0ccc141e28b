// Package call makes the RPC methods of a server, and answers calls of them.
//
// Packages such as data describe each of their methods in one row: its name, what the caller's token must
// permit, what a request must have, and the typed function that answers. This package does what all
// methods have in common. It applies rights and limits, forwards a call to the leader or to another
// datacenter, reads with the consistency that the caller wants, waits for changes, and writes through
// Raft. It knows no method.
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
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/loglimit"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// Consensus is the part of Raft that methods need. *consensus.Node implements it.
type Consensus interface {
	IsLeader() bool
	// Leader returns the RPC address and the id of the leader. Both are "" if there is none.
	Leader() (addr, id string)
	// Apply commits a log entry and returns the result of the state machine. The error
	// wire.ErrNoLeader means that the entry is not in the log, and will never be.
	Apply(ctx context.Context, t fsm.MessageType, msg any) (any, error)
	// ApplyEntry is like Apply, for an encoded entry.
	ApplyEntry(ctx context.Context, entry []byte) (any, error)
	// VerifyLeader returns nil if a majority has confirmed that this server is the leader.
	VerifyLeader(ctx context.Context) error
	ReadyForConsistentReads() bool
	// LastContact returns the time since this server heard from the leader. Age returns how old its
	// state can be, or math.MaxInt64 if the state must not be used.
	LastContact() time.Duration
	Age() time.Duration
	// CaughtUp reports whether this server has caught up with the leader since it started.
	CaughtUp() bool
}

// Server is what the methods of every subject need of the server that answers them.
type Server struct {
	Datacenter string
	NodeID     string
	Router     *rpc.Router
	Consensus  Consensus
	State      func() *state.Store  // returns the current store; a restore replaces it
	Members    func() []serf.Member // of the LAN pool; the caller may change the slice
	Log        hclog.Logger
}

// Config configures Methods. All fields are required, except those that say what nil does.
type Config struct {
	Server
	// Everyone returns Members, and the servers of all other datacenters.
	Everyone func() []serf.Member
	// HasCertificate reports whether other servers can see from the certificate of this one that it is
	// a server.
	HasCertificate func() bool

	// Caller returns the rights of a token, and adds channels to ws that are closed when they may have
	// changed. It is nil if there is no access control.
	Caller func(ctx context.Context, ws state.WatchSet, secret string) (*acl.Caller, error)
	// ListKeys is acl.enable_key_list_policy.
	ListKeys bool
	// Report gets all decisions in report mode. It may be nil.
	Report *acl.Report
	// CallRemote calls a method of another datacenter for a user. It removes secrets that must stay here.
	CallRemote func(ctx context.Context, method string, args, reply any, o rpc.CallOptions) error
	// Refuse returns an error if there is no room on disk for a write.
	Refuse func(msg any) error

	DefaultQueryTime time.Duration // default_query_time; the default is 300s
	MaxQueryTime     time.Duration // max_query_time; the default is 600s
}

// Methods has the RPC methods of one server. It is safe for concurrent use after the last call of Add.
type Methods struct {
	cfg      Config
	rows     map[string]Method
	blocked  atomic.Int64                   // number of blocking queries that wait now
	queries  atomic.Int64                   // since the last call of Measure
	limiter  atomic.Pointer[requestLimiter] // nil if there is no limit for requests
	logLimit loglimit.Limiter               // limits log lines that callers can cause
	started  time.Time
}

// New returns a server's methods: none, before Add.
func New(cfg Config) *Methods {
	cfg.DefaultQueryTime = cmp.Or(cfg.DefaultQueryTime, defaultQueryTime)
	cfg.MaxQueryTime = cmp.Or(cfg.MaxQueryTime, maxQueryTime)
	return &Methods{cfg: cfg, rows: map[string]Method{}, started: time.Now()}
}

// Add adds methods. It panics if nothing says what the caller's token must permit.
func (ms *Methods) Add(all ...Method) {
	for _, m := range all {
		if !m.right.set() {
			panic(fmt.Sprintf("call: the row of %s does not say what a token must permit", m.Name))
		}
		ms.rows[m.Name] = m
	}
}

// Change replaces the handler of a method, for calls over the network.
func (ms *Methods) Change(name string, by func(next rpc.Handler) rpc.Handler) {
	m, ok := ms.rows[name]
	if !ok {
		panic("call: there is no method " + name)
	}
	m.Handle = by(m.Handle)
	ms.rows[name] = m
}

// Table returns the method table: all methods, and who may call each of them.
func (ms *Methods) Table() rpc.Table {
	t := make(rpc.Table, len(ms.rows))
	for name, m := range ms.rows {
		limited := func(ctx context.Context, c *rpc.Call) error {
			if err := ms.Admit(name, c.Peer.IP()); err != nil {
				return err
			}
			return m.Handle(ctx, c)
		}
		t[name] = rpc.Row{Access: wire.Methods[name].Access, Handle: limited, Stream: m.Stream, Body: m.Body}
	}
	return t
}

// Call calls a method from within this process. It encodes nothing, and uses the network
// only if another server must answer. args is the request or a pointer to it; Call does not
// change it. reply is a pointer to the reply, or nil. The reply may share data with the
// state store, so the caller must not change what it points to.
//
// The limits for requests do not apply: the call belongs to another request, or to the duties of a server.
func (ms *Methods) Call(ctx context.Context, method string, args, reply any) error {
	m, ok := ms.rows[method]
	if !ok || m.call == nil {
		return fmt.Errorf("%w %s", wire.ErrNoMethod, method)
	}
	return m.call(ctx, args, reply)
}

// CallForUser is like Call, for a user of this agent. The limits for requests apply.
func (ms *Methods) CallForUser(ctx context.Context, method string, args, reply any) error {
	if err := ms.Admit(method, netip.Addr{}); err != nil {
		return err
	}
	return ms.Call(ctx, method, args, reply)
}

// Here reports whether dc, from a request, names this server's datacenter. Everywhere else
// the names of datacenters are in lower case.
func (ms *Methods) Here(dc string) bool { return dc == "" || wire.SameName(dc, ms.cfg.Datacenter) }

// Everyone returns the members of all pools: agents of this datacenter, and servers of the others.
func (ms *Methods) Everyone() []serf.Member { return ms.cfg.Everyone() }

// HasCertificate reports whether other servers can see from the certificate of this one that it is a server.
func (ms *Methods) HasCertificate() bool { return ms.cfg.HasCertificate() }

// Measure reports counts of what happens with nearly every request: to report each one would cost more
// than a hundredth of the request. It must be called regularly.
func (ms *Methods) Measure() {
	metrics.IncrCounter([]string{"rpc", "query"}, float32(ms.queries.Swap(0)))
}
