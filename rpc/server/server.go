package server

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/internal/limit/loglimit"
	"lictor/internal/netio"
	"lictor/rpc"
	"lictor/rpc/internal/socket"
	"lictor/rpc/internal/traffic"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Config configures a Server. Only Table is required.
type Config struct {
	Table  Table
	TLS    *tlsutil.Configurator // nil means plaintext only
	Limits Limits
	Log    hclog.Logger // nil means no log
	// Memory counts the memory of requests and replies. If it is nil, the server has a budget of its own: see Limits.TotalMemory.
	Memory *rpc.Budget
	// Conns and Calls count the connections and the streams together with those of an agent's other ports. If Conns is nil, only
	// Limits.MaxConns applies, with a default of 32768. If Calls is nil, there is room for 65536 streams, or for Limits.MaxTotalStreams if
	// that is set when New is called.
	Conns *connlimit.Conns
	Calls *connlimit.Calls
	// OnLimit learns of each refusal by a limit. It may be nil.
	OnLimit limit.Reporter

	// AddrRole returns the role of the gossip member at an address. It must not block. A peer gets the role of its address in only
	// two cases (see Peer.AddrRole):
	//   - verify_incoming is off, and the peer has no certificate that names a role.
	//   - The peer's certificate leaves the role to the address, for example because it has only a host name.
	//
	// Besides that, a connection from the address of a server is always admitted for its handshake, even at a connection limit.
	AddrRole func(netip.Addr) tlsutil.Role
	// AddrRoles is like AddrRole, but returns the roles of all members that use the address. If it is set, AddrRole is not called.
	AddrRoles func(netip.Addr) tlsutil.Roles
	// Open reports whether any host can become a member, because gossip accepts plaintext. A nil Open means false. If
	// verify_incoming is off too, a peer does not have to prove a role: it may call the methods that have wire.AllowUnasked, even
	// if it is not a member (see Peer.Unasked). Open must not block.
	Open func() bool
	// NameOf returns the node name of the gossip member at an address, or "" if there is none. Connections of members have
	// priority when the server reaches a limit. NameOf must not block.
	NameOf func(netip.Addr) string
	// MayRunConsul reports whether the caller at an address may run Consul: see Call.StillAccepted. It may be nil, and must not block.
	MayRunConsul func(netip.Addr) bool

	// Raft gets the connections whose first byte is 1 and whose peer is a server of this
	// datacenter. It must close them, and may return before that. If Raft is nil, such
	// connections are refused.
	Raft func(net.Conn, Peer)
	// Snapshot gets the connections whose first byte is 5, in the same way. It must use Peer.Classes to check that the peer is
	// allowed.
	Snapshot func(net.Conn, Peer)
	// Gossip gets the connections whose first byte is 6, in the same way.
	Gossip func(net.Conn, Peer)
	// GRPC gets the connections whose first byte is 8, in the same way. It must call
	// allow before it serves a method. During a long call it must call allow again,
	// because the peer's role can change.
	GRPC func(c net.Conn, allow Allow)
}

// Allow returns an error if the peer of a connection does not belong to one of the
// classes now. It logs the refusal. The peer may read the error.
type Allow func(method string, classes wire.Access) error

// Server serves the RPC port. Its methods may be called from any goroutine.
type Server struct {
	cfg         Config
	log         hclog.Logger
	lim         atomic.Pointer[Limits]
	logLimit    loglimit.Limiter // limits log lines that peers can cause
	counters    *traffic.Counters
	openStreams *connlimit.Calls  // the streams of all sessions, with the idle ones
	refusals    chan struct{}     // a semaphore for the streams that wait for their refusal
	streams     connlimit.Counter // the open streams, by address
	// defaultMaxConns returns the current default of Limits.MaxConns.
	defaultMaxConns func() int
	// finishing ends when Finish is called. The server then accepts nothing new.
	finishing context.Context
	endAccept context.CancelFunc

	mu        sync.Mutex // guards the fields below
	listeners map[net.Listener]struct{}
	// conns has the open connections by priority group: servers, other members, unknown peers, and possible servers (see
	// peerGroup). At a limit, the group decides which connections a new connection may evict.
	conns [numGroups]groupConns
}

// New checks cfg and returns a server that does not listen yet.
func New(cfg Config) (*Server, error) {
	if err := cfg.Table.check(); err != nil {
		return nil, err
	}
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	if cfg.Open == nil {
		cfg.Open = func() bool { return false }
	}
	if cfg.AddrRoles == nil {
		cfg.AddrRoles = onlyRole(cfg.AddrRole)
	}
	if cfg.NameOf == nil {
		cfg.NameOf = func(netip.Addr) string { return "" }
	}
	s := &Server{
		cfg: cfg, log: cfg.Log, counters: traffic.New("in", cfg.NameOf),
		listeners: map[net.Listener]struct{}{},
	}
	s.initCounts()
	for g := range numGroups {
		s.conns[g].handshakes = newHandshakePermits()
	}
	s.finishing, s.endAccept = context.WithCancel(context.Background())
	s.SetLimits(cfg.Limits)
	if l := s.limits(); cfg.Memory == nil {
		s.cfg.Memory = rpc.NewBudget(cmp.Or(l.PeerMemory, l.TotalMemory), l.TotalMemory)
	}
	return s, nil
}

// initCounts sets the default of Limits.MaxConns, and gives a server that is not part of an agent counts of its own.
func (s *Server) initCounts() {
	const connsAlone, callsAlone = 32768, 65536
	if s.cfg.Conns == nil {
		s.cfg.Conns, s.defaultMaxConns = connlimit.NewConns(connlimit.NoLimit, nil), func() int { return connsAlone }
	} else {
		s.defaultMaxConns = s.cfg.Conns.MaxLasting
	}
	switch {
	case s.cfg.Calls != nil:
	case s.cfg.Limits.MaxTotalStreams != 0:
		s.cfg.Calls = connlimit.NewCalls(connlimit.NoLimit)
	default:
		s.cfg.Calls = connlimit.NewCalls(callsAlone)
	}
	s.openStreams = s.cfg.Calls.Times(streamsPerCall)
	s.refusals = make(chan struct{}, maxRefusals)
}

func (s *Server) limits() *Limits { return s.lim.Load() }

// MaxConns returns the Limits.MaxConns that is in force.
func (s *Server) MaxConns() int { return cmp.Or(s.limits().MaxConns, s.defaultMaxConns()) }

// SetLimits replaces the limits. Open connections stay, even if there are more than the
// new limits permit.
func (s *Server) SetLimits(l Limits) {
	l = l.withDefaults()
	s.lim.Store(&l)
}

// Serve accepts on ln until ctx ends. It closes ln and every connection, and
// returns only once every handler it started has returned. The error is nil if
// ctx ended it.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { ln.Close() })
	defer stop()
	s.mu.Lock()
	s.listeners[ln] = struct{}{}
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.listeners, ln)
	}()
	if s.finishing.Err() != nil { // Finish ran before ln was registered
		ln.Close()
	}
	var handlers sync.WaitGroup
	defer func() {
		ln.Close()
		cancel() // every connection ends with it
		handlers.Wait()
	}()
	logFailure := func(err error) {
		if s.logLimit.Allow("accept", "") {
			s.log.Error("accept failed, will try again", "addr", ln.Addr(), "error", err)
		}
	}
	for {
		raw, err := netio.Accept(ctx, ln, logFailure)
		switch {
		case ctx.Err() != nil:
			if err == nil {
				raw.Close()
			}
			return nil
		case err != nil && s.finishing.Err() != nil:
			<-ctx.Done() // Finish has closed the listener; the open connections are served until ctx ends
			return nil
		case err != nil:
			return fmt.Errorf("rpc: listener %s was closed: %w", ln.Addr(), err)
		default:
			socket.RetransmitSteadily(raw)
			if sc := s.admit(netio.Direct(raw)); sc != nil {
				handlers.Go(func() { s.handle(ctx, sc) })
			}
		}
	}
}

// handle serves one connection to its end.
func (s *Server) handle(ctx context.Context, sc *serverConn) {
	defer s.removeConn(sc)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	cancelCloseOnStop := context.AfterFunc(ctx, func() { sc.raw.Close() })
	defer cancelCloseOnStop()

	// One deadline covers the first byte, the TLS handshake, the protocol byte inside TLS, and the first request header.
	// markRequested clears the deadline.
	deadline := time.Now().Add(s.limits().HandshakeTimeout)
	sc.raw.SetDeadline(deadline)
	conn, protocol, err := s.negotiate(ctx, sc, deadline)
	if err != nil {
		s.logHandshakeFailure(sc, err)
		socket.Linger(sc.raw)
		return
	}
	sc.establish(conn)
	// The settings may have changed while the handshake ran.
	if err := sc.recheck(sc.opened); err != nil {
		s.logHandshakeFailure(sc, err)
		return
	}
	// admit chose the connection's priority group (see peerGroup) by the remote address alone. Now the handshake has shown
	// whether the peer is a server. The connection ends if it was evicted, or if its new group has no room for it.
	if stillAdmitted := s.regroup(sc); !stillAdmitted {
		return
	}
	if kindOf(sc.identified.Load()) == traffic.Verified {
		s.cfg.TLS.RecordPeer(sc.ip, sc.tlsState())
	}
	switch protocol {
	case rpc.ByteRPC, rpc.ByteJoining:
		c := newConversation(s, sc, conn)
		c.dedicated = true
		err = c.serve(ctx)
		c.w.Release()
	case rpc.ByteMux:
		sc.countAccepted(traffic.AllButRoleFaults) // also marks the peer's last recorded failure as over, unless it was about the peer's role
		err = s.serveSession(ctx, sc, conn)
	case rpc.ByteRaft, rpc.ByteSnapshot, rpc.ByteGossip:
		s.handOver(sc, conn, protocol, cancelCloseOnStop)
		return
	case rpc.ByteGRPC:
		err = s.serveGRPC(sc, conn)
	}
	s.logConnEnd(sc, err)
}
