package rpc

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/yamux"

	"lictor/loglimit"
	"lictor/tlsutil"
)

// Target is one server.
type Target struct {
	Addr       string // ip:port of its RPC port
	Datacenter string
	Name       string // node name, for log lines and errors
}

// PoolConfig configures a Pool. Zero durations and sizes mean the defaults in the
// comments.
type PoolConfig struct {
	TLS         *tlsutil.Configurator // nil: plaintext
	Log         hclog.Logger          // nil: no log
	LocalAddr   netip.Addr            // source address of connections; zero means any
	DialTimeout time.Duration         // for TCP and TLS together; 10s
	CallTimeout time.Duration         // limits.rpc_client_timeout, if ctx has no deadline; 60s
	IdleTimeout time.Duration         // after which an unused session is closed; 2m
	DrainGrace  time.Duration         // for calls on a session that is being closed; 10s
	ReplyBytes  int                   // largest reply body; 64 MiB
}

// Pool keeps one session for each server address and sends calls over it. Its
// methods may be called from any goroutine.
type Pool struct {
	cfg         PoolConfig
	log         hclog.Logger
	logLimit    loglimit.Limiter
	ledger      *ledger
	callTimeout atomic.Int64
	base        context.Context // ends when the pool is closed, and all dialling with it
	cancel      context.CancelFunc
	reaper      sync.WaitGroup
	tlsOnly     atomic.Pointer[map[string]bool] // addresses of servers; see SetTLSOnly

	mu       sync.Mutex // guards the fields below
	sessions map[string]*entry
	// silent has the errors of the servers for which the last attempt failed only after dialPatience.
	silent map[string]error
	closed bool
}

// entry is a session, or the attempt to open one. All callers of its server wait for it.
type entry struct {
	ready chan struct{} // closed when s or err is set
	s     *session
	err   error
}

// dialled reports whether the attempt has ended.
func (e *entry) dialled() bool {
	select {
	case <-e.ready:
		return true
	default:
		return false
	}
}

// NewPool returns a pool. The caller closes it.
func NewPool(cfg PoolConfig) *Pool {
	setDefault(&cfg.DialTimeout, 10*time.Second)
	setDefault(&cfg.CallTimeout, time.Minute)
	setDefault(&cfg.IdleTimeout, 2*time.Minute)
	setDefault(&cfg.DrainGrace, 10*time.Second)
	setDefault(&cfg.ReplyBytes, 64<<20)
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	p := &Pool{cfg: cfg, log: cfg.Log, ledger: newLedger("out", nil), sessions: map[string]*entry{}, silent: map[string]error{}}
	p.base, p.cancel = context.WithCancel(context.Background())
	p.tlsOnly.Store(&map[string]bool{})
	p.SetCallTimeout(cfg.CallTimeout)
	p.reaper.Go(p.reap)
	return p
}

// SetCallTimeout replaces PoolConfig.CallTimeout.
func (p *Pool) SetCallTimeout(d time.Duration) {
	setDefault(&d, time.Minute)
	p.callTimeout.Store(int64(d))
}

// dialPatience is how long callers wait for a server that has let the attempt before wait in vain, as
// a machine does that is off. The attempt goes on without them.
const dialPatience = 250 * time.Millisecond

// session returns the open session to t, or opens one. Callers that need the same session
// wait for it together.
func (p *Pool) session(ctx context.Context, t Target) (*session, error) {
	key := t.Datacenter + "/" + t.Addr
	p.mu.Lock()
	if p.closed {
		p.mu.Unlock()
		return nil, ErrClosed
	}
	e := p.sessions[key]
	if e != nil && e.dialled() {
		if e.err == nil && !e.s.ended() {
			p.mu.Unlock()
			return e.s, nil
		}
		e = nil
	}
	if e == nil {
		e = &entry{ready: make(chan struct{})}
		p.sessions[key] = e
		go p.open(e, key, t)
	}
	before := p.silent[key]
	p.mu.Unlock()
	var giveUp <-chan time.Time
	if before != nil {
		giveUp = time.After(dialPatience)
	}
	select {
	case <-e.ready:
		return e.s, e.err
	case <-giveUp:
		return nil, unreached{before}
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// open opens the session for everybody who waits for e. It does not use a caller's ctx,
// because the end of one call must not fail the others.
func (p *Pool) open(e *entry, key string, t Target) {
	defer close(e.ready)
	begun := time.Now()
	var err error
	if e.s, err = p.connect(t); err == nil {
		p.count(e.s.conn, t, e.s.tls != nil, false)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.silent, key)
	if err != nil {
		e.err = p.explain(t, err)
		if time.Since(begun) > dialPatience {
			p.silent[key] = e.err
		}
		if p.sessions[key] == e {
			delete(p.sessions, key)
		}
		return
	}
	if p.closed || p.sessions[key] != e || p.outdated(e.s) { // closed or rechecked while we dialled
		e.s.retire(p.cfg.DrainGrace)
		e.s, e.err = nil, ErrClosed
		if !p.closed {
			e.err = errRetired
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
	conf, err := p.outgoing(t)
	if err != nil {
		return nil, err
	}
	var fallback *tls.Config
	if conf == nil && p.cfg.TLS != nil {
		fallback = p.cfg.TLS.FallbackRPC()
	}
	if fallback != nil && (*p.tlsOnly.Load())[t.Addr] {
		conf = fallback
		p.logFallback(t)
	}
	s, err := p.start(t, conf)
	if err != nil || s.tls != nil || fallback == nil {
		return s, err
	}
	if _, err = s.mux.Ping(); err == nil {
		return s, nil
	}
	refusal, _ := s.endReason(err)
	s.close()
	if ended, ok := errors.AsType[*endError](refusal); ok {
		p.ledger.refused(parseIP(t.Addr), t.Name, ended.Diagnosis)
	}
	if s, err = p.start(t, fallback); err != nil {
		return nil, fmt.Errorf("%w; and with TLS: %w", refusal, err)
	}
	p.logFallback(t)
	return s, nil
}

func (p *Pool) logFallback(t Target) {
	if p.logLimit.Allow("fallback", parseIP(t.Addr).String()) {
		p.log.Info("this server refuses plaintext, so calls to it use TLS although verify_outgoing is off", "server", t.Name, "addr", t.Addr)
	}
}

// SetTLSOnly sets the addresses of the servers that refuse plaintext. If one of them
// seems to accept it, an attacker answers in its place. So the pool calls these servers
// only over TLS, and retires its plaintext sessions to them. It needs a certificate and a
// CA for that, and changes nothing without them.
func (p *Pool) SetTLSOnly(addrs map[string]bool) {
	p.tlsOnly.Store(&addrs)
	p.retireIf(p.outdated)
}

// retireIf retires and forgets the sessions for which unwanted returns true. It skips those that are being dialled:
// open looks at them.
func (p *Pool) retireIf(unwanted func(*session) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for key, e := range p.sessions {
		switch {
		case !e.dialled():
		case e.s == nil:
			delete(p.sessions, key)
		case unwanted(e.s):
			e.s.retire(p.cfg.DrainGrace)
			delete(p.sessions, key)
		}
	}
}

// outdated reports whether a session is in plaintext although its server refuses
// plaintext.
func (p *Pool) outdated(s *session) bool {
	return s.tls == nil && (*p.tlsOnly.Load())[s.target.Addr] && p.cfg.TLS != nil && p.cfg.TLS.FallbackRPC() != nil
}

// count counts a connection as open until it closes. The first answer shows that the server accepts
// this agent. handed is as in ledger.recovered.
func (p *Pool) count(c *watchedConn, t Target, overTLS, handed bool) {
	ip, k := parseIP(t.Addr), kindPlaintext
	if overTLS {
		k = kindVerified // the pool talks to no other servers over TLS
	}
	p.ledger.opened(ip, k)
	c.whenClosed(func() { p.ledger.move(k, kindNone) })
	c.onAnswer = func() { p.ledger.recovered(ip, handed) }
}

// start dials t and starts a session on the connection.
func (p *Pool) start(t Target, conf *tls.Config) (*session, error) {
	var settings tlsutil.Settings
	if p.cfg.TLS != nil {
		settings = p.cfg.TLS.RPC() // read before dialling, so that a change meanwhile makes the session look old
	}
	conn, tlsConn, err := p.dial(p.base, t, ByteMux, conf)
	if err != nil {
		return nil, err
	}
	s := &session{target: t, conn: &watchedConn{Conn: conn}, tls: tlsConn, conf: p.cfg.TLS, settings: settings, lastUsed: time.Now()}
	s.conn.goAway = func() { s.retire(p.cfg.DrainGrace) }
	if s.mux, err = newMux(p.base, &frameConn{Conn: s.conn}, muxConfig(p.log, 10*time.Second), yamux.Client); err != nil {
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

// Recheck applies changed TLS settings to the open sessions. A session that was made
// under the same settings stays. All others take no new calls, so later calls use the new
// settings. Calls in progress may take as long as they need if the new settings permit
// the connection, and else DrainGrace. If the certificate of the server was revoked, they have
// RevokedGrace, even if the settings are the same.
func (p *Pool) Recheck() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for key, e := range p.sessions {
		switch {
		case !e.dialled(): // open sees that the session is no longer wanted
		case e.s == nil || p.cfg.TLS == nil:
			continue
		case p.cfg.TLS.IsRevoked(e.s.tlsState()):
			e.s.retire(RevokedGrace)
		case e.s.settings == p.cfg.TLS.RPC():
			continue
		case p.cfg.TLS.Recheck(e.s.tlsState(), false, e.s.target.Datacenter) == nil:
			e.s.retire(noLimit)
		default:
			e.s.retire(p.cfg.DrainGrace)
		}
		delete(p.sessions, key)
	}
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

// closeUnused closes the sessions that have ended or were not used for d, and forgets silent servers that nobody dials.
func (p *Pool) closeUnused(d time.Duration) {
	p.mu.Lock()
	maps.DeleteFunc(p.silent, func(key string, _ error) bool { return p.sessions[key] == nil })
	p.mu.Unlock()
	p.retireIf(func(s *session) bool { return s.ended() || s.unused(d) })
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
	p.sessions = map[string]*entry{}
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
