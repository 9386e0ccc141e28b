package client

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"lictor/rpc"
	"lictor/rpc/internal/socket"
	"lictor/rpc/internal/traffic"
	"lictor/tlsutil"
)

// This file opens dedicated connections, which are not part of a pooled session.

// Dial opens a connection for another protocol of the port, such as ByteRaft or
// ByteSnapshot. It uses TLS if the settings ask for it, or if the pool's session to t
// uses TLS because the server refuses plaintext. The caller closes the connection.
//
// If the pool has a Router, a connection for snapshots, gRPC or ByteRPC gets a watchdog, which pings the server, and closes the
// connection when the server goes silent. Recheck closes the connection if new TLS settings do not permit it.
func (p *Pool) Dial(ctx context.Context, t Target, protocol byte) (net.Conn, error) {
	conf, err := p.outgoingTLS(t)
	mayFallBack := err == nil && conf == nil && p.cfg.TLS != nil && p.cfg.TLS.FallbackRPC() != nil
	if mayFallBack {
		conf, err = p.fallbackFor(ctx, t, protocol)
	}
	if err != nil {
		return nil, err
	}
	return p.dialWith(ctx, dedication{target: t, protocol: protocol}, conf)
}

// fallbackFor is for an agent that has verify_outgoing off, but could use TLS. It returns the TLS settings for t if the pooled
// session to t has fallen back to TLS (see Pool.connect), and otherwise nil. It opens the session if necessary.
func (p *Pool) fallbackFor(ctx context.Context, t Target, protocol byte) (*tls.Config, error) {
	ping := newPing(needsWatchdog(protocol))
	e := p.entry(t)
	if sessionHasAnswered := e.isOpen() && e.serves(ping.Traits) && e.s.conn.answered.Load(); !sessionHasAnswered {
		// Open the session with a ping, because the server would log a session without any request as suspicious.
		err := p.Do(ctx, t, ping)
		if err == nil {
			e, err = p.entryFor(t, ping.Traits)
		}
		if err != nil {
			return nil, err
		}
	}
	s, err := e.session(ctx)
	if err != nil || s.tls == nil {
		return nil, err
	}
	return p.cfg.TLS.FallbackRPC(), nil
}

// DialVerified is like Dial, but always uses TLS. It verifies that the server belongs to the
// datacenter of t, whatever the verify settings are.
func (p *Pool) DialVerified(ctx context.Context, t Target, protocol byte) (net.Conn, error) {
	if p.cfg.TLS == nil {
		return nil, tlsutil.ErrNoCertificate
	}
	conf, err := p.cfg.TLS.VerifyingRPC(t.Datacenter)
	if err != nil {
		return nil, err
	}
	return p.dialWith(ctx, dedication{target: t, protocol: protocol, alwaysVerifies: true}, conf)
}

// CallVerified makes one call to t over a new connection from DialVerified. So each end identifies the other by its
// certificate, even if verify_outgoing and verify_incoming are off.
func (p *Pool) CallVerified(ctx context.Context, t Target, method string, args, reply any) error {
	conn, err := p.DialVerified(ctx, t, rpc.ByteRPC)
	if err != nil {
		return rpc.MarkNotSent(err)
	}
	return markOutcomeUnknown(method, callOnce(ctx, conn, method, args, reply))
}

// dedication is what a dedicated connection is for.
type dedication struct {
	target         Target
	protocol       byte
	alwaysVerifies bool // the connection is from DialVerified
}

// dialWith opens a connection for Dial. conf is nil for plaintext.
func (p *Pool) dialWith(ctx context.Context, use dedication, conf *tls.Config) (net.Conn, error) {
	if needsWatchdog(use.protocol) && p.router.Load() != nil {
		return p.dialWithWatchdog(ctx, use, conf)
	}
	conn, err := p.dialWithoutWatchdog(ctx, use, conf)
	if err != nil {
		return nil, err
	}
	return conn, nil
}

// dialWithoutWatchdog opens a dedicated connection, and adds it to the traffic counters.
func (p *Pool) dialWithoutWatchdog(ctx context.Context, use dedication, conf *tls.Config) (*dialledConn, error) {
	t := use.target
	conn, tlsConn, err := p.dial(ctx, t, use.protocol, conf)
	if err != nil && wasAbandoned(ctx) {
		return nil, rpc.MarkUnreached(silentError(t))
	}
	if err != nil {
		return nil, p.explainDialError(t, err)
	}
	d := &dialledConn{p: p, dedication: use, opened: p.cfg.TLS.Now(), watchedConn: watchedConn{Conn: conn}}
	if tlsConn != nil {
		d.tlsState = new(tlsConn.ConnectionState())
	}
	p.count(&d.watchedConn, t, tlsConn != nil, traffic.AllFaults)
	p.dedicated.Store(d, nil)
	d.recheck() // the settings may have changed during the dial
	return d, nil
}

// dialledConn is a dedicated connection. Only its first read shows whether the server accepts it: with TLS 1.3, the client's
// handshake ends before the server has checked the client's certificate.
type dialledConn struct {
	watchedConn
	dedication
	p              *Pool
	tlsState       *tls.ConnectionState // nil for plaintext
	opened         time.Time            // when the handshake ended, by the clock of PoolConfig.TLS
	logRefusalOnce sync.Once

	stopWatchdog context.CancelFunc    // nil if the connection has no watchdog
	transferred  atomic.Int64          // bytes read and written
	abandoned    atomic.Pointer[error] // why the pool has closed the connection, or nil
}

// recheck closes the connection after a grace period, if the current settings do not permit it.
func (c *dialledConn) recheck() {
	if c.p.cfg.TLS == nil {
		return
	}
	judge := c.p.cfg.TLS.OpenSince(c.opened)
	refusal := judge.Recheck(c.tlsState, tlsutil.Outgoing, c.target.Datacenter)
	if c.alwaysVerifies {
		refusal = judge.RecheckVerifying(c.tlsState, c.target.Datacenter)
	}
	if refusal == nil {
		return
	}
	reason := fmt.Errorf("rpc: closed the connection to %s (%s) after a change of the TLS settings: %v", c.target.Name, c.target.Addr, refusal)
	grace := c.p.graceAfterRefusal(c.tlsState)
	if c.protocol == rpc.ByteRaft { // Raft repeats what was lost. net.ErrClosed tells it that the peer has not failed
		grace, reason = 0, fmt.Errorf("%w (%w)", reason, net.ErrClosed)
	}
	time.AfterFunc(grace, func() { c.abandon(reason) })
}

// abandon closes the connection while its caller may still use it. Read and Write then return the reason, as an error for which rpc.Lost is true.
func (c *dialledConn) abandon(reason error) {
	c.abandoned.CompareAndSwap(nil, new(rpc.MarkLost(reason)))
	c.watchedConn.Close()
}

func (c *dialledConn) Write(b []byte) (int, error) {
	n, err := c.watchedConn.Write(b)
	c.transferred.Add(int64(n))
	if reason := c.abandoned.Load(); err != nil && reason != nil {
		err = *reason
	}
	return n, err
}

// Read reads from the connection. It replaces the error with a better explanation in two cases: the pool has closed the
// connection, or the server has closed it before its first answer.
func (c *dialledConn) Read(b []byte) (int, error) {
	n, err := c.watchedConn.Read(b)
	if n > 0 {
		c.noteAnswer()
		c.transferred.Add(int64(n))
	}
	if reason := c.abandoned.Load(); err != nil && reason != nil {
		return n, *reason
	}
	if c.answered.Load() {
		return n, err
	}
	closedByServer := socket.HungUp(err) || socket.IsAlert(err)
	if !closedByServer {
		return n, err
	}
	e := c.explainEnd(err)
	e.Diagnosis = advise(c.p.cfg.TLS, c.target, e.Diagnosis)
	c.logRefusalOnce.Do(func() { c.p.logLost(c.target, e) })
	if socket.IsAlert(err) { // the server has refused the connection, and has read no request
		return n, e
	}
	return n, rpc.MarkLost(e)
}

// explainEnd returns the likely reason why the server has closed the connection without an answer.
func (c *dialledConn) explainEnd(err error) *endError {
	if c.tlsState == nil {
		d := refusedPlaintext
		if c.protocol == rpc.ByteRaft {
			d.Reason += "; or it does not have our address as that of a server"
		}
		return &endError{d, err}
	}
	if socket.IsAlert(err) {
		return &endError{c.p.cfg.TLS.Diagnose(err, tlsutil.Outgoing), err}
	}
	d := tlsutil.Diagnosis{Kind: tlsutil.KindOther, Reason: noAnswer}
	if role := c.p.cfg.TLS.RPC().CertRole; c.protocol == rpc.ByteRaft && role != tlsutil.RoleServer {
		d.Kind = tlsutil.KindRole
		d.Reason += fmt.Sprintf(" (Raft is for servers of its datacenter, and the role of our certificate is %q)", role)
		d.Fix = "give this agent a certificate that makes it a server (tls cert create -server -dc=DATACENTER)"
	}
	return &endError{d, err}
}

// Close stops the watchdog, and closes the connection in the background. TLS first sends an alert, which blocks for 5 s if the server
// does not read.
func (c *dialledConn) Close() error {
	if c.stopWatchdog != nil {
		c.stopWatchdog()
	}
	c.p.dedicated.Delete(c)
	go c.watchedConn.Close()
	return nil
}

// CloseWrite tells the server that no more data follows.
func (c *dialledConn) CloseWrite() error { return rpc.CloseWrite(c.Conn) }
