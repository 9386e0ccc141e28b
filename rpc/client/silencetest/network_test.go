// Package silencetest tests the pool and the router against servers that go silent, on a network in memory and in simulated time.
//
// It is a package of its own because yamux shares timers between all sessions of a process, and a timer cannot leave its
// synctest bubble. For the same reason, its tests do not run in parallel.
package silencetest

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/test/harness/memnet"
	"lictor/tlsutil"
)

// server is a server, and the path from the client to it.
type server struct {
	rpcclient.Target
	cluster *cluster
	net.Listener
	alive  context.Context // its connections close when this ends
	kill   func()
	finish func(context.Context) // see rpcserver.Server.Finish

	noDials     atomic.Bool  // dials hang
	deaf, mute  atomic.Bool  // bytes to it, or from it, are dropped
	forgottenTo atomic.Int64 // the connections up to this number carry nothing
	dials       atomic.Int64
	writes      atomic.Int64 // calls of KVS.Apply that have arrived
	reads       atomic.Int64 // the same for KVS.Get
	readTime    atomic.Int64 // how long KVS.Get takes, as a time.Duration; pings are answered meanwhile
	lag         atomic.Int64 // how much longer its packets take, as a time.Duration
	unaware     atomic.Bool  // it refuses calls of KVS.Get until the client is introduced
}

func (s *server) freeze() { s.deaf.Store(true); s.mute.Store(true) }
func (s *server) vanish() { s.freeze(); s.noDials.Store(true) }
func (s *server) forget() { s.forgottenTo.Store(s.dials.Load()) }
func (s *server) heal()   { s.forget(); s.deaf.Store(false); s.mute.Store(false); s.noDials.Store(false) }

func (s *server) Addr() net.Addr { return s.Listener.Addr() }

// Accept returns a connection that closes when the server is killed.
func (s *server) Accept() (net.Conn, error) {
	conn, err := s.Listener.Accept()
	if err == nil {
		context.AfterFunc(s.alive, func() { conn.Close() })
	}
	return conn, err
}

// clientIP is the address of the client. Its port is the number of the connection to the server.
var clientIP = netip.MustParseAddr("10.0.1.1")

// cluster has three servers, and a client that uses the first one, which is also the leader.
type cluster struct {
	ctx     context.Context
	dc      string
	servers []*server
	network memnet.Network
	pool    *rpcclient.Pool
	router  *rpcroute.Router
	streams *subscribe.Client
	tls     *tlsutil.Configurator // of both ends; nil for plaintext

	nodes   atomic.Int64
	leader  atomic.Pointer[server]
	delay   atomic.Pointer[func() time.Duration] // of each packet
	cutOff  atomic.Pointer[error]                // ends the blocking queries: see loseLeader
	backlog atomic.Int64                         // until this Unix time in nanoseconds, only gossip pings get an answer
	packets atomic.Int64
	pings   atomic.Int64  // of gossip
	noUDP   atomic.Bool   // a firewall drops them
	changed chan struct{} // answers all blocking queries and streams
	running sync.WaitGroup

	readsToLose atomic.Int64 // this many calls of KVS.Get make the connections of their server go silent
}

// setup says how a cluster is made.
type setup struct {
	tls    bool
	ready  bool // both ends have a certificate, and require none
	remote bool // the servers are of another datacenter than the client
	nodes  int  // the size of the cluster; 0 for a small one
}

// simulate runs a test with a new cluster.
func simulate(t *testing.T, s setup, test func(*testing.T, *cluster)) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		c := &cluster{ctx: ctx, dc: "dc1", changed: make(chan struct{})}
		c.setDelay(func() time.Duration { return time.Millisecond })
		c.network.Delay, c.network.Window = c.packetDelay, 1<<20
		c.nodes.Store(int64(s.nodes))
		if s.tls || s.ready {
			c.tls = withTLS(t, s.tls)
		}
		for i := range 3 {
			c.startServer(t, i)
		}
		c.pool = rpcclient.NewPool(rpcclient.PoolConfig{TLS: c.tls, Dialer: c, Introducer: c})
		local := c.dc
		if s.remote {
			local = "dc2"
		}
		c.router = rpcroute.New(local, c.pool, rpcroute.Options{
			FollowLeader: !s.remote, Nodes: func() int { return int(c.nodes.Load()) }, Gossip: c,
		})
		c.streams = subscribe.NewClient(c.pool.Dial)
		c.leader.Store(c.servers[0])
		c.gossip(c.servers...)
		for _, server := range c.servers {
			c.router.Avoid(c.dc, server.Name) // puts them in order
		}
		if !s.remote {
			c.router.SetLeader(c.servers[0].Name)
		}
		defer func() {
			cancel()
			c.streams.Reset()
			c.pool.Close()
			c.running.Wait()
			time.Sleep(time.Minute) // for the timeouts of the connections that close in the background
		}()
		test(t, c)
	})
}

func (c *cluster) setDelay(delay func() time.Duration) { c.delay.Store(&delay) }

// gossip tells the client which servers are alive.
func (c *cluster) gossip(alive ...*server) {
	var targets []rpcclient.Target
	for _, s := range alive {
		targets = append(targets, s.Target)
	}
	c.router.SetServers(c.dc, targets)
}

func (c *cluster) dials() (n int64) {
	for _, s := range c.servers {
		n += s.dials.Load()
	}
	return n
}

func serverAddr(i int) string { return fmt.Sprintf("10.0.0.%d:8300", i+1) }

func (c *cluster) startServer(t *testing.T, i int) {
	ln, err := c.network.Listen(netip.MustParseAddrPort(serverAddr(i)))
	if err != nil {
		t.Fatal(err)
	}
	s := &server{cluster: c, Listener: ln}
	s.Target = rpcclient.Target{Addr: serverAddr(i), Datacenter: c.dc, Name: fmt.Sprint("s", i)}
	s.alive, s.kill = context.WithCancel(c.ctx)
	c.servers = append(c.servers, s)
	table := rpcserver.Table{}
	for method := range wire.Methods {
		table[method] = rpcserver.Row{Access: wire.AllowAll, Handle: s.handle}
	}
	rs, err := rpcserver.New(rpcserver.Config{Table: table, TLS: c.tls, Snapshot: s.serveSnapshot, GRPC: s.serveStreams})
	if err != nil {
		t.Fatal(err)
	}
	s.finish = rs.Finish
	c.running.Go(func() { rs.Serve(c.ctx, s) })
}

// handle answers every method.
func (s *server) handle(ctx context.Context, call *rpcserver.Call) error {
	var req wire.KeyRequest
	switch call.Method {
	case wire.MethodStatusLeader:
		return call.Reply(s.cluster.leader.Load().Target.Addr)
	case wire.MethodKVSApply:
		s.writes.Add(1)
	case wire.MethodKVSGet, wire.MethodSecurePlan:
		if err := call.Decode(&req); err != nil {
			return err
		}
	}
	if call.Method == wire.MethodKVSGet {
		s.reads.Add(1)
		if s.unaware.Load() {
			return wire.ErrUnknownCaller
		}
		if s.cluster.readsToLose.Add(-1) >= 0 {
			s.forget()
		}
		select {
		case <-time.After(time.Duration(s.readTime.Load())):
		case <-ctx.Done():
		}
	}
	if req.MinQueryIndex > 0 {
		if err := s.cluster.answerCutOff(ctx, req.Options()); err != nil {
			return err
		}
		select {
		case <-s.cluster.changed:
		case <-ctx.Done():
		}
	}
	return call.Reply(nil)
}

// serveSnapshot sends one byte when the state changes.
func (s *server) serveSnapshot(conn net.Conn, _ rpcserver.Peer) {
	defer conn.Close()
	select {
	case <-s.cluster.changed:
		conn.Write([]byte{1})
	case <-s.cluster.ctx.Done():
	}
}

// serveStreams sends one event to each stream when the state changes.
func (s *server) serveStreams(conn net.Conn, _ rpcserver.Allow) {
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	h := &http.Server{Protocols: protocols, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.NewResponseController(w).Flush()
		select {
		case <-s.cluster.changed:
			w.Write(subscribe.AppendEvent(nil, &subscribe.Event{Index: 2}))
		case <-r.Context().Done():
		}
	})}
	ln := &singleConn{Listener: s.Listener, next: make(chan net.Conn, 1)}
	ln.next <- conn
	context.AfterFunc(s.cluster.ctx, func() { h.Close() })
	h.Serve(ln)
	conn.Close()
}

// singleConn hands one connection to an http.Server.
type singleConn struct {
	net.Listener // for its address
	next         chan net.Conn
}

func (l *singleConn) Accept() (net.Conn, error) {
	if conn, open := <-l.next; open {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (l *singleConn) Close() error { close(l.next); return nil }

func (c *cluster) serverAt(addr string) *server {
	return c.servers[slices.IndexFunc(c.servers, func(s *server) bool { return s.Target.Addr == addr })]
}

func (c *cluster) Dial(ctx context.Context, addr string) (net.Conn, error) {
	s := c.serverAt(addr)
	number := s.dials.Add(1)
	if s.noDials.Load() {
		<-ctx.Done()
		return nil, &net.OpError{Op: "dial", Err: ctx.Err()}
	}
	time.Sleep((*c.delay.Load())() + (*c.delay.Load())())
	return c.network.Dial(c.ctx, netip.AddrPortFrom(clientIP, uint16(number)), addr)
}

// Ping is the ping of gossip.
func (c *cluster) Ping(name string) bool { return c.ping(name, 1, c.noUDP.Load()) }

// PingOverTCP takes a second round trip, for the connection.
func (c *cluster) PingOverTCP(name string) bool { return c.ping(name, 2, false) }

func (c *cluster) ping(name string, trips time.Duration, isLost bool) bool {
	const timeout = 500 * time.Millisecond
	c.pings.Add(1)
	s := c.servers[slices.IndexFunc(c.servers, func(s *server) bool { return s.Name == name })]
	roundTrip := trips * 2 * ((*c.delay.Load())() + time.Duration(s.lag.Load()))
	if isLost || s.deaf.Load() || s.mute.Load() || s.alive.Err() != nil {
		roundTrip = timeout
	}
	time.Sleep(min(roundTrip, timeout))
	return roundTrip < timeout
}

// packetDelay returns how long a packet takes. A fault drops only the packets that are sent after it. Once a connection has dropped
// a packet, nothing more arrives in that direction.
func (c *cluster) packetDelay(from, to netip.AddrPort, _ int) time.Duration {
	c.packets.Add(1)
	client, server := from, to
	if to.Addr() == clientIP {
		client, server = to, from
	}
	s := c.serverAt(server.String())
	isSilent := from == client && s.deaf.Load() || from == server && s.mute.Load()
	switch {
	case s.alive.Err() != nil: // the client notices at once that a server was killed
		return 0
	case isSilent || int64(client.Port()) <= s.forgottenTo.Load():
		return memnet.Never
	}
	return max((*c.delay.Load())()+time.Duration(s.lag.Load()), time.Until(time.Unix(0, c.backlog.Load())))
}

// withTLS returns settings for both ends, with a certificate that is valid in simulated time.
func withTLS(t *testing.T, verify bool) *tlsutil.Configurator {
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	stanza := tlsutil.Stanza{CAPEM: ca.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key, VerifyIncoming: verify, VerifyOutgoing: verify}
	conf, err := tlsutil.New(tlsutil.Config{InternalRPC: stanza, Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return conf
}
