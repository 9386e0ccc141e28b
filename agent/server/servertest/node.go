package servertest

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl/introtoken"
	"lictor/agent/members"
	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/cluster/verification"
	"lictor/agent/server/state"
	"lictor/agent/server/trust"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/lifetimes"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// Patience is how long a test waits for something that must happen.
const Patience = 20 * time.Second

// Node is a whole server, except for Raft and gossip.
type Node struct {
	*server.Methods
	Raft     *FakeRaft
	Router   *rpcroute.Router
	Pool     *rpcclient.Pool
	Server   *rpcserver.Server
	TLS      *tlsutil.Configurator
	Target   rpcclient.Target
	Listener *cuttableListener
	ViewFor  func(secret string) server.View
	Stop     func() // stops the server, and returns when all its goroutines have ended
}

// Options configures a server for a test.
type Options struct {
	Datacenter string
	Network    *Network // nil means TCP
	Stanza     tlsutil.Stanza
	AddrRole   func(netip.Addr) tlsutil.Role
	Open       bool         // gossip accepts plaintext
	Log        hclog.Logger // nil discards the log
	// Authority has the CA that this server keeps; nil means an authority without one.
	Authority   *authority.Authority
	NoAuthority bool         // like connect.enabled = false
	LAN, WAN    *gossip.Pool // may be nil
	Members     []serf.Member
	Agents      func() []wire.EncryptionRow // how the agents encrypt; may be nil
	ACL         access.Settings
	TTL         time.Duration // the lifetime of certificates, and how long an expired one can still be renewed; 0 means the default
	LeafTTL     time.Duration // leaf_cert_ttl
	Hold        time.Duration // how long calls wait for a leader; 0 means two seconds
	Reads       *atomic.Int64 // counts how often the state is read; may be nil
	// Failover is how long a prepared query waits for a datacenter before it asks the next one, too. 0 means one hour, so that
	// a busy test machine does not cause a failover.
	Failover time.Duration
	// AutoEncrypt lets the server issue certificates to client agents with auto_encrypt.
	AutoEncrypt bool
	AutoConfig  *introtoken.Verifier // may be nil
	// ManualCAs returns the CAs in the server's own configuration. If it is nil, those are all CAs of Stanza.
	ManualCAs     func() []byte
	SeenStatement func() *roster.Statement // the statement that the server's agent follows; may be nil
	Datacenters   secureplan.Memory
	VerifyEvery   time.Duration // raft_logstore.verification.interval; 0 turns the verification off
	// NoMonitor keeps Methods.Monitor from running, for tests that run its rounds themselves with Methods.Observe.
	NoMonitor bool
	Subscribe func(ctx context.Context, attempt int, req *subscribe.Request) (*subscribe.Stream, error) // may be nil
}

// StartNode runs a server on a free port until the test ends. Without certificates, every
// caller counts as a server.
func StartNode(t testing.TB, c *Cluster, id string, o Options) *Node {
	t.Helper()
	if o.Network != nil {
		expect.InBubbleWithYamux(t)
	}
	if o.Datacenter == "" {
		o.Datacenter = "dc1"
	}
	if o.AddrRole == nil {
		o.AddrRole = func(netip.Addr) tlsutil.Role { return tlsutil.RoleServer }
	}
	tls, err := tlsutil.New(tlsutil.Config{InternalRPC: o.Stanza, Datacenter: o.Datacenter, Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	ln, err := o.Network.Listen()
	if err != nil {
		t.Fatal(err)
	}
	n := &Node{Raft: NewFakeRaft(t, c, id), TLS: tls, Listener: &cuttableListener{Listener: ln}}
	n.Raft.Addr = ln.Addr().String()
	n.Target = rpcclient.Target{Addr: n.Raft.Addr, Datacenter: o.Datacenter, Name: id}
	pool := rpcclient.PoolConfig{TLS: tls}
	if o.Network != nil {
		pool.Dialer = o.Network
	}
	n.Pool = rpcclient.NewPool(pool)
	n.Router = rpcroute.New(o.Datacenter, n.Pool, rpcroute.Options{HoldTimeout: cmp.Or(o.Hold, 2*time.Second)})
	s := newServer(n.Raft, n.Router, tls, o)
	n.Methods, n.Server, n.ViewFor = s.Methods, s.RPC, s.ViewFor
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.Server.Serve(ctx, n.Listener) }()
	var monitor sync.WaitGroup
	if !o.NoMonitor {
		monitor.Go(func() { n.Monitor(ctx) })
	}
	n.Stop = sync.OnceFunc(func() {
		n.Pool.Close()
		cancel()
		monitor.Wait()
		select {
		case err := <-done:
			if err != nil {
				t.Errorf("Serve: %v", err)
			}
		case <-time.After(Patience):
			t.Error("Serve did not return: a handler is still waiting")
		}
	})
	t.Cleanup(n.Stop)
	return n
}

// New returns the methods of a server that does not listen.
func New(r *FakeRaft, router *rpcroute.Router, tls *tlsutil.Configurator, o Options) *server.Methods {
	return newServer(r, router, tls, o).Methods
}

func newServer(r *FakeRaft, router *rpcroute.Router, tls *tlsutil.Configurator, o Options) *server.Server {
	if o.Authority == nil && !o.NoAuthority {
		o.Authority = authority.New("", "")
	}
	if router == nil {
		router = rpcroute.New(o.Datacenter, nil, rpcroute.Options{})
	}
	r.See(o.Members...)
	store := func() *state.Store {
		if o.Reads != nil {
			o.Reads.Add(1)
		}
		return r.FSM.State()
	}
	return Build(server.Config{
		AgentParts: server.AgentParts{
			NodeID: r.ID, Log: o.Log, TLS: tls, Router: router, LAN: o.LAN, WAN: o.WAN, Subscribe: o.Subscribe,
			Lookup: members.List(r.Members),
			Info:   func() wire.NodeStatus { return wire.NodeStatus{Node: r.ID} },
		},
		Datacenter:   o.Datacenter,
		StandIn:      server.RaftParts{Raft: r, State: store, Duties: r, Operator: &r.Operators, FSM: r.FSM, AppliedIndex: r.AppliedIndex},
		Verification: verification.Settings{Enabled: o.VerifyEvery > 0, Interval: o.VerifyEvery},
		Port:         rpcserver.Config{AddrRole: o.AddrRole, Open: func() bool { return o.Open }},
		FailoverNext: cmp.Or(o.Failover, time.Hour), FailoverTotal: time.Hour,
		Trust: trust.Settings{
			Datacenters: o.Datacenters,
			Settings: certificates.Settings{
				Authority: o.Authority, Lifetimes: lifetimes.Settings{CertificateTTL: o.TTL, LeafCertTTL: o.LeafTTL, RenewExpiredFor: o.TTL},
				Domain: "consul", AutoEncrypt: o.AutoEncrypt, AutoConfig: o.AutoConfig, ManualCAs: o.ManualCAs, TLS: tls,
				SeenStatement: o.SeenStatement,
			},
			Encryption: func(context.Context) ([]wire.EncryptionRow, error) {
				if o.Agents == nil {
					return nil, nil
				}
				return o.Agents(), nil
			},
			LocalEncryption: func() (row wire.EncryptionRow) {
				if o.LAN != nil {
					row.Key, row.OtherKeys = o.LAN.Fingerprints()
				}
				return row
			},
			EncryptionOf: func(context.Context, func(*wire.EncryptionRow) bool) ([]wire.EncryptionRow, error) {
				if o.Agents == nil {
					return nil, nil
				}
				return o.Agents(), nil
			},
		},
		ACL: o.ACL,
	})
}

// Build returns the server for a configuration without a Raft log. If cfg.Log is nil, the server logs nothing.
func Build(cfg server.Config) *server.Server {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	s, err := server.New(cfg)
	if err != nil {
		panic(err) // the table of methods is wrong
	}
	return s
}

// ShareRaft puts the servers into one Raft configuration.
func ShareRaft(nodes ...*Node) {
	var all []*wire.RaftServer
	for _, n := range nodes {
		all = append(all, &wire.RaftServer{ID: n.Raft.ID, Node: n.Raft.ID, Address: n.Raft.Addr, Voter: true})
	}
	for _, n := range nodes {
		n.Raft.Operators.SetServers(all)
	}
}

// StartCluster runs one server for each ID, in one datacenter. The first server leads.
func StartCluster(t testing.TB, ids ...string) (*Cluster, []*Node) {
	t.Helper()
	c := &Cluster{}
	var nodes []*Node
	for _, id := range ids {
		nodes = append(nodes, StartNode(t, c, id, Options{}))
	}
	c.Lead(nodes[0].Raft)
	ShareRaft(nodes...)
	for _, n := range nodes {
		var others []rpcclient.Target
		for _, o := range nodes {
			if o != n {
				others = append(others, o.Target)
			}
		}
		n.Router.SetServers("dc1", others)
	}
	return c, nodes
}

// cuttableListener is a listener whose connections a test can cut.
type cuttableListener struct {
	net.Listener
	mu    sync.Mutex
	conns []net.Conn
}

func (l *cuttableListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		l.mu.Lock()
		l.conns = append(l.conns, c)
		l.mu.Unlock()
	}
	return c, err
}

// Cut closes all accepted connections. The listener stays open.
func (l *cuttableListener) Cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.conns {
		c.Close()
	}
	l.conns = nil
}

// Alone returns the methods of a single server that is the leader and has no network.
func Alone(t testing.TB) (*server.Methods, *FakeRaft) {
	t.Helper()
	return AloneWith(t, Options{Datacenter: "dc1"})
}

// AloneWith is Alone with options.
func AloneWith(t testing.TB, o Options) (*server.Methods, *FakeRaft) {
	t.Helper()
	r, router := OnlyLeader(t)
	tls, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return New(r, router, tls, o), r
}

// OnlyLeader returns the Raft node of a cluster that has one server, and a router for the server.
func OnlyLeader(t testing.TB) (*FakeRaft, *rpcroute.Router) {
	t.Helper()
	c := &Cluster{}
	r := NewFakeRaft(t, c, "a")
	r.Addr = "10.0.0.1:8300"
	c.Leader = r
	pool := rpcclient.NewPool(rpcclient.PoolConfig{})
	t.Cleanup(func() { pool.Close() })
	return r, rpcroute.New("dc1", pool, rpcroute.Options{})
}
