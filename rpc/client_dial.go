package rpc

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"time"

	"lictor/tlsutil"
)

// stalledAfter is how long a failed handshake must have lasted to count as stalled. A server that refuses TLS closes the
// connection at once. A server that receives no complete message closes it only after limits.rpc_handshake_timeout.
const stalledAfter = 3 * time.Second

// clientHandshake does the client's side of a TLS handshake. If the server does not answer for a long time, the error wraps
// tlsutil.ErrStalled. That time is measured from dialStart: on an overloaded machine, the server's timeout may be nearly over
// before the handshake begins.
func clientHandshake(ctx context.Context, conn *tls.Conn, dialStart time.Time) error {
	err := conn.HandshakeContext(ctx)
	unanswered := hungUp(err) || isTimeout(err)
	if unanswered && time.Since(dialStart) >= stalledAfter {
		return fmt.Errorf("%w (%w)", tlsutil.ErrStalled, err)
	}
	return err
}

// outgoingTLS returns the TLS settings for a connection to t, or nil for plaintext.
func (p *Pool) outgoingTLS(t Target) (*tls.Config, error) {
	if p.cfg.TLS == nil {
		return nil, nil
	}
	return p.cfg.TLS.OutgoingRPC(t.Datacenter)
}

// dialTCP connects to addr. It uses the source address if that address is valid and of the same IP version.
func dialTCP(ctx context.Context, addr string, source netip.Addr) (net.Conn, error) {
	d := net.Dialer{}
	if source.IsValid() {
		if target, err := netip.ParseAddrPort(addr); err == nil && target.Addr().Is4() == source.Is4() {
			d.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(source, 0))
		}
	}
	conn, err := d.DialContext(ctx, "tcp", addr)
	retransmitSteadily(conn)
	return conn, err
}

// dial opens a connection to t. If conf is not nil, it uses TLS. The first write also sends the byte that selects the protocol. The
// second result is the TLS connection under the first, or nil for plaintext.
func (p *Pool) dial(ctx context.Context, t Target, protocol byte, conf *tls.Config) (net.Conn, *tls.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.DialTimeout)
	defer cancel()
	dialStart := time.Now()
	raw, err := p.cfg.Dialer.Dial(ctx, t.Addr)
	if err != nil {
		return nil, nil, err
	}
	if conf == nil {
		return &prefixConn{Conn: raw, prefix: []byte{protocol}}, nil, nil
	}
	conn := tls.Client(&prefixConn{Conn: raw, prefix: []byte{ByteTLS}}, conf)
	if err := clientHandshake(ctx, conn, dialStart); err != nil {
		raw.Close()
		return nil, nil, fmt.Errorf("TLS handshake: %w", err)
	}
	cs := conn.ConnectionState()
	p.cfg.TLS.RecordPeer(parseIP(t.Addr), &cs)
	return &prefixConn{Conn: conn, prefix: []byte{protocol}}, conn, nil
}

// prefixConn sends a prefix together with the first write. So a protocol byte does not
// need its own packet or TLS record.
type prefixConn struct {
	net.Conn
	prefix []byte // nil once sent; only the first writer touches it
}

func (c *prefixConn) Write(p []byte) (int, error) {
	if c.prefix == nil {
		return c.Conn.Write(p)
	}
	b := append(c.prefix, p...)
	n, err := c.Conn.Write(b)
	n -= len(b) - len(p)
	c.prefix = nil
	return max(n, 0), err
}

// CloseWrite tells the peer that no more data follows. Over TLS it sends an alert.
func (c *prefixConn) CloseWrite() error { return CloseWrite(c.Conn) }
