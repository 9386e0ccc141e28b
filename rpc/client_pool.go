package rpc

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/yamux"

	"lictor/internal/flight"
	"lictor/internal/limit/loglimit"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// ErrClosed means that the pool is closed.
var ErrClosed = errors.New("rpc: closed")

// Target is one server.
type Target struct {
	Addr       string // ip:port of its RPC port
	Datacenter string
	Name       string // node name, for log lines and errors
}

// serverKey identifies a server in a Pool, whatever its name is.
type serverKey struct{ datacenter, addr string }

func (t Target) key() serverKey { return serverKey{t.Datacenter, t.Addr} }

// PoolConfig configures a Pool. A zero duration or size means its default, which stands at the end of the field's comment.
type PoolConfig struct {
	TLS         *tlsutil.Configurator // nil: plaintext
	Log         hclog.Logger          // nil: no log
	LocalAddr   netip.Addr            // source address of connections; zero means any
	DialTimeout time.Duration         // for TCP and TLS together; 10s
	CallTimeout time.Duration         // limits.rpc_client_timeout, if ctx has no deadline; 60s
	IdleTimeout time.Duration         // after which an unused session is closed; 2m
	DrainGrace  time.Duration         // for calls on a session that is being closed; 10s
	ReplyBytes  int                   // limits.max_response_size: the largest reply body; 64 MiB
	Memory      *Budget               // says whether a reply fits into the memory, and does not count it; nil: any reply fits
	Dialer      Dialer                // nil means TCP from LocalAddr
	Introducer  Introducer            // nil: a call fails at once if the server does not know the caller
}

// Introducer tells servers from which addresses the calls of this agent come.
type Introducer interface {
	// Introduce is called when a server has refused a call because it knows no member at the caller's address. If the call
	// should be retried, Introduce pauses briefly and returns true.
	Introduce(ctx context.Context, server Target) bool
}

// Dialer opens a connection to ip:port. It is an interface and not a function type, so that values of PoolConfig stay comparable.
type Dialer interface {
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// tcpDialer dials TCP. It uses the source address, if that address is valid.
type tcpDialer struct{ source netip.Addr }

func (d tcpDialer) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return DialTCP(ctx, addr, d.source)
}

// Pool keeps one session for each server address and sends calls over it. Its methods may be called from any goroutine.
//
// A retired session takes no new calls, and closes when its calls have ended. To drain a session is to retire it, and also to move its
// blocking queries to another connection. A connection is silent if the server has not answered a ping or a handshake in time (see
// silentAfter).
type Pool struct {
	cfg          PoolConfig
	log          hclog.Logger
	logLimit     loglimit.Limiter
	counters     *Counters
	callTimeout  atomic.Int64
	base         context.Context // ends when the pool is closed, which cancels all dials
	cancel       context.CancelFunc
	reaper       sync.WaitGroup
	tlsOnly      atomic.Pointer[map[string]bool] // addresses of the servers that refuse plaintext; see SetTLSOnly
	router       atomic.Pointer[routing]         // handles the calls on silent connections; nil if there is no router
	monitors     sync.Map                        // a set of *livenessMonitor: of all dials and open sessions, including retired ones
	dedicated    sync.Map                        // a set of *dialledConn: the open connections from Dial
	nodes        atomic.Int64                    // the size of the cluster; a client agent's router sets it for each call
	gossipPings  flight.Group[serverKey, dialVerdict]
	health       healthTable
	largeReplies *Budget
	arriving     atomic.Int64 // the bytes of the announced replies that are not decoded yet

	mu       sync.Mutex // guards the fields below
	sessions map[serverKey]*poolEntry
	closed   bool
}

// poolEntry is a session, or the dial that opens it. All calls to the server share one entry. The entry of a failed dial stays until the
// next dial replaces it, or closeUnused removes it.
type poolEntry struct {
	ready        chan struct{} // closed when s or err is set
	s            *session
	err          error
	monitor      *livenessMonitor
	dial         dialResult // set before ready is closed
	previousDial dialResult // of the entry that this one has replaced
}

// dialResult says how a dial has ended. The zero value stands for a success, or for no dial.
type dialResult struct {
	err  error
	took time.Duration
}

// lastDial returns the result of the last dial that has ended. e may be nil.
func (e *poolEntry) lastDial() dialResult {
	switch {
	case e == nil:
		return dialResult{}
	case e.dialEnded():
		return e.dial
	}
	return e.previousDial
}

// dialEnded reports whether the dial has ended, with or without success.
func (e *poolEntry) dialEnded() bool {
	select {
	case <-e.ready:
		return true
	default:
		return false
	}
}

// isOpen reports whether e has a session that takes new calls. e may be nil.
func (e *poolEntry) isOpen() bool { return e != nil && e.dialEnded() && e.err == nil && !e.s.ended() }

// NewPool returns a pool. The caller closes it.
func NewPool(cfg PoolConfig) *Pool {
	cfg.DialTimeout = cmp.Or(cfg.DialTimeout, 10*time.Second)
	cfg.CallTimeout = cmp.Or(cfg.CallTimeout, time.Minute)
	cfg.IdleTimeout = cmp.Or(cfg.IdleTimeout, 2*time.Minute)
	cfg.DrainGrace = cmp.Or(cfg.DrainGrace, 10*time.Second)
	cfg.ReplyBytes = cmp.Or(cfg.ReplyBytes, wire.DefaultResponseLimit)
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	cfg.Memory = cmp.Or(cfg.Memory, NewBudget(0, 0))
	if cfg.Dialer == nil {
		cfg.Dialer = tcpDialer{cfg.LocalAddr}
	}
	p := &Pool{
		cfg: cfg, log: cfg.Log, counters: NewCounters("out", nil),
		sessions: map[serverKey]*poolEntry{}, largeReplies: NewBudget(int64(cfg.ReplyBytes), int64(cfg.ReplyBytes)),
	}
	p.base, p.cancel = context.WithCancel(context.Background())
	p.tlsOnly.Store(&map[string]bool{})
	p.SetCallTimeout(cfg.CallTimeout)
	p.reaper.Go(p.reap)
	return p
}

// SetCallTimeout replaces PoolConfig.CallTimeout.
func (p *Pool) SetCallTimeout(d time.Duration) {
	d = cmp.Or(d, time.Minute)
	p.callTimeout.Store(int64(d))
}

// slowDialWait is how long callers wait for a dial if the previous dial to that server was slow and failed, as with a machine
// that is off. The dial goes on without them.
const slowDialWait = 250 * time.Millisecond

// serves reports whether e, which may be nil, can take a call without a new dial. A call that can fail over waits on a silent connection
// too, until the router has found one that works.
func (e *poolEntry) serves(call Traits) bool {
	switch {
	case e != nil && !e.dialEnded():
		return true
	case !e.isOpen():
		return false
	}
	silent, abandoned := e.monitor.silence()
	return !silent || call.CanFailOver && !abandoned
}

// entry returns the entry of t, or nil.
func (p *Pool) entry(t Target) *poolEntry {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.sessions[t.key()]
}

// wouldDial reports whether a call to t needs a new connection.
func (p *Pool) wouldDial(t Target, call Traits) bool { return !p.entry(t).serves(call) }

// entryFor returns the entry for a call to t, and starts a dial if necessary. A session that it replaces keeps its calls in progress.
func (p *Pool) entryFor(t Target, call Traits) (*poolEntry, error) {
	key := t.key()
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.sessions[key]
	switch {
	case p.closed:
		return nil, ErrClosed
	case e.serves(call):
		return e, nil
	case e.isOpen():
		e.s.retire(unlimitedGrace)
	}
	e = &poolEntry{ready: make(chan struct{}), monitor: newLivenessMonitor(p, t), previousDial: e.lastDial()}
	p.sessions[key] = e
	p.monitors.Store(e.monitor, nil)
	go p.open(e, key, t)
	return e, nil
}

// session waits until the dial has ended, and returns its result. If the previous dial was slow and failed, session waits only
// for slowDialWait and then returns the error of that dial.
func (e *poolEntry) session(ctx context.Context) (*session, error) {
	if e.dialEnded() {
		return e.s, e.err
	}
	var giveUp <-chan time.Time
	if e.previousDial.err != nil && e.previousDial.took > slowDialWait {
		giveUp = time.After(slowDialWait)
	}
	select {
	case <-e.ready:
		return e.s, e.err
	case <-giveUp:
		return nil, MarkUnreached(e.previousDial.err)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// open dials the session for all calls that wait for e. It does not use a caller's context, because the end of one call must
// not fail the other calls.
func (p *Pool) open(e *poolEntry, key serverKey, t Target) {
	defer close(e.ready)
	begun := time.Now()
	var err error
	e.s, err = p.connect(t)
	if err != nil {
		e.monitor.close()
		e.err = p.explainDialError(t, err)
		e.dial = dialResult{err: e.err, took: time.Since(begun)}
		return
	}
	p.count(e.s.conn, t, e.s.tls != nil, AllButRoleFaults)
	e.monitor.connected(e.s)
	p.mu.Lock()
	defer p.mu.Unlock()
	isUnwanted := p.closed || p.sessions[key] != e || p.isForbiddenPlaintext(e.s) // Close, Recheck or SetTLSOnly ran during the dial
	if isUnwanted {
		e.s.retire(p.cfg.DrainGrace)
		e.s = nil
		if p.closed {
			e.err = ErrClosed
		} else {
			e.err = errRetired // makes the waiting calls dial again
		}
	}
}

// connect dials t and starts a session.
//
// If verify_outgoing is off, it dials in plaintext. If the server refuses that, and this
// agent has a certificate and a CA, connect dials again with TLS. This is needed while a
// cluster changes to TLS: the servers require TLS before all of their clients are
// configured for it. A ping on the new session detects the refusal before the first call,
// which may not be safe to repeat. Servers that are known to refuse plaintext (see
// SetTLSOnly) are dialled only with TLS. connect never falls back from TLS to plaintext.
func (p *Pool) connect(t Target) (*session, error) {
	conf, err := p.outgoingTLS(t)
	if err != nil {
		return nil, err
	}
	var fallback *tls.Config
	if conf == nil && p.cfg.TLS != nil {
		fallback = p.cfg.TLS.FallbackRPC()
	}
	isTLSOnly := fallback != nil && (*p.tlsOnly.Load())[t.Addr]
	if isTLSOnly {
		conf = fallback
		p.logFallback(t)
	}
	s, err := p.start(p.base, t, conf)
	if err != nil || s.tls != nil || fallback == nil {
		return s, err
	}
	// The session is in plaintext, and TLS is possible. Test whether the server accepts plaintext.
	_, err = s.mux.Ping()
	if err == nil {
		return s, nil
	}
	refusal, _ := s.endReason(err)
	s.close()
	mayHaveTimedOut := errors.Is(refusal, errLateRequest)
	if mayHaveTimedOut && p.nodes.Load() > MaxSmallCluster {
		return nil, refusal // a handshake of each agent would add to the overload
	}
	if ended, ok := errors.AsType[*endError](refusal); ok {
		p.counters.CountRefused(parseIP(t.Addr), t.Name, ended.Diagnosis)
	}
	s, err = p.start(p.base, t, fallback)
	if mayHaveTimedOut { // so no refusal is reported
		return s, err
	}
	if err != nil {
		return nil, fmt.Errorf("%w; and with TLS: %w", refusal, err)
	}
	p.logFallback(t)
	return s, nil
}

func (p *Pool) logFallback(t Target) {
	if p.logLimit.Allow("fallback", parseIP(t.Addr).String()) {
		p.log.Info("this server refuses plaintext, so calls to it use TLS although verify_outgoing is off",
			"server", t.Name, "addr", t.Addr)
	}
}

// SetTLSOnly sets the addresses of the servers that refuse plaintext. If such a server seems to accept plaintext, an attacker
// is impersonating it. So the pool calls these servers only over TLS, and retires its plaintext sessions to them. The pool
// needs a certificate and a CA for that. Without them, SetTLSOnly has no effect.
func (p *Pool) SetTLSOnly(addrs map[string]bool) {
	p.tlsOnly.Store(&addrs)
	for _, s := range p.openSessions() { // Pool.open checks the dials in progress
		if p.isForbiddenPlaintext(s) {
			s.drain(p.cfg.DrainGrace)
		}
	}
}

// retireIf retires and forgets the sessions for which unwanted returns true. It skips dials in progress.
func (p *Pool) retireIf(unwanted func(*session) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for key, e := range p.sessions {
		switch {
		case !e.dialEnded():
		case e.s == nil:
			delete(p.sessions, key)
		case unwanted(e.s):
			e.s.drain(p.cfg.DrainGrace)
			delete(p.sessions, key)
		}
	}
}

// isForbiddenPlaintext reports whether s is a plaintext session to a server that refuses plaintext, although the pool could use TLS.
func (p *Pool) isForbiddenPlaintext(s *session) bool {
	isPlaintextToTLSOnly := s.tls == nil && (*p.tlsOnly.Load())[s.target.Addr]
	return isPlaintextToTLSOnly && p.cfg.TLS != nil && p.cfg.TLS.FallbackRPC() != nil
}

// count adds a connection to the traffic counters, where it counts as open until it closes. The first answer on the connection proves
// that the server accepts this agent, and marks the last recorded failure with that server as over, if scope covers it (see Trouble).
func (p *Pool) count(c *watchedConn, t Target, overTLS bool, scope FaultScope) {
	ip, k := parseIP(t.Addr), Plaintext
	if overTLS {
		k = Verified // the pool verifies every server that it calls over TLS
	}
	p.counters.CountOpened(ip, k)
	c.whenClosed(func() { p.counters.Move(k, None) })
	c.onAnswer = func() { p.counters.ResolveFault(ip, scope) }
}

// start dials t and starts a session on the connection. ctx limits only the dial.
func (p *Pool) start(ctx context.Context, t Target, conf *tls.Config) (*session, error) {
	var settings tlsutil.Settings
	if p.cfg.TLS != nil {
		// Read the settings before the dial. If they change meanwhile, Recheck sees that the session has the old ones.
		settings = p.cfg.TLS.RPC()
	}
	dialled := time.Now()
	conn, tlsConn, err := p.dial(ctx, t, ByteMux, conf)
	if err != nil {
		return nil, err
	}
	s := &session{
		target: t, conn: &watchedConn{Conn: conn}, tls: tlsConn, conf: p.cfg.TLS, settings: settings,
		dialled: dialled, opened: p.cfg.TLS.Now(), lastUsed: time.Now(),
	}
	s.conn.onGoAway = func() { s.drain(p.cfg.DrainGrace) }
	s.mux, err = NewSession(p.base, s.conn, Config(p.log, 10*time.Second), yamux.Client, s.suspect)
	if err != nil {
		conn.Close()
		return nil, err
	}
	return s, nil
}

// parseIP returns the IP address in ip:port, or the zero Addr.
func parseIP(addr string) netip.Addr {
	ap, _ := netip.ParseAddrPort(addr)
	return ap.Addr().Unmap()
}

// RevokedGrace is how long calls may still take to a server whose certificate was revoked.
const RevokedGrace = time.Second

// Recheck applies changed TLS settings to the open sessions. It either keeps a session, or drains it. A draining session takes
// no new calls, and its calls in progress get a grace period. The first case that applies decides:
//   - The certificate of the server was revoked: drain within RevokedGrace.
//   - The new settings, or the new CAs of the server's datacenter, do not permit the connection: drain within DrainGrace.
//   - A new handshake would be the same as that of the session: keep.
//   - The session uses TLS, or its server must be called over TLS (see SetTLSOnly): drain without a time limit, so that
//     later calls use the new settings.
//   - The session is in plaintext, which is still permitted: keep.
//
// If the pool has a Router, the blocking queries of a draining session are interrupted at once and sent again.
//
// In the first two cases, Recheck also closes a connection from Dial, after the same grace period. One of Raft ends at once.
//
// A certificate that has expired since the handshake is no reason to close: see tlsutil.OpenConn.
func (p *Pool) Recheck() {
	for key := range p.dedicated.Range {
		key.(*dialledConn).recheck()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// Dials in progress may use the old settings. Remove their entries, so that Pool.open retires each session when its
	// dial ends.
	maps.DeleteFunc(p.sessions, func(_ serverKey, e *poolEntry) bool { return !e.dialEnded() })
	if p.cfg.TLS == nil {
		return
	}
	for _, s := range p.openSessions() {
		switch cs := s.tlsState(); {
		case p.cfg.TLS.OpenSince(s.opened).Recheck(cs, tlsutil.Outgoing, s.target.Datacenter) != nil:
			s.drain(p.graceAfterRefusal(cs))
		case s.settings.DialsLike(p.cfg.TLS.RPC()):
		case s.tls != nil, p.isForbiddenPlaintext(s):
			s.drain(unlimitedGrace)
		}
	}
}

// graceAfterRefusal returns how long a connection that the settings refuse may still be used. cs is nil for plaintext.
func (p *Pool) graceAfterRefusal(cs *tls.ConnectionState) time.Duration {
	if p.cfg.TLS.IsRevoked(cs) {
		return RevokedGrace
	}
	return p.cfg.DrainGrace
}

// openSessions returns all sessions whose connection is open. Retired sessions are among them: a blocking query can keep one open for
// minutes.
func (p *Pool) openSessions() (list []*session) {
	for key := range p.monitors.Range {
		monitor := key.(*livenessMonitor)
		monitor.mu.Lock()
		if monitor.session != nil {
			list = append(list, monitor.session)
		}
		monitor.mu.Unlock()
	}
	return list
}

// reap closes unused sessions.
func (p *Pool) reap() {
	tick := time.NewTicker(p.cfg.IdleTimeout / 4)
	defer tick.Stop()
	for {
		select {
		case <-p.base.Done():
			return
		case <-tick.C:
			p.closeUnused(p.cfg.IdleTimeout)
		}
	}
}

// closeUnused closes the sessions that have ended or were not used for the time d. It closes idle streams after a quarter of d. It
// also forgets the failed dials.
func (p *Pool) closeUnused(d time.Duration) {
	p.retireIf(func(s *session) bool {
		s.closeIdleStreams(d / 4)
		return s.ended() || s.unused(d)
	})
}

// Close closes all sessions at once. Calls in progress fail.
func (p *Pool) Close() error {
	p.mu.Lock()
	if p.closed {
		p.mu.Unlock()
		return nil
	}
	p.closed = true
	old := p.sessions
	p.sessions = map[serverKey]*poolEntry{}
	p.mu.Unlock()
	p.cancel() // closes the sessions, also those that are retired
	p.reaper.Wait()
	for _, e := range old {
		<-e.ready
		if e.s != nil {
			e.s.mux.Close()
		}
	}
	return nil
}
