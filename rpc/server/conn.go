package server

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"lictor/internal/limit/connlimit"
	"lictor/internal/sleep"
	"lictor/rpc/internal/mux"
	"lictor/rpc/internal/traffic"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has the state of one accepted connection: who the peer is, how the traffic counters list the connection, and
// how many calls are in progress. The peer's certificate is evaluated after the handshake and when the TLS settings change
// (identify). The roles that gossip gives to the peer's address are added for each call (peer).

// serverConn is one accepted connection.
type serverConn struct {
	s      *Server
	raw    net.Conn
	ip     netip.Addr
	member bool      // the address belonged to a gossip member when the connection was accepted
	group  peerGroup // its priority at the connection limit; guarded by Server.mu
	// slot is its place in Config.Conns. It is nil in groupCandidates, and does not change after the handshake.
	slot        *connlimit.Slot
	calls       connlimit.ConnCalls // counts the running calls of its session in Config.Calls
	openStreams connlimit.ConnCalls // counts the streams of its session in Server.openStreams
	streams     atomic.Int64        // the streams that admitStream has counted
	// joining means that the first byte was ByteJoining, so the peer's certificate is not verified (see Peer.Joining). The
	// handshake sets it.
	joining bool
	// opened is when the handshake ended, by the clock of Config.TLS. It does not change once the connection is established.
	opened time.Time

	gone       chan struct{}        // closed when the connection has ended
	evicted    chan struct{}        // closed when the connection was evicted at a limit; see admit.go
	requested  atomic.Bool          // the peer has sent a complete request header, or its equivalent in another protocol
	handedOver atomic.Bool          // passed to the handler of another protocol
	isRaft     atomic.Bool          // that protocol is Raft
	draining   atomic.Bool          // closes when its calls have ended
	identified atomic.Pointer[Peer] // the peer as its certificate identifies it; the method peer adds the role of the address
	// trustsAddr means that verify_incoming was off when the peer was identified, so the peer's address can give it a role. If
	// verify_incoming is then turned on and the connection drains, the role stays, so that calls in progress can finish.
	trustsAddr atomic.Bool

	mu         sync.Mutex   // guards the fields below
	onlyPinged bool         // the peer has called only Status.Ping so far
	counted    traffic.Kind // how the open connection is counted; traffic.None if it is not
	conn       net.Conn     // raw, or TLS over it; nil until the handshake has ended
	session    *mux.Session // nil unless the connection carries a yamux session
	sentGoAway bool         // see askToReconnect
	active     int          // number of calls in progress
	idle       sleep.Signal // raised when active becomes 0
}

// establish sets the connection after the handshake, and identifies the peer.
func (sc *serverConn) establish(conn net.Conn) {
	sc.mu.Lock()
	sc.conn, sc.opened = conn, sc.s.cfg.TLS.Now()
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

// recheck returns an error if the current TLS settings refuse the connection. It accepts certificates that have expired since openSince:
// see tlsutil.OpenConn. The settings do not apply to a joining agent: see Peer.Joining.
func (sc *serverConn) recheck(openSince time.Time) error {
	if sc.joining || sc.s.cfg.TLS == nil {
		return nil
	}
	return sc.s.cfg.TLS.OpenSince(openSince).Recheck(sc.tlsState(), tlsutil.Incoming, "")
}

// identify decides who the peer is under the current settings. It runs after the handshake, and again when the settings change.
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
	sc.trustsAddr.Store(!conf.VerifyIncoming)
	if cs := sc.tlsState(); cs != nil {
		p.TLS = true
		p.Identity = sc.s.cfg.TLS.OpenSince(sc.opened).Identify(cs)
	}
	// Without verify_server_hostname, the holder of a certificate from our CA that names no role need not prove a role.
	certLeavesRoleToAddr := p.Identity.Role == tlsutil.RoleNone && p.Identity.AddrRoles != 0
	p.Unasked = !conf.VerifyServerHostname && certLeavesRoleToAddr
	sc.identified.Store(p)
	sc.mu.Lock()
	defer sc.mu.Unlock()
	// Under the new settings, an open connection may count as another kind.
	if sc.counted != traffic.None {
		newKind := kindOf(p)
		sc.s.counters.Move(sc.counted, newKind)
		sc.counted = newKind
	}
}

// kindOf says how a connection of this peer is counted.
func kindOf(p *Peer) traffic.Kind {
	switch {
	case !p.TLS:
		return traffic.Plaintext
	case p.Identity.Serial == "":
		return traffic.Unverified
	}
	return traffic.Verified
}

// countAccepted counts the connection as accepted, and marks the peer's last recorded failure as over, if scope covers it (see
// Trouble). It does neither if the connection is already counted.
func (sc *serverConn) countAccepted(scope traffic.FaultScope) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.onlyPinged = false
	if sc.counted == traffic.None {
		sc.counted = kindOf(sc.identified.Load())
		sc.s.counters.CountOpened(sc.ip, sc.counted)
		sc.s.counters.ResolveFault(sc.ip, scope)
	}
}

// countClosed counts the connection as closed. If the peer has called only Status.Ping, the connection counts as a probe.
func (sc *serverConn) countClosed() {
	sc.mu.Lock()
	onlyPinged := sc.onlyPinged
	sc.onlyPinged = false
	sc.s.counters.Move(sc.counted, traffic.None)
	sc.counted = traffic.None
	sc.mu.Unlock()
	if onlyPinged {
		sc.s.countProbe(sc.raw.RemoteAddr(), kindOf(sc.identified.Load()) == traffic.Verified)
	}
}

// noteMethod counts a dedicated connection (one without a yamux session) by the method that it calls. A connection that calls only
// Status.Ping may belong to a probe, and does not count as accepted.
func (sc *serverConn) noteMethod(method string) {
	if sc.joining { // a joining agent says nothing about the encryption between members
		return
	}
	if method != wire.MethodStatusPing {
		sc.countAccepted(traffic.AllButRoleFaults)
		return
	}
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.onlyPinged = sc.counted == traffic.None // any other method would have got the connection counted
	if sc.onlyPinged {
		sc.s.counters.NotePing(sc.ip, kindOf(sc.identified.Load()))
	}
}

// peer returns the current identity of the peer. If the peer's address can give it a role, that role is looked up on each
// call, because members come and go.
func (sc *serverConn) peer() Peer { return sc.withAddrRoles(*sc.identified.Load()) }

// withAddrRoles returns p with the roles that the connection's address gives it.
func (sc *serverConn) withAddrRoles(p Peer) Peer {
	// If verify_incoming is off and gossip accepts plaintext, any host could become a member. So the peer need not prove a
	// role.
	if !p.Unasked {
		p.Unasked = sc.trustsAddr.Load() && sc.s.cfg.Open()
	}
	addrMatters := !p.Joining && (sc.trustsAddr.Load() || p.Identity.NeedsAddr())
	if addrMatters {
		p.addRolesOfAddr(sc.s.cfg.AddrRoles(sc.ip), sc.trustsAddr.Load())
	}
	return p
}

// pending reports whether the peer has not sent its first request header yet.
func (sc *serverConn) pending() bool { return !sc.requested.Load() }

func (sc *serverConn) isEvicted() bool {
	select {
	case <-sc.evicted:
		return true
	default:
		return false
	}
}

// markRequested records that the peer has sent a complete request header. The connection is then no longer pending, and its
// handshake deadline is cleared.
func (sc *serverConn) markRequested() {
	if !sc.pending() || sc.requested.Swap(true) {
		return
	}
	sc.raw.SetDeadline(time.Time{})
	sc.slot.MarkLasting()
	sc.s.mu.Lock()
	sc.s.conns[sc.group].pending.Remove(sc)
	sc.s.mu.Unlock()
}

// beginCall counts a call in progress, until endCall. A draining connection waits for these calls.
func (sc *serverConn) beginCall() {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.active++
}

func (sc *serverConn) endCall() {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.active--
	if sc.active == 0 {
		sc.idle.Raise()
	}
}

// askToReconnect makes the peer of a session send its next calls on a new connection. Unlike drain, it ends no blocking query.
func (sc *serverConn) askToReconnect() {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	if sc.session != nil && !sc.sentGoAway {
		sc.sentGoAway = true
		go sc.session.GoAway() // blocks if the peer does not read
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
