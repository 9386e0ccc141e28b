package client

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/singleflight"

	"lictor/internal/limit/loglimit"
	"lictor/rpc"
	"lictor/rpc/internal/traffic"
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
	Memory      *rpc.Budget           // says whether a reply fits into the memory, and does not count it; nil: any reply fits
	Dialer      Dialer                // nil means TCP from LocalAddr
	Introducer  Introducer            // nil: a call fails at once if the server does not know the caller
}

// Introducer tells servers from which addresses the calls of this agent come.
type Introducer interface {
	// Introduce is called when a server has refused a call because it knows no member at the caller's address. If the call
	// should be retried, Introduce pauses briefly and returns true.
	Introduce(ctx context.Context, server Target) bool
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
	counters     *traffic.Counters
	callTimeout  atomic.Int64
	base         context.Context // ends when the pool is closed, which cancels all dials
	cancel       context.CancelFunc
	reaper       sync.WaitGroup
	tlsOnly      atomic.Pointer[map[string]bool] // addresses of the servers that refuse plaintext; see SetTLSOnly
	router       atomic.Pointer[routing]         // handles the calls on silent connections; nil if there is no router
	monitors     sync.Map                        // a set of *livenessMonitor: of all dials and open sessions, including retired ones
	dedicated    sync.Map                        // a set of *dialledConn: the open connections from Dial
	nodes        atomic.Int64                    // the size of the cluster; a client agent's router sets it for each call
	gossipPings  singleflight.Group              // of dialVerdict, by address
	health       healthTable
	largeReplies *rpc.Budget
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
	cfg.Memory = cmp.Or(cfg.Memory, rpc.NewBudget(0, 0))
	if cfg.Dialer == nil {
		cfg.Dialer = tcpDialer{cfg.LocalAddr}
	}
	p := &Pool{
		cfg: cfg, log: cfg.Log, counters: traffic.New("out", nil),
		sessions: map[serverKey]*poolEntry{}, largeReplies: rpc.NewBudget(int64(cfg.ReplyBytes), int64(cfg.ReplyBytes)),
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
		return nil, rpc.MarkUnreached(e.previousDial.err)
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
	p.count(e.s.conn, t, e.s.tls != nil, traffic.AllButRoleFaults)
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
