package client

import (
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"

	"lictor/internal/text/clip"
	"lictor/rpc"
	"lictor/rpc/internal/mux"
	"lictor/rpc/internal/socket"
	"lictor/rpc/internal/traffic"
	"lictor/tlsutil"
)

// This file watches the connections that the pool has dialled, and explains and logs why they fail.

// watchedConn is a connection that the pool has dialled. It remembers why reading failed, because yamux tells its streams only
// that the session has ended. It also reports received bytes to the liveness monitor.
type watchedConn struct {
	net.Conn
	// readErr holds the first error that Read has returned. It is nil before that.
	readErr  atomic.Pointer[error]
	answered atomic.Bool    // an answer has arrived, so both ends accept each other
	onAnswer func()         // called for the first answer; may be nil
	frames   mux.FrameWatch // looks for the GoAway frame of yamux
	onGoAway func()         // called when the server accepts no more streams; may be nil
	// monitor is nil if the connection carries no session, or the dial has not ended.
	monitor atomic.Pointer[livenessMonitor]

	mu      sync.Mutex // guards the fields below
	closed  bool
	onClose func()
}

func (c *watchedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err != nil {
		c.readErr.CompareAndSwap(nil, new(err))
	}
	switch monitor := c.monitor.Load(); {
	case monitor == nil:
	case err != nil:
		monitor.close()
	case n > 0:
		monitor.noteReceived()
	}
	if c.onGoAway != nil && c.frames.Feed(p[:n]) {
		go c.onGoAway() // onGoAway may close the session, which waits for this goroutine
	}
	return n, err
}

// noteAnswer records that an answer has arrived. For the first answer, it calls onAnswer.
func (c *watchedConn) noteAnswer() {
	isFirst := !c.answered.Load() && !c.answered.Swap(true)
	if isFirst && c.onAnswer != nil {
		c.onAnswer()
	}
}

// whenClosed makes Close call fn once. If the connection is already closed, it calls fn
// now.
func (c *watchedConn) whenClosed(fn func()) {
	c.mu.Lock()
	closed := c.closed
	if !closed {
		c.onClose = fn
	}
	c.mu.Unlock()
	if closed {
		fn()
	}
}

func (c *watchedConn) Close() error {
	c.mu.Lock()
	onClose := c.onClose
	c.closed, c.onClose = true, nil
	c.mu.Unlock()
	if onClose != nil {
		onClose()
	}
	if monitor := c.monitor.Load(); monitor != nil {
		monitor.close()
	}
	return c.Conn.Close()
}

// endError explains why a connection ended. Its cause is often only io.EOF, which tells an operator nothing.
type endError struct {
	tlsutil.Diagnosis
	cause error
}

func (e *endError) Error() string { return e.Diagnosis.String() }
func (e *endError) Unwrap() error { return e.cause }

const noAnswer = "the server closed the connection without an answer: its log says why"

// refusedPlaintext is the most likely reason why a plaintext connection ends without an answer. A crash of the server looks
// the same, so the fix does not advise turning any protection off.
var refusedPlaintext = tlsutil.Diagnosis{
	Kind:   tlsutil.KindPlaintext,
	Reason: noAnswer + " (this connection is plaintext: the server may have verify_incoming on, and verify_outgoing is off here)",
	Fix:    "if the server has not just stopped, set verify_outgoing = true here, with ca_file, cert_file and key_file",
}

// errLateRequest is the most likely reason why a server closes a new connection after seconds, without an answer. A refusal comes at
// once.
var errLateRequest = &endError{tlsutil.Diagnosis{
	Kind:   tlsutil.KindTimeout,
	Reason: "the server closed the connection without an answer: the first request has come too late, or the server has stopped",
	Fix:    "if the server runs, check the load of both machines and of the network, or raise limits.rpc_handshake_timeout on the servers",
}, io.EOF}

// serverStopped is the reason for the end of a connection that has worked before. That is routine: the caller opens a new connection.
var serverStopped = tlsutil.Diagnosis{
	Kind:   tlsutil.KindOther,
	Reason: "the server closed the connection: it has stopped, or its settings have changed",
}

// errClosedHere is the reason for the end of a connection that has not failed by itself.
var errClosedHere = errors.New("this agent has closed the connection: the server was too slow, or the connection was replaced")

// advise returns the diagnosis of a connection to t, with the fix that suits the cluster.
func advise(conf *tlsutil.Configurator, t Target, d tlsutil.Diagnosis) tlsutil.Diagnosis {
	return conf.Advise(d, parseIP(t.Addr), tlsutil.Outgoing)
}

// explainDialError returns the error for the caller of a failed dial. It logs the failure, unless no TCP connection could be opened.
func (p *Pool) explainDialError(t Target, err error) error {
	if socket.IsDialError(err) {
		// The server accepts no TCP connection. Mark its earlier TLS refusals as over, so that they are not shown as the reason.
		p.counters.ResolveFault(parseIP(t.Addr), traffic.AllFaults)
		return rpc.MarkUnreached(fmt.Errorf("rpc: %s (%s): %w", t.Name, t.Addr, err))
	}
	d := advise(p.cfg.TLS, t, p.cfg.TLS.Diagnose(err, tlsutil.Outgoing))
	if errors.Is(err, errLateRequest) {
		d = errLateRequest.Diagnosis
	}
	p.counters.CountRefused(parseIP(t.Addr), t.Name, d)
	if p.logLimit.Allow("dial "+string(d.Kind), parseIP(t.Addr).String()) {
		p.warn("could not open an RPC connection", t, d)
	}
	return fmt.Errorf("rpc: %s (%s): %s", t.Name, t.Addr, d)
}

// maxLoggedReason limits a reason in the log, in bytes. Part of it may come from the server.
const maxLoggedReason = 1 << 10

// warn logs a failed connection to t with its reason and fix. The routine reason serverStopped is logged at the level Info.
func (p *Pool) warn(msg string, t Target, d tlsutil.Diagnosis) {
	line := []any{"server", t.Name, "addr", t.Addr, "reason", clip.To(d.Reason, maxLoggedReason)}
	if d.Fix != "" {
		line = append(line, "fix", d.Fix)
	}
	if d == serverStopped {
		p.log.Info(msg, line...)
		return
	}
	p.log.Warn(msg, line...)
}

// logLost logs why a connection ended. If the reason has to do with encryption or identity, it also counts a refusal.
func (p *Pool) logLost(t Target, reason error) {
	d := tlsutil.Diagnosis{Reason: reason.Error()}
	if ended, ok := errors.AsType[*endError](reason); ok {
		d = ended.Diagnosis
		p.counters.CountRefused(parseIP(t.Addr), t.Name, d)
	}
	if p.logLimit.Allow("lost "+string(d.Kind), parseIP(t.Addr).String()) {
		p.warn("RPC connection lost", t, d)
	}
}

// count adds a connection to the traffic counters, where it counts as open until it closes. The first answer on the connection proves
// that the server accepts this agent, and marks the last recorded failure with that server as over, if scope covers it (see rpc.Trouble).
func (p *Pool) count(c *watchedConn, t Target, overTLS bool, scope traffic.FaultScope) {
	ip, k := parseIP(t.Addr), traffic.Plaintext
	if overTLS {
		k = traffic.Verified // the pool verifies every server that it calls over TLS
	}
	p.counters.CountOpened(ip, k)
	c.whenClosed(func() { p.counters.Move(k, traffic.None) })
	c.onAnswer = func() { p.counters.ResolveFault(ip, scope) }
}

// Traffic returns a copy of the counts of dialled connections.
func (p *Pool) Traffic() rpc.Traffic { return p.counters.Traffic() }

// Troubles returns the last fault of each server that was dialled, the latest first.
func (p *Pool) Troubles() []rpc.Trouble { return p.counters.Troubles() }

// Measure sets the gauge rpc.open for the dialled connections. Call it regularly if a sink of the metrics forgets old values.
func (p *Pool) Measure() { p.counters.Measure() }
