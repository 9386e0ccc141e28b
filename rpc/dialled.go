package rpc

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Dial opens a connection for another protocol of the port, such as ByteRaft or
// ByteSnapshot. It uses TLS if the settings ask for it, or if the pool's session to t
// uses TLS because the server refuses plaintext. The caller closes the connection.
func (p *Pool) Dial(ctx context.Context, t Target, protocol byte) (net.Conn, error) {
	conf, err := p.outgoing(t)
	if err == nil && conf == nil && p.cfg.TLS != nil && p.cfg.TLS.FallbackRPC() != nil {
		var s *session
		if s, err = p.session(ctx, t); err == nil && !s.conn.answered.Load() { // a session without a request would look like an attack there
			err = p.Call(ctx, t, wire.MethodStatusPing, struct{}{}, nil)
		}
		if err == nil && s.tls != nil {
			conf = p.cfg.TLS.FallbackRPC()
		}
	}
	if err != nil {
		return nil, err // session has already explained it
	}
	return p.dialWith(ctx, t, protocol, conf)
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
	return p.dialWith(ctx, t, protocol, conf)
}

// CallVerified makes one call to t over a new connection, which is as DialVerified's. So
// both ends know from certificates who the other one is, even if neither verify_outgoing nor
// verify_incoming is on.
func (p *Pool) CallVerified(ctx context.Context, t Target, method string, args, reply any) error {
	conn, err := p.DialVerified(ctx, t, ByteRPC)
	if err != nil {
		return notSent{err}
	}
	return callOnce(ctx, conn, method, args, reply)
}

// dialWith opens a connection for Dial. conf is nil for plaintext.
func (p *Pool) dialWith(ctx context.Context, t Target, protocol byte, conf *tls.Config) (net.Conn, error) {
	conn, tlsConn, err := p.dial(ctx, t, protocol, conf)
	if err != nil {
		return nil, p.explain(t, err)
	}
	d := &dialledConn{p: p, target: t, protocol: protocol, plain: tlsConn == nil, watchedConn: watchedConn{Conn: conn}}
	p.count(&d.watchedConn, t, tlsConn != nil, true)
	return d, nil
}

// dialledConn is a connection for another protocol. Only its first read tells whether the
// server accepts it: with TLS 1.3, the client's handshake ends before the server has
// checked the client's certificate.
type dialledConn struct {
	watchedConn
	p        *Pool
	target   Target
	protocol byte
	plain    bool
	refusal  sync.Once
}

func (c *dialledConn) Read(b []byte) (int, error) {
	n, err := c.watchedConn.Read(b)
	if n > 0 {
		c.noteAnswer()
	}
	if c.answered.Load() || !hungUp(err) && !isAlert(err) {
		return n, err
	}
	e := c.explainEnd(err)
	c.refusal.Do(func() { c.p.lost(c.target, e) })
	return n, e
}

func (c *dialledConn) explainEnd(err error) *endError {
	if c.plain {
		d := refusedPlaintext
		if c.protocol == ByteRaft {
			d.Reason += "; or it does not have our address as that of a server"
		}
		return &endError{d, err}
	}
	if isAlert(err) {
		return &endError{c.p.cfg.TLS.Diagnose(err, false), err}
	}
	d := tlsutil.Diagnosis{Kind: tlsutil.KindOther, Reason: noAnswer}
	if role := c.p.cfg.TLS.RPC().CertRole; c.protocol == ByteRaft && role != tlsutil.RoleServer {
		d.Kind = tlsutil.KindRole
		d.Reason += fmt.Sprintf(" (Raft is for servers of its datacenter, and the role of our certificate is %q)", role)
		d.Fix = "give this agent a certificate that makes it a server (tls cert create -server)"
	}
	return &endError{d, err}
}

// Close does not wait until the connection is closed, for the reason that handedConn.Close has.
func (c *dialledConn) Close() error {
	go c.watchedConn.Close()
	return nil
}

// CloseWrite tells the server that no more data follows.
func (c *dialledConn) CloseWrite() error { return CloseWrite(c.Conn) }

// endError says why a connection ended. Its text is clearer than "EOF", which is its
// cause.
type endError struct {
	tlsutil.Diagnosis
	cause error
}

func (e *endError) Error() string { return e.Diagnosis.String() }
func (e *endError) Unwrap() error { return e.cause }

const noAnswer = "the server closed the connection without an answer: its log says why"

// refusedPlaintext is the most likely reason why a plaintext connection ends without an
// answer. A crash looks the same, so it does not advise to turn anything off.
var refusedPlaintext = tlsutil.Diagnosis{
	Kind:   tlsutil.KindPlaintext,
	Reason: noAnswer + " (this connection is plaintext: the server may have verify_incoming on, and verify_outgoing is off here)",
	Fix:    "if the server has not just stopped, set verify_outgoing = true here, with ca_file, cert_file and key_file",
}

// serverStopped is why a connection ends that has worked. That is routine: the caller opens another one.
var serverStopped = tlsutil.Diagnosis{Kind: tlsutil.KindOther, Reason: "the server closed the connection: it has stopped, or its settings have changed"}

// explain logs why a server could not be reached, and returns the error for the caller.
func (p *Pool) explain(t Target, err error) error {
	if isDialError(err) {
		return unreached{fmt.Errorf("rpc: %s (%s): %w", t.Name, t.Addr, err)}
	}
	d := p.cfg.TLS.Diagnose(err, false)
	p.ledger.refused(parseIP(t.Addr), t.Name, d)
	if p.logLimit.Allow("dial "+string(d.Kind), parseIP(t.Addr).String()) {
		p.warn("could not open an RPC connection", t, d)
	}
	return fmt.Errorf("rpc: %s (%s): %s", t.Name, t.Addr, d)
}

func (p *Pool) warn(msg string, t Target, d tlsutil.Diagnosis) {
	line := []any{"server", t.Name, "addr", t.Addr, "reason", clip(d.Reason, maxTroubleText)}
	if d.Fix != "" {
		line = append(line, "fix", d.Fix)
	}
	if d == serverStopped {
		p.log.Info(msg, line...)
		return
	}
	p.log.Warn(msg, line...)
}

// lost logs why a connection ended.
func (p *Pool) lost(t Target, reason error) {
	d := tlsutil.Diagnosis{Reason: reason.Error()}
	if ended, ok := errors.AsType[*endError](reason); ok {
		d = ended.Diagnosis
		p.ledger.refused(parseIP(t.Addr), t.Name, d)
	}
	if p.logLimit.Allow("lost "+string(d.Kind), parseIP(t.Addr).String()) {
		p.warn("RPC connection lost", t, d)
	}
}
