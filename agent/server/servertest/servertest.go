// Package servertest has servers for tests, which server.New builds. Those of a Cluster have simulated Raft and gossip: each log
// entry is applied at once, and the test says who leads and who is a member. Those of a RaftCluster have real Raft and a leader's
// duties, and simulated gossip.
package servertest

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/coordinate"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/identity/authority"
	"lictor/agent/members"
	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/cluster/verification"
	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/agent/server/security"
	"lictor/agent/server/security/certificates"
	"lictor/agent/server/security/secureplan"
	"lictor/agent/server/state"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Patience is how long a test waits for something that must happen.
const Patience = 20 * time.Second

// Cluster simulates the consensus of some servers. Each entry is applied at once to all
// servers that are not cut off.
type Cluster struct {
	mu     sync.Mutex // guards the fields below, and FakeRaft's
	index  uint64
	Leader *FakeRaft // nil if there is none
	nodes  []*FakeRaft
	// changed is closed by Lead. It is nil if nobody has asked for it.
	changed chan struct{}
}

// FakeRaft is a server's view of the cluster. It is a call.Consensus and a
// server.Duties.
type FakeRaft struct {
	Cluster *Cluster
	FSM     *fsm.FSM
	ID      string
	Addr    string

	// All are guarded by Cluster.mu.
	NotReady    bool                     // ReadyForConsistentReads returns false
	NoLease     bool                     // no majority has answered this leader lately
	Early       bool                     // this server has not caught up since its start
	Crashed     bool                     // this server has crashed, so it does not know which entries are committed
	Deaf        bool                     // this server receives no entries
	CutOff      bool                     // this server knows no leader, whoever leads
	Lags        bool                     // this server is behind, if another one leads
	Refuse      error                    // result of VerifyLeader
	Hangs       bool                     // VerifyLeader does not return
	Verified    int                      // number of calls of VerifyLeader
	Applies     int                      // number of entries that were committed through this server
	Applied     uint64                   // index of the last entry that this server has applied
	Contact     time.Duration            // result of Age on a follower
	BeforeApply func()                   // called when Apply begins, without the lock
	AfterApply  func()                   // called before Apply returns, without the lock
	Sessions    map[string]time.Duration // the TTLs of the sessions that have a timer, by ID
	Coordinates []*wire.CoordinateUpdateRequest
	Space       consensus.Room // result of Room
	members     []serf.Member  // the members that this server sees in gossip
	Operators   Operators
}

// NewFakeRaft adds a server with an empty state to c.
func NewFakeRaft(t testing.TB, c *Cluster, id string) *FakeRaft {
	t.Helper()
	f := fsm.New(hclog.NewNullLogger())
	n := &FakeRaft{Cluster: c, FSM: f, ID: id, Sessions: map[string]time.Duration{}}
	n.Operators.raft = n
	c.nodes = append(c.nodes, n)
	return n
}

// Locked calls fn with Cluster.mu held, so that fn may use the fields of n.
func (n *FakeRaft) Locked(fn func()) {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	fn()
}

// See replaces the members that the server sees in gossip.
func (n *FakeRaft) See(members ...serf.Member) { n.Locked(func() { n.members = members }) }

func (n *FakeRaft) IsLeader() bool {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	return n.Cluster.Leader == n
}

func (n *FakeRaft) Leader() (addr, id string) {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	if n.Cluster.Leader == nil || n.CutOff {
		return "", ""
	}
	return n.Cluster.Leader.Addr, n.Cluster.Leader.ID
}

func (n *FakeRaft) LeaderChanged() <-chan struct{} {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	if n.Cluster.changed == nil {
		n.Cluster.changed = make(chan struct{})
	}
	return n.Cluster.changed
}

// Apply encodes a request into log entries, and applies them. A request may need no entry, or several. If the leadership ends
// after the first entry, the request may have taken effect in part, and the error is consensus.ErrLeadershipLost.
func (n *FakeRaft) Apply(ctx context.Context, t fsm.MessageType, msg any) (any, error) {
	p, err := n.FSM.Encode(t, msg)
	if err != nil || len(p.Entries) == 0 {
		return p.Answer, err
	}
	var result any
	for done, data := range p.Entries {
		result, err = n.ApplyEntry(ctx, data)
		if done > 0 && errors.Is(err, wire.ErrNoLeader) {
			return nil, consensus.ErrLeadershipLost
		}
		if err != nil {
			return nil, err
		}
	}
	if p.Decided {
		return p.Answer, nil
	}
	return result, nil
}

func (n *FakeRaft) ApplyEntry(_ context.Context, data []byte) (any, error) {
	n.Cluster.mu.Lock()
	if before := n.BeforeApply; before != nil {
		n.Cluster.mu.Unlock()
		before()
		n.Cluster.mu.Lock()
	}
	if n.Cluster.Leader != n {
		n.Cluster.mu.Unlock()
		return nil, wire.ErrNoLeader
	}
	n.Cluster.index++
	n.Applies++
	var result any
	for _, other := range n.Cluster.nodes {
		if other.Deaf && other != n {
			continue
		}
		r := other.FSM.Apply(&raft.Log{Index: n.Cluster.index, Type: raft.LogCommand, Data: data})
		other.Applied = n.Cluster.index
		if other == n {
			result = r
		}
	}
	after := n.AfterApply
	n.Cluster.mu.Unlock()
	if after != nil {
		after()
	}
	if err, ok := result.(error); ok {
		return nil, err
	}
	return result, nil
}

func (n *FakeRaft) VerifyLeader(ctx context.Context) error {
	n.Cluster.mu.Lock()
	n.Verified++
	hangs, refuse := n.Hangs, n.Refuse
	n.Cluster.mu.Unlock()
	if hangs {
		<-ctx.Done()
	}
	return refuse
}

func (n *FakeRaft) ReadyForConsistentReads() bool {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	return !n.NotReady
}

func (n *FakeRaft) HoldsLease() bool {
	n.Cluster.mu.Lock()
	expired := n.NoLease
	n.Cluster.mu.Unlock()
	return !expired && n.IsLeader()
}

func (n *FakeRaft) Behind() bool {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	return n.Lags && n.Cluster.Leader != nil && n.Cluster.Leader != n
}

func (n *FakeRaft) Age() time.Duration {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	if n.Cluster.Leader == n {
		return 0
	}
	if n.Crashed {
		return math.MaxInt64
	}
	return n.Contact
}

func (n *FakeRaft) AppliedIndex() (index uint64) {
	n.Locked(func() { index = n.Applied })
	return index
}

func (n *FakeRaft) CaughtUp() bool {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	return !n.Early
}

func (n *FakeRaft) ResetSession(id string, ttl time.Duration) {
	n.Locked(func() { n.Sessions[id] = ttl })
}

// RenewSession fails for a session that is not in Sessions.
func (n *FakeRaft) RenewSession(id string, ttl time.Duration) (renewed bool) {
	n.Locked(func() {
		if _, renewed = n.Sessions[id]; renewed {
			n.Sessions[id] = ttl
		}
	})
	return renewed
}

func (n *FakeRaft) Room() (room consensus.Room) {
	n.Locked(func() { room = n.Space })
	return room
}
func (n *FakeRaft) NoRoom() error          { return ErrNoRoom }
func (n *FakeRaft) ClearSession(id string) { n.Locked(func() { delete(n.Sessions, id) }) }
func (n *FakeRaft) UpdateCoordinate(req *wire.CoordinateUpdateRequest) {
	n.Locked(func() { n.Coordinates = append(n.Coordinates, req) })
}

// Operators is a cluster.Operator with fixed answers, by which a test can recognize the method that was called.
type Operators struct {
	raft     *FakeRaft
	last     string
	Servers  []*wire.RaftServer
	Removed  []string // IDs of servers
	KeepLead error    // result of TransferLeader
	HandOver func(id string)
	Problems wire.Problems // result of Diagnose
	// Diagnosing, if it is not nil, runs during Diagnose.
	Diagnosing func(context.Context)
	// Removing, if it is not nil, runs at the beginning of RaftRemovePeerByID, and can make that fail.
	Removing func() error
}

func (o *Operators) Peers(_ context.Context, _ *wire.DCSpecificRequest, reply *[]string) error {
	*reply = []string{"10.0.0.1:8300"}
	return nil
}
func (o *Operators) RaftStats(_ context.Context, _ *wire.Empty, reply *wire.RaftStats) error {
	reply.LastIndex = 7
	if o.raft.IsLeader() {
		reply.LastContact = "0"
	}
	return nil
}
func (o *Operators) Diagnose(ctx context.Context) wire.Problems {
	if o.Diagnosing != nil {
		o.Diagnosing(ctx)
	}
	return o.Problems
}
func (o *Operators) RaftGetConfiguration(_ context.Context, _ *wire.DCSpecificRequest, reply *wire.RaftConfiguration) error {
	reply.Index, reply.Servers = 9, o.Servers
	return nil
}
func (o *Operators) RaftRemovePeerByAddress(context.Context, *wire.RaftRemovePeerRequest, *wire.Empty) error {
	o.last = "address"
	return nil
}
func (o *Operators) RaftRemovePeerByID(_ context.Context, req *wire.RaftRemovePeerRequest, _ *wire.Empty) error {
	if o.Removing != nil {
		if err := o.Removing(); err != nil {
			return err
		}
	}
	if !slices.ContainsFunc(o.Servers, func(s *wire.RaftServer) bool { return s.ID == req.ID }) {
		return errors.New("id \"" + req.ID + "\" was not found in the Raft configuration")
	}
	o.Removed = append(o.Removed, req.ID)
	return nil
}
func (o *Operators) ForceLeave(context.Context, *wire.ForceLeaveRequest, *bool) error { return nil }

func (o *Operators) TransferLeader(_ context.Context, req *wire.TransferLeaderRequest, reply *wire.TransferLeaderResponse) error {
	reply.Success = o.KeepLead == nil
	if o.HandOver != nil {
		o.HandOver(req.ID)
	}
	return o.KeepLead
}
func (o *Operators) AutopilotGetConfiguration(_ context.Context, _ *wire.DCSpecificRequest, reply *wire.AutopilotConfig) error {
	reply.MaxTrailingLogs, reply.UpgradeVersionTag = 250, o.raft.ID
	return nil
}
func (o *Operators) AutopilotSetConfiguration(_ context.Context, _ *wire.AutopilotSetConfigRequest, reply *bool) error {
	*reply = true
	return nil
}
func (o *Operators) ServerHealth(_ context.Context, _ *wire.DCSpecificRequest, reply *wire.AutopilotHealth) error {
	reply.Healthy = true
	return nil
}
func (o *Operators) AutopilotState(_ context.Context, _ *wire.DCSpecificRequest, reply *wire.AutopilotState) error {
	reply.Leader = "a"
	return nil
}

// Node is a whole server, except for Raft and gossip.
type Node struct {
	*server.Methods
	Raft     *FakeRaft
	Router   *rpc.Router
	Pool     *rpc.Pool
	Server   *rpc.Server
	TLS      *tlsutil.Configurator
	Target   rpc.Target
	Listener *cuttable
	ViewFor  func(secret string) server.View
	Stop     func() // stops the server, and returns when all its goroutines have ended
}

// Options configures a server for a test.
type Options struct {
	Datacenter string
	Stanza     tlsutil.Stanza
	AddrRole   func(netip.Addr) tlsutil.Role
	Open       bool         // gossip accepts plaintext
	Log        hclog.Logger // nil discards the log
	// Authority has the CA that this server keeps; nil means an authority without one.
	Authority *authority.Authority
	LAN, WAN  *gossip.Pool // may be nil
	Members   []serf.Member
	Agents    func() []wire.EncryptionRow // how the agents encrypt; may be nil
	ACL       access.Settings
	TTL       time.Duration // the lifetime of certificates, and the time for renewing expired ones; 0 means the default
	Hold      time.Duration // how long calls wait for a leader; 0 means two seconds
	Reads     *atomic.Int64 // counts how often the state is read; may be nil
	// Failover is how long a prepared query waits for a datacenter before it asks the next one, too. 0 means one hour, so that
	// a busy test machine does not cause a failover.
	Failover time.Duration
	// AutoEncrypt lets the server issue certificates to client agents with auto_encrypt.
	AutoEncrypt bool
	Datacenters secureplan.Memory
	VerifyEvery time.Duration // raft_logstore.verification.interval; 0 turns the comparison off
	// NoMonitor is for tests that call Observe themselves.
	NoMonitor bool
	Subscribe func(ctx context.Context, attempt int, req *subscribe.Request) (*subscribe.Stream, error) // may be nil
}

// StartNode runs a server on a free port until the test ends. Without certificates, every
// caller counts as a server.
func StartNode(t testing.TB, c *Cluster, id string, o Options) *Node {
	t.Helper()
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
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	n := &Node{Raft: NewFakeRaft(t, c, id), TLS: tls, Listener: &cuttable{Listener: ln}}
	n.Raft.Addr = ln.Addr().String()
	n.Target = rpc.Target{Addr: n.Raft.Addr, Datacenter: o.Datacenter, Name: id}
	n.Pool = rpc.NewPool(rpc.PoolConfig{TLS: tls})
	n.Router = rpc.NewRouter(o.Datacenter, n.Pool, rpc.RouterOptions{HoldTimeout: cmp.Or(o.Hold, 2*time.Second)})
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
func New(r *FakeRaft, router *rpc.Router, tls *tlsutil.Configurator, o Options) *server.Methods {
	return newServer(r, router, tls, o).Methods
}

func newServer(r *FakeRaft, router *rpc.Router, tls *tlsutil.Configurator, o Options) *server.Server {
	if o.Authority == nil {
		o.Authority = authority.New("", "")
	}
	if router == nil {
		router = rpc.NewRouter(o.Datacenter, nil, rpc.RouterOptions{})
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
			Lookup: members.List(func() (list []serf.Member) {
				r.Locked(func() { list = slices.Clone(r.members) })
				return list
			}),
			Info: func() wire.NodeStatus { return wire.NodeStatus{Node: r.ID} },
		},
		Datacenter:   o.Datacenter,
		StandIn:      server.RaftParts{Raft: r, State: store, Duties: r, Operator: &r.Operators, FSM: r.FSM, AppliedIndex: r.AppliedIndex},
		Verification: verification.Settings{Enabled: o.VerifyEvery > 0, Interval: o.VerifyEvery},
		Port:         rpc.ServerConfig{AddrRole: o.AddrRole, Open: func() bool { return o.Open }},
		FailoverNext: cmp.Or(o.Failover, time.Hour), FailoverTotal: time.Hour,
		Security: security.Settings{
			Datacenters: o.Datacenters,
			Settings: certificates.Settings{
				Authority: o.Authority, CertificateTTL: o.TTL, RenewExpiredFor: o.TTL,
				Domain: "consul", AutoEncrypt: o.AutoEncrypt, TLS: tls,
			},
			Encryption: func(context.Context) ([]wire.EncryptionRow, error) {
				if o.Agents == nil {
					return nil, nil
				}
				return o.Agents(), nil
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

// Build returns the server for a configuration without a Raft log. The default for its log discards everything.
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
		n.Raft.Operators.Servers = all
	}
}

// StartCluster runs the servers a, b, ... of one datacenter. The leader is a.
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
		var others []rpc.Target
		for _, o := range nodes {
			if o != n {
				others = append(others, o.Target)
			}
		}
		n.Router.SetServers("dc1", others)
	}
	return c, nodes
}

// Lead makes a node the leader. If it is nil, there is no leader.
func (c *Cluster) Lead(n *FakeRaft) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.Leader = n
	if c.changed != nil {
		close(c.changed)
		c.changed = nil
	}
}

// cuttable is a listener whose connections a test can cut.
type cuttable struct {
	net.Listener
	mu    sync.Mutex
	conns []net.Conn
}

func (l *cuttable) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		l.mu.Lock()
		l.conns = append(l.conns, c)
		l.mu.Unlock()
	}
	return c, err
}

func (l *cuttable) Cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.conns {
		c.Close()
	}
	l.conns = nil
}

// Alone returns the endpoints of a single server that is the leader and has no network.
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
func OnlyLeader(t testing.TB) (*FakeRaft, *rpc.Router) {
	t.Helper()
	c := &Cluster{}
	r := NewFakeRaft(t, c, "a")
	r.Addr = "10.0.0.1:8300"
	c.Leader = r
	pool := rpc.NewPool(rpc.PoolConfig{})
	t.Cleanup(func() { pool.Close() })
	return r, rpc.NewRouter("dc1", pool, rpc.RouterOptions{})
}

// AnswerTo calls a method that must succeed.
func AnswerTo[Reply any](t testing.TB, e *server.Methods, method string, args any) Reply {
	t.Helper()
	var reply Reply
	if err := e.Call(Context(t), method, args, &reply); err != nil {
		t.Fatalf("%s: %v", method, err)
	}
	return reply
}

// Context returns a context that ends with the test.
func Context(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour) // some tests have fake time
	t.Cleanup(cancel)
	return ctx
}

func Set(t testing.TB, e *server.Methods, key, value string) {
	t.Helper()
	AnswerTo[bool](t, e, "KVS.Apply", &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: key, Value: []byte(value)}})
}

func Get(t testing.TB, e *server.Methods, req wire.KeyRequest) wire.IndexedDirEntries {
	t.Helper()
	return AnswerTo[wire.IndexedDirEntries](t, e, "KVS.Get", &req)
}

// Register registers a node with a service and a check for it. An empty name means none.
func Register(t testing.TB, e *server.Methods, nodeName, service string, tags ...string) {
	t.Helper()
	req := &wire.RegisterRequest{Node: nodeName, Address: "10.0.0.9", NodeMeta: map[string]string{"rack": nodeName}}
	if service != "" {
		req.Service = &wire.NodeService{Service: service, Tags: tags, Port: 80, Meta: map[string]string{"v": "1"}}
		req.Checks = []*wire.HealthCheck{{CheckID: "c-" + service, Name: "c", Status: wire.HealthPassing, ServiceID: service}}
	}
	AnswerTo[wire.Empty](t, e, "Catalog.Register", req)
}

// Place gives each node a coordinate at this distance from the origin, in seconds.
func Place(t testing.TB, r *FakeRaft, at map[string]float64) {
	t.Helper()
	var updates []*wire.Coordinate
	for name, seconds := range at {
		c := coordinate.NewCoordinate(coordinate.DefaultConfig())
		c.Vec[0] = seconds
		updates = append(updates, &wire.Coordinate{Node: name, Coord: c})
	}
	if _, err := r.Apply(context.Background(), fsm.CoordinateBatch, updates); err != nil {
		t.Fatal(err)
	}
}

func WithDeadline(d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), d)
}

// Client returns a live client agent of dc1, as a member of the LAN pool.
func Client(name, ip string) serf.Member {
	return serf.Member{Name: name, Addr: net.ParseIP(ip), Status: serf.StatusAlive, Tags: map[string]string{
		"role": "node", "dc": "dc1", "id": "id-of-" + name, "vsn": "2", "build": "1.2.3:abcd",
	}}
}

// ServerMember returns a live Lictor server of dc1, as a member of the LAN pool. addr is the address of its RPC port.
func ServerMember(name, id, addr string) serf.Member {
	ap := netip.MustParseAddrPort(addr)
	m := Client(name, ap.Addr().String())
	m.Tags["role"], m.Tags["id"], m.Tags["port"] = "consul", id, strconv.Itoa(int(ap.Port()))
	m.Tags["raft_vsn"], m.Tags["build"] = "3", "1.2.3:lictor-0.1.0"
	m.ProtocolMin, m.ProtocolMax, m.ProtocolCur = 1, 5, 2
	return m
}

// ErrNoRoom is the result of FakeRaft.NoRoom.
var ErrNoRoom = errors.New("no room")

// Consul returns a server of Consul with the ID of n, as a member of the LAN.
func Consul(n *Node) serf.Member {
	m := ServerMember(n.Raft.ID, n.Raft.ID, n.Raft.Addr)
	m.Tags["build"] = "1.21.4:deadbeef"
	return m
}

// SkipTo makes later entries follow an index. It is for stores that a test has filled without the log.
func (c *Cluster) SkipTo(index uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index = index
}
