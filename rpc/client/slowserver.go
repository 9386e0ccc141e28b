package client

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"lictor/rpc/wire"
)

// This file detects a connection that has gone silent. A frozen server, a machine that is off, and a firewall that drops
// packets do not close the connection. So while calls wait on a quiet connection, its livenessMonitor pings the server. The
// connection is silent if no byte arrives within silentAfter. Silence alone ends no call: the router decides what
// happens to the calls, in route/slowserver.go.

// urgency says how soon a waiting call makes the monitor ping the server.
type urgency int

const (
	urgencyImmediate urgency = iota // the call expects an answer at once
	urgencyBlocking                 // a blocking query
	// urgencyBackground is for the blocking query Secure.Plan, which every idle agent has open. It causes no pings, and relies on the
	// keep-alive and on gossip.
	urgencyBackground
	numUrgencies
)

const (
	// The monitor pings after the connection has been quiet for urgentPingInterval, or for Pool.blockingPingInterval if no call is that urgent.
	urgentPingInterval = 250 * time.Millisecond
	// silentAfter is how long a server may take for a ping before its connection counts as silent. For a dial, see Pool.DialPatience.
	silentAfter = time.Second
	// A write is sent without a ping if bytes have arrived within trustedFor plus trustedTrips round trips. So a caller that
	// writes continuously spends only a small part of its time on pings.
	trustedFor   = 100 * time.Millisecond
	trustedTrips = 20
)

// urgencyOf returns the urgency of a call.
func urgencyOf(req Request) urgency {
	switch {
	case !req.IsBlocking():
		return urgencyImmediate
	case req.Method == wire.MethodSecurePlan:
		return urgencyBackground
	}
	return urgencyBlocking
}

// ErrSilentServer ends a call that has waited on a silent connection.
var ErrSilentServer = errors.New("the server does not answer")

// livenessMonitor watches one connection, from the start of its dial until it closes. Its methods may be called from any goroutine.
type livenessMonitor struct {
	pool         *Pool
	target       Target
	created      time.Time
	lastReceived atomic.Int64 // when the last bytes arrived, as the time since created; negative before the first bytes
	checking     atomic.Bool  // true while the field check is not nil; can be tested without mu

	mu      sync.Mutex // guards the fields below
	session *session   // nil during the dial
	calls   map[*pendingCall]struct{}
	waiting [numUrgencies]int // the number of calls of each urgency
	// lastImmediateCall is when the last call of urgencyImmediate began, as the time since created.
	lastImmediateCall time.Duration
	timer             *time.Timer    // runs pingIfQuiet
	due               time.Time      // when the timer fires; zero if it is stopped
	check             *livenessCheck // nil if no check is open
	silenceEnded      time.Time      // when a silent check last had its answer
	minRTT            time.Duration  // the shortest round trip of a ping; valid if hasRTT is set
	hasRTT            bool
	closed            bool
}

// livenessCheck is a ping or a dial that has no answer yet. Any byte from the server counts as the answer.
type livenessCheck struct {
	asked time.Time
	ctx   context.Context // ends with the answer, or with the connection
	end   context.CancelFunc
	timer *time.Timer // calls markSilent

	// livenessMonitor.mu guards these fields.
	silent    bool // the timer has fired before any answer
	suspected bool // there is more evidence that the server has failed: see livenessMonitor.suspect
}

// pendingCall is a call that waits for a connection, or for its answer.
type pendingCall struct {
	urgency urgency
	isWrite bool
	Traits

	sent atomic.Bool // the request may have been sent
	// interrupt cancels the context of the call.
	interrupt context.CancelCauseFunc
}

// newLivenessMonitor returns the monitor of a connection whose dial begins now. The dial is its first check.
func newLivenessMonitor(pool *Pool, t Target) *livenessMonitor {
	m := &livenessMonitor{pool: pool, target: t, created: time.Now(), calls: map[*pendingCall]struct{}{}}
	m.lastReceived.Store(-int64(time.Hour)) // until the first bytes arrive, the connection counts as quiet for a long time
	m.mu.Lock()
	defer m.mu.Unlock()
	m.startCheckLocked()
	return m
}

// connected records that the dial has succeeded. A TLS handshake proves that the server runs. A TCP handshake does not,
// because the kernel answers it.
func (m *livenessMonitor) connected(s *session) {
	if s.tls != nil {
		m.noteReceived()
	}
	m.mu.Lock()
	m.session = s
	m.endCheckLocked()
	m.scheduleLocked(urgentPingInterval)
	m.mu.Unlock()
	s.conn.monitor.Store(m)
	if s.conn.readErr.Load() != nil { // the read failed before the connection had its monitor
		m.close()
	}
}

// noteReceived records that bytes have arrived, which answers the open check.
func (m *livenessMonitor) noteReceived() {
	m.lastReceived.Store(int64(time.Since(m.created)))
	if !m.checking.Load() {
		return
	}
	m.mu.Lock()
	wasSilent := m.isSilentLocked()
	if wasSilent {
		m.silenceEnded = time.Now()
	}
	m.endCheckLocked()
	m.scheduleLocked(urgentPingInterval)
	m.mu.Unlock()
	if wasSilent {
		m.pool.health.forget(m.target)
		if r := m.pool.router.Load(); r != nil {
			go r.ReturnTo(m.target) // it needs Pool.mu, which the caller may hold
		}
	}
}

// quietFor returns the time since the last bytes arrived.
func (m *livenessMonitor) quietFor() time.Duration {
	return time.Since(m.created) - time.Duration(m.lastReceived.Load())
}

// close is called when the connection has ended, or the dial has failed.
func (m *livenessMonitor) close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.closed = true
	m.endCheckLocked()
	if m.timer != nil {
		m.timer.Stop()
	}
	m.pool.monitors.Delete(m)
}

// add registers a call, until remove.
func (m *livenessMonitor) add(call *pendingCall) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.calls[call] = struct{}{}
	m.waiting[call.urgency]++
	switch call.urgency {
	case urgencyImmediate:
		m.lastImmediateCall = time.Since(m.created)
		m.scheduleLocked(urgentPingInterval)
	case urgencyBlocking:
		m.scheduleLocked(m.pool.blockingPingInterval())
	}
}

func (m *livenessMonitor) remove(call *pendingCall) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.calls, call)
	m.waiting[call.urgency]--
}

// scheduleLocked makes pingIfQuiet run after d at the latest.
func (m *livenessMonitor) scheduleLocked(d time.Duration) {
	due := time.Now().Add(d)
	isScheduled := !m.due.IsZero() && !m.due.After(due)
	switch {
	case m.closed, isScheduled:
		return
	case m.timer == nil:
		m.timer = time.AfterFunc(d, m.pingIfQuiet)
	default:
		m.timer.Reset(d)
	}
	m.due = due
}

// pingIfQuiet pings if the connection has been quiet for too long.
func (m *livenessMonitor) pingIfQuiet() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.due = time.Time{}
	var limit time.Duration
	switch {
	case m.isUrgentLocked():
		limit = urgentPingInterval
	case m.waiting[urgencyBlocking] > 0:
		limit = m.pool.blockingPingInterval()
	default:
		return
	}
	if timeLeft := limit - m.quietFor(); timeLeft > 0 {
		m.scheduleLocked(timeLeft)
		return
	}
	m.startCheckLocked()
}

// startCheckLocked returns the open check. If there is none, it starts one with a ping. It returns nil if the connection has ended.
func (m *livenessMonitor) startCheckLocked() *livenessCheck {
	if m.check != nil || m.closed {
		return m.check
	}
	check := &livenessCheck{asked: time.Now()}
	check.ctx, check.end = context.WithCancel(m.pool.base)
	m.check = check
	m.checking.Store(true)
	patience := m.pool.DialPatience()
	if m.session != nil {
		patience = silentAfter
		go m.ping(m.session)
	}
	check.timer = time.AfterFunc(patience, func() { m.markSilent(check) })
	return check
}

// isUrgentLocked reports whether a call of urgencyImmediate has no answer. That includes a call whose caller has given up, if no byte
// has arrived since the call began. Otherwise a caller with a short timeout would use a dead connection again and again.
func (m *livenessMonitor) isUrgentLocked() bool {
	return m.waiting[urgencyImmediate] > 0 || m.lastImmediateCall > time.Duration(m.lastReceived.Load())
}

func (m *livenessMonitor) endCheckLocked() {
	if check := m.check; check != nil {
		check.timer.Stop()
		check.end()
	}
	m.check = nil
	m.checking.Store(false)
}

// ping sends a ping, and measures its round trip.
func (m *livenessMonitor) ping(s *session) {
	begun := time.Now()
	if _, err := s.mux.Ping(); err != nil {
		return
	}
	rtt := time.Since(begun)
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.hasRTT || rtt < m.minRTT {
		m.minRTT, m.hasRTT = rtt, true
	}
}

// confirmAlive pings the server, unless bytes have arrived a moment ago and alwaysPing is false. It returns a channel that is
// closed when the server answers or the connection ends, or nil if there is nothing to wait for.
func (m *livenessMonitor) confirmAlive(alwaysPing bool) <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	isTrusted := m.check == nil && m.quietFor() <= trustedFor+trustedTrips*m.minRTT
	if isTrusted && !alwaysPing {
		return nil
	}
	if check := m.startCheckLocked(); check != nil {
		return check.ctx.Done()
	}
	return nil
}

// answersWithin pings the server, and reports whether the answer takes less than lag longer than the fastest one.
func (m *livenessMonitor) answersWithin(ctx context.Context, lag time.Duration) bool {
	m.mu.Lock()
	check, limit := m.startCheckLocked(), m.minRTT+lag
	m.mu.Unlock()
	if check == nil {
		return false
	}
	select {
	case <-check.ctx.Done():
	case <-ctx.Done():
	case <-time.After(limit - time.Since(check.asked)):
	}
	return time.Since(check.asked) < limit
}

// markSilent runs when a check has had no answer in time. It abandons the connection if the server is suspected. It then lets
// the router handle the calls, and returns only when the check has ended.
func (m *livenessMonitor) markSilent(check *livenessCheck) {
	m.mu.Lock()
	if m.check != check {
		m.mu.Unlock()
		return
	}
	check.silent = true
	suspected := check.suspected
	m.mu.Unlock()
	r := m.pool.router.Load()
	if r != nil {
		m.pool.noteSilent(r, m.target) // before a call is interrupted, and picks its next server
		if getsNoSearch := suspected || !m.hasCalls(); getsNoSearch {
			r.Demote(m.target)
		}
	}
	if suspected {
		Silence{m, check}.Abandon()
	}
	if r != nil {
		r.FailOver(Silence{m, check})
	}
}

// silence reports whether the connection is silent, and whether it is also abandoned.
func (m *livenessMonitor) silence() (silent, abandoned bool) {
	if !m.checking.Load() {
		return false, false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	silent = m.isSilentLocked()
	return silent, silent && m.check.suspected
}

func (m *livenessMonitor) wasSilentWithin(d time.Duration) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Since(m.silenceEnded) < d
}

func (m *livenessMonitor) isSilentLocked() bool { return m.check != nil && m.check.silent }

// hasCalls reports whether calls wait, apart from those that only test the connection.
func (m *livenessMonitor) hasCalls() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for call := range m.calls {
		if !call.TestsConn {
			return true
		}
	}
	return false
}

// suspect is called if gossip has dropped the server, another server has replaced it as the leader, or a keep-alive ping has had no answer.
// It pings the server, and abandons the connection if the ping has no answer. A server that answers keeps its calls: gossip can be wrong, and
// a leader that hands over finishes its writes. If a check is already open, unsent calls that can fail over do so at once.
func (m *livenessMonitor) suspect() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.calls) == 0 || m.closed {
		return
	}
	if m.check != nil {
		m.interruptLocked(func(call *pendingCall) bool { return call.CanFailOver && !call.sent.Load() })
	}
	check := m.startCheckLocked()
	check.suspected = true
	switch {
	case check.silent:
		m.abandonLocked()
	case check.timer.Stop():
		check.timer.Reset(silentAfter - time.Since(check.asked)) // a dial may have had more time
	}
}

// moveQueries interrupts the blocking queries, so that the router sends them again. It does nothing if the pool has no router.
func (m *livenessMonitor) moveQueries() {
	if m.pool.router.Load() == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.interruptLocked(func(call *pendingCall) bool { return call.urgency != urgencyImmediate })
}

func (m *livenessMonitor) abandonLocked() {
	m.check.suspected = true
	hasSentWrite := false
	for call := range m.calls {
		call.interrupt(ErrSilentServer)
		hasSentWrite = hasSentWrite || call.isWrite && call.sent.Load()
	}
	if hasSentWrite {
		m.session.abort()
	}
}

func (m *livenessMonitor) interruptLocked(shouldInterrupt func(*pendingCall) bool) {
	for call := range m.calls {
		if shouldInterrupt(call) {
			call.interrupt(ErrSilentServer)
		}
	}
}
