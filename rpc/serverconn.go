package rpc

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/yamux"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// serverConn is one accepted connection.
type serverConn struct {
	s      *Server
	raw    net.Conn
	ip     netip.Addr
	from   netip.Addr // the address by which it is counted; see countedBy
	member bool       // its address was a member's when it was accepted
	// joining means that the first byte was ByteJoining. The handshake sets it.
	joining bool

	gone       chan struct{}        // closed when the connection has ended
	requested  atomic.Bool          // has sent a complete request header, or what stands for it in another protocol
	evicted    atomic.Bool          // closed to make room for another connection
	handed     atomic.Bool          // given to the owner of another protocol
	draining   atomic.Bool          // closes when its calls have ended
	identified atomic.Pointer[Peer] // by its certificate; see peer
	// byAddr means that verify_incoming was off when the peer was identified, so that its
	// address can give it a role. If verify_incoming is then turned on and the connection
	// drains, the role stays, so that calls in progress can finish.
	byAddr atomic.Bool

	mu      sync.Mutex // guards the fields below
	pinged  bool       // has called only Status.Ping so far
	counted connKind   // how the open connection is counted; kindNone if it is not
	conn    net.Conn   // raw, or TLS over it; nil until the handshake has ended
	session *mux
	active  int           // number of calls in progress
	idle    chan struct{} // closed when active becomes 0; nil if nobody waits for that
}

// establish sets the connection after the handshake, and identifies the peer.
func (sc *serverConn) establish(conn net.Conn) {
	sc.mu.Lock()
	sc.conn = conn
	sc.mu.Unlock()
	sc.identify()
}

func (sc *serverConn) established() bool {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.conn != nil
}

// tlsState returns nil for plaintext.
func (sc *serverConn) tlsState() *tls.ConnectionState {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	t, ok := sc.conn.(*tls.Conn)
	if !ok {
		return nil
	}
	cs := t.ConnectionState()
	return &cs
}

// recheck returns an error if the current TLS settings refuse the connection. They do not apply to an agent that
// joins: see Peer.Joining.
func (sc *serverConn) recheck() error {
	if sc.joining || sc.s.cfg.TLS == nil {
		return nil
	}
	return sc.s.cfg.TLS.Recheck(sc.tlsState(), true, "")
}

// identify decides who the peer is under the current settings.
func (sc *serverConn) identify() {
	p := &Peer{Addr: sc.raw.RemoteAddr()}
	if sc.joining {
		p.TLS, p.Joining, p.Presented = true, true, sc.tlsState().PeerCertificates
		sc.identified.Store(p)
		return
	}
	var conf tlsutil.Settings
	if sc.s.cfg.TLS != nil {
		conf = sc.s.cfg.TLS.RPC()
	}
	sc.byAddr.Store(!conf.VerifyIncoming)
	if cs := sc.tlsState(); cs != nil {
		p.TLS = true
		p.Identity = sc.s.cfg.TLS.Identify(cs)
	}
	p.Unasked = !conf.VerifyServerHostname && p.Identity.AddrRoles != 0
	sc.identified.Store(p)
	sc.mu.Lock()
	defer sc.mu.Unlock()
	if sc.counted != kindNone {
		now := kindOf(p)
		sc.s.ledger.move(sc.counted, now)
		sc.counted = now
	}
}

// kindOf says how a connection of this peer is counted.
func kindOf(p *Peer) connKind {
	switch {
	case !p.TLS:
		return kindPlaintext
	case p.Identity.Serial == "":
		return kindUnverified
	}
	return kindVerified
}

// countIn counts the connection as accepted, unless it was counted before.
func (sc *serverConn) countIn(handed bool) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.pinged = false
	if sc.counted == kindNone {
		sc.counted = kindOf(sc.identified.Load())
		sc.s.ledger.opened(sc.ip, sc.counted)
		sc.s.ledger.recovered(sc.ip, handed)
	}
}

// countOut counts the connection as closed.
func (sc *serverConn) countOut() {
	sc.mu.Lock()
	pinged := sc.pinged
	sc.pinged = false
	sc.s.ledger.move(sc.counted, kindNone)
	sc.counted = kindNone
	sc.mu.Unlock()
	if pinged {
		sc.s.probed(sc.raw.RemoteAddr(), kindOf(sc.identified.Load()) == kindVerified)
	}
}

// asked records the method of a request on a connection that is one conversation. The
// connection of a Probe calls only wire.MethodStatusPing, and does not count as accepted.
func (sc *serverConn) asked(method string) {
	if sc.joining { // says nothing about how the members encrypt
		return
	}
	if method != wire.MethodStatusPing {
		sc.countIn(false)
		return
	}
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.pinged = sc.counted == kindNone
	if sc.pinged {
		sc.s.ledger.pinged(sc.ip, kindOf(sc.identified.Load()))
	}
}

// peer returns who the peer is now. If its certificate does not identify it, the role of
// its address is looked up each time, because members come and go.
func (sc *serverConn) peer() Peer {
	p := *sc.identified.Load()
	p.Unasked = p.Unasked || sc.byAddr.Load() && sc.s.cfg.Open()
	if p.Joining || sc.s.cfg.AddrRole == nil || !sc.byAddr.Load() && !p.Identity.NeedsAddr() {
		return p
	}
	addr := sc.s.cfg.AddrRole(sc.ip)
	if p.Identity, p.AddrRole = p.Identity.At(addr); p.Identity.Role == tlsutil.RoleNone && sc.byAddr.Load() {
		p.AddrRole = addr
	}
	return p
}

func (sc *serverConn) pending() bool { return !sc.requested.Load() }

// known records that the peer has sent a complete request header. It lifts the deadline
// and frees the peer's place among the pending connections.
func (sc *serverConn) known() {
	if !sc.pending() || sc.requested.Swap(true) {
		return
	}
	sc.raw.SetDeadline(time.Time{})
	sc.s.mu.Lock()
	sc.s.crowdLocked(sc).pending.Remove(sc)
	sc.s.mu.Unlock()
}

// begin counts a call in progress, until end. A draining connection waits for these
// calls.
func (sc *serverConn) begin() {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.active++
}

func (sc *serverConn) end() {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.active--
	if sc.active == 0 && sc.idle != nil {
		close(sc.idle)
		sc.idle = nil
	}
}

// drain closes the connection when the calls on it have ended, or after the timeout. It
// does not wait for that.
func (sc *serverConn) drain(timeout time.Duration) {
	if sc.draining.Swap(true) {
		return
	}
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		sc.finish(ctx)
	}()
}

// muxConfig returns the yamux settings that Consul uses. yamux logs at debug level,
// because this package logs what matters.
func muxConfig(log hclog.Logger, writeTimeout time.Duration) *yamux.Config {
	c := yamux.DefaultConfig()
	c.LogOutput = nil
	c.Logger = log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug})
	c.ConnectionWriteTimeout = writeTimeout
	return c
}

// serveSession serves the streams of a session. It never reads from a stream itself, so a
// silent stream does not delay the others.
func (s *Server) serveSession(ctx context.Context, sc *serverConn, conn net.Conn) error {
	l := s.limits()
	in := newInflow(ctx, s, sc, conn)
	session, err := newMux(ctx, in, muxConfig(s.log, l.WriteTimeout), yamux.Server)
	if err != nil {
		return err
	}
	sc.mu.Lock()
	sc.session = session
	sc.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	var streams sync.WaitGroup
	defer func() {
		session.Close()
		cancel()
		streams.Wait()
	}()
	for {
		stream, err := session.AcceptStream()
		if err != nil {
			if sc.pending() && err == io.EOF {
				return errNoRequest
			}
			return err
		}
		if session.NumStreams() > 2*l.MaxStreams {
			return errManyStreams
		}
		if !s.openStream(sc, session, l) {
			stream.Close()
			s.refused("streams", sc.raw.RemoteAddr(), "stream refused", "reason", "too many open streams")
			continue
		}
		streams.Go(func() {
			defer s.closeStream(sc)
			counted := &inStream{muxStream: stream, in: in}
			defer counted.end()
			c := newConversation(s, sc, counted)
			err := c.serve(ctx)
			c.w.release()
			switch {
			case malformed(err):
				s.ended(sc, err)
				session.Close() // the peer is broken or hostile
			case errors.Is(err, yamux.ErrConnectionWriteTimeout):
				session.Close() // yamux itself would keep the data that it could not send
			}
		})
	}
}
