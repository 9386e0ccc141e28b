package rpc

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"

	"lictor/loglimit"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// ServerConfig configures a Server. Only Table is required.
type ServerConfig struct {
	Table  Table
	TLS    *tlsutil.Configurator // nil means plaintext only
	Limits Limits
	Log    hclog.Logger // nil means no log

	// AddrRole returns the role of the gossip member at an address. It is called only if
	// verify_incoming is off and the peer's certificate gives it no role. It must not
	// block.
	AddrRole func(netip.Addr) tlsutil.Role
	// Open reports whether anybody can become a member, because gossip accepts plaintext. Nil means
	// no. Where also verify_incoming is off, callers do not have to be members: see
	// Peer.Unasked. It must not block.
	Open func() bool
	// NameOf returns the node name of the gossip member at an address, or "" if there is
	// none. Members have places of their own when there are many connections. It must not
	// block.
	NameOf func(netip.Addr) string

	// Raft gets the connections whose first byte is 1 and whose peer is a server of this
	// datacenter. It must close them, and may return before that. If Raft is nil, such
	// connections are refused.
	Raft func(net.Conn, Peer)
	// Snapshot gets the connections whose first byte is 5, in the same way. It must check
	// by Peer.Classes whether the peer is allowed.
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
	cfg      ServerConfig
	log      hclog.Logger
	lim      atomic.Pointer[Limits]
	logLimit loglimit.Limiter // limits log lines that peers can cause
	ledger   *ledger
	budget   *Budget // memory for requests and answers
	// finishing ends when Finish is called. The server then accepts nothing new.
	finishing context.Context
	endAccept context.CancelFunc

	mu          sync.Mutex // guards the fields below
	listeners   map[net.Listener]struct{}
	members     crowd // connections
	strangers   crowd
	streams     int                // open streams
	streamsFrom map[netip.Addr]int // open streams by address; see countedBy
}

// NewServer checks cfg and returns a server that does not listen yet.
func NewServer(cfg ServerConfig) (*Server, error) {
	if err := cfg.Table.check(); err != nil {
		return nil, err
	}
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	if cfg.Open == nil {
		cfg.Open = func() bool { return false }
	}
	if cfg.NameOf == nil {
		cfg.NameOf = func(netip.Addr) string { return "" }
	}
	s := &Server{
		cfg: cfg, log: cfg.Log, ledger: newLedger("in", cfg.NameOf),
		listeners: map[net.Listener]struct{}{}, streamsFrom: map[netip.Addr]int{},
	}
	s.finishing, s.endAccept = context.WithCancel(context.Background())
	s.SetLimits(cfg.Limits)
	s.budget = NewBudget(s.limits().PeerMemory, s.limits().TotalMemory)
	return s, nil
}

func (s *Server) limits() *Limits { return s.lim.Load() }

// SetLimits replaces the limits. Open connections stay, even if there are more than the
// new limits permit.
func (s *Server) SetLimits(l Limits) {
	l = l.withDefaults()
	s.lim.Store(&l)
}

// acceptPause is the wait after a failed accept, for example if there are no more file
// descriptors.
const acceptPause = 100 * time.Millisecond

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
	if s.finishing.Err() != nil { // Finish has not seen ln
		ln.Close()
	}
	var handlers sync.WaitGroup
	defer func() {
		ln.Close()
		cancel() // every connection ends with it
		handlers.Wait()
	}()
	for {
		raw, err := ln.Accept()
		switch {
		case ctx.Err() != nil:
			if err == nil {
				raw.Close()
			}
			return nil
		case err != nil && s.finishing.Err() != nil:
			<-ctx.Done() // open connections are served until then
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("rpc: listener %s was closed: %w", ln.Addr(), err)
		case err != nil:
			if s.logLimit.Allow("accept", "") {
				s.log.Error("accept failed, will try again", "addr", ln.Addr(), "error", err)
			}
			select {
			case <-ctx.Done():
			case <-time.After(acceptPause):
			}
		default:
			if sc := s.admit(raw); sc != nil {
				handlers.Go(func() { s.handle(ctx, sc) })
			}
		}
	}
}

// Recheck applies changed TLS settings to the open connections. It identifies their peers
// again, and closes connections that the new settings would refuse. Calls on these may
// finish within Limits.DrainTimeout. Recheck does not wait for that.
func (s *Server) Recheck() {
	if s.cfg.TLS == nil {
		return
	}
	for _, sc := range s.establishedConns() { // handle checks the others after their handshake
		if err := sc.recheck(); err != nil {
			s.log.Info("closing a connection that the new settings do not permit", "from", sc.raw.RemoteAddr(), "reason", s.cfg.TLS.Diagnose(err, true).String())
			sc.drain(s.limits().DrainTimeout)
			continue
		}
		sc.identify()
	}
}

// handle serves one connection to its end.
func (s *Server) handle(ctx context.Context, sc *serverConn) {
	defer s.forget(sc)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { sc.raw.Close() })
	defer stop()

	// One deadline covers the first byte, the handshake, the byte after it and the first
	// request header. known lifts it.
	sc.raw.SetDeadline(time.Now().Add(s.limits().HandshakeTimeout))
	conn, kind, err := s.open(sc)
	if err != nil {
		s.handshakeFailed(sc, err)
		linger(sc.raw)
		return
	}
	sc.establish(conn)
	// The settings may have changed while the handshake ran.
	if err := sc.recheck(); err != nil {
		s.handshakeFailed(sc, err)
		return
	}
	if kindOf(sc.identified.Load()) == kindVerified {
		s.cfg.TLS.RecordPeer(sc.ip, sc.tlsState())
	}
	switch kind {
	case ByteRPC, ByteJoining:
		c := newConversation(s, sc, conn)
		c.single = true
		err = c.serve(ctx)
		c.w.release()
	case ByteMux:
		sc.countIn(false)
		err = s.serveSession(ctx, sc, conn)
	case ByteRaft, ByteSnapshot, ByteGossip:
		s.handOver(sc, conn, kind, stop)
		return
	case ByteGRPC:
		err = s.serveGRPC(sc, conn)
	}
	s.ended(sc, err)
}

// How long, and for how many bytes, a refused connection is read to its end.
const (
	lingerTime  = 500 * time.Millisecond
	lingerBytes = 64 << 10
)

// linger reads what a refused peer still sends, before the connection is closed. Closing
// a socket with unread bytes resets the connection. The reset could arrive before the TLS
// alert that tells the peer why it was refused.
func linger(raw net.Conn) {
	if CloseWrite(raw) != nil {
		return
	}
	raw.SetDeadline(time.Now().Add(lingerTime))
	io.CopyN(io.Discard, raw, lingerBytes)
}

// Errors of open. The log shows their texts.
var (
	errNotTLS = tlsutil.Diagnosis{
		Kind: tlsutil.KindPlaintext, Reason: "Non-TLS connection attempted with VerifyIncoming set",
		Fix: "set verify_outgoing = true on the peer, or verify_incoming = false here while the cluster is being changed",
	}.Err()
	errSilent    = errors.New("the connection ended before its first byte")
	errNested    = errors.New("TLS inside TLS")
	errNoRequest = errors.New("the connection ended before its first complete request")
)

// open reads the first byte, and does the TLS handshake if that byte asks for one. It
// returns the connection inside TLS, and the byte that selects its protocol.
func (s *Server) open(sc *serverConn) (net.Conn, byte, error) {
	kind, err := firstByte(sc.raw)
	if err != nil && (!errors.Is(err, os.ErrDeadlineExceeded) || s.unused(sc, err)) {
		err = errSilent // for example a check that the port is open
	}
	if err != nil {
		return nil, 0, err
	}
	switch plaintext := kind != ByteTLS && kind != ByteJoining; {
	case plaintext && s.cfg.TLS != nil && s.cfg.TLS.RPC().VerifyIncoming:
		return nil, 0, errNotTLS
	case plaintext:
		return sc.raw, kind, checkProtocol(kind)
	case s.cfg.TLS == nil:
		return nil, 0, tlsutil.ErrNoCertificate
	case kind == ByteJoining:
		return s.openJoining(sc)
	}
	conf, err := s.cfg.TLS.IncomingRPC()
	if err != nil {
		return nil, 0, err
	}
	conn := tls.Server(sc.raw, conf)
	if err := conn.Handshake(); err != nil {
		return nil, 0, fmt.Errorf("TLS handshake: %w", err)
	}
	if kind, err = firstByte(conn); errors.Is(err, io.EOF) || s.unused(sc, err) {
		err = errSilent
	}
	if err != nil {
		return nil, 0, err
	}
	if kind == ByteTLS {
		return nil, 0, errNested
	}
	return conn, kind, checkProtocol(kind)
}

// unused reports whether err is the timeout of a connection that a member has opened and not used. A member
// opens a session and a stream for a call, and the caller may give up before it has sent the request.
func (s *Server) unused(sc *serverConn, err error) bool {
	return errors.Is(err, os.ErrDeadlineExceeded) && s.cfg.NameOf(sc.ip) != ""
}

// openJoining does the handshake of an agent that joins. The agent needs no certificate.
func (s *Server) openJoining(sc *serverConn) (net.Conn, byte, error) {
	conf, err := s.cfg.TLS.IncomingJoining()
	if err != nil {
		return nil, 0, err
	}
	conn := tls.Server(sc.raw, conf)
	if err := conn.Handshake(); err != nil {
		return nil, 0, fmt.Errorf("TLS handshake of an agent that joins: %w", err)
	}
	sc.joining = true
	return conn, ByteJoining, nil
}

func firstByte(c net.Conn) (byte, error) {
	var b [1]byte
	_, err := io.ReadFull(c, b[:])
	return b[0], err
}

func checkProtocol(kind byte) error {
	switch kind {
	case ByteRPC, ByteRaft, ByteMux, ByteSnapshot, ByteGossip, ByteGRPC:
		return nil
	}
	return fmt.Errorf("first byte %d selects no protocol of this port", kind)
}

// handOver gives a connection to ServerConfig.Raft, Snapshot or Gossip, and returns when
// they have closed it.
func (s *Server) handOver(sc *serverConn, conn net.Conn, kind byte, unwatch func() bool) {
	peer := sc.peer()
	serve, name := s.cfg.Raft, "Raft"
	switch kind {
	case ByteSnapshot:
		serve, name = s.cfg.Snapshot, "snapshot"
	case ByteGossip:
		serve, name = s.cfg.Gossip, "the gossip of network areas"
	}
	switch {
	case serve == nil:
		s.refused("protocol", peer.Addr, "connection refused", "reason", name+" is not served on this port")
	case kind == ByteRaft && peer.Classes()&wire.AllowServer == 0:
		s.refusedTLS("access", peer.Addr, "connection refused", s.notForPeer("Raft is for servers of this datacenter", peer), "peer", peer.String())
	default:
		if kind == ByteRaft {
			metrics.IncrCounter([]string{"rpc", "raft_handoff"}, 1)
		}
		sc.handed.Store(true)
		sc.known()
		sc.countIn(true)
		unwatch()
		closed := make(chan struct{})
		serve(&handedConn{Conn: conn, done: sync.OnceFunc(func() { close(closed) })}, peer)
		<-closed
	}
}

// handedConn calls done when it is closed.
type handedConn struct {
	net.Conn
	done func()
}

// CloseWrite tells the peer that no more data follows.
func (c *handedConn) CloseWrite() error { return CloseWrite(c.Conn) }

// Close does not wait until the connection is closed. TLS first tells the peer, which takes 5 s
// if the peer does not read. Raft and net/http hold locks meanwhile, which their other
// connections need.
func (c *handedConn) Close() error {
	go func() {
		defer c.done()
		c.Conn.Close()
	}()
	return nil
}
