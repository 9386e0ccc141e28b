// Package socket opens and closes the TCP and TLS connections of the RPC port, and tells their errors apart. It knows nothing about calls.
package socket

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"lictor/internal/netio"
	"lictor/rpc"
	"lictor/tlsutil"
)

// PastDeadline is a deadline in the past. A read with this deadline returns only data that has already arrived.
var PastDeadline = time.Unix(1, 0)

// DialTCP connects to addr. It uses the source address if that address is valid and of the same IP version.
func DialTCP(ctx context.Context, addr string, source netip.Addr) (net.Conn, error) {
	d := net.Dialer{}
	if source.IsValid() {
		if target, err := netip.ParseAddrPort(addr); err == nil && target.Addr().Is4() == source.Is4() {
			d.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(source, 0))
		}
	}
	conn, err := d.DialContext(ctx, "tcp", addr)
	RetransmitSteadily(conn)
	return netio.Direct(conn), err
}

// StalledAfter is how long a failed handshake must have lasted to count as stalled. A server that refuses TLS closes the
// connection at once. A server that receives no complete message closes it only after limits.rpc_handshake_timeout.
const StalledAfter = 3 * time.Second

// ClientHandshake does the client's side of a TLS handshake. If the server does not answer for a long time, the error wraps
// tlsutil.ErrStalled. That time is measured from dialStart: on an overloaded machine, the server's timeout may be nearly over
// before the handshake begins.
func ClientHandshake(ctx context.Context, conn *tls.Conn, dialStart time.Time) error {
	err := conn.HandshakeContext(ctx)
	unanswered := HungUp(err) || IsTimeout(err)
	if unanswered && time.Since(dialStart) >= StalledAfter {
		return fmt.Errorf("%w (%w)", tlsutil.ErrStalled, err)
	}
	return err
}

// WithPrefix returns a connection that sends prefix together with the first write. So a protocol byte does not need its own packet or
// TLS record.
func WithPrefix(conn net.Conn, prefix ...byte) net.Conn { return &prefixConn{conn, prefix} }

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
func (c *prefixConn) CloseWrite() error { return rpc.CloseWrite(c.Conn) }

// DiscardOnClose makes Close discard the unsent data of the TCP connection under TLS and WithPrefix.
func DiscardOnClose(conn net.Conn) {
	switch c := conn.(type) {
	case *prefixConn:
		DiscardOnClose(c.Conn)
	case *tls.Conn:
		DiscardOnClose(c.NetConn())
	case netio.TCPConn:
		c.SetLinger(0)
	}
}

// lingerTime and lingerBytes limit how much Linger reads.
const (
	lingerTime  = 500 * time.Millisecond
	lingerBytes = 64 << 10
)

// Linger discards what a refused peer still sends, before the connection is closed. Closing a socket with unread bytes resets
// the connection. The reset could arrive before the TLS alert that tells the peer why it was refused.
func Linger(raw net.Conn) {
	if rpc.CloseWrite(raw) != nil {
		return
	}
	raw.SetDeadline(time.Now().Add(lingerTime))
	io.CopyN(io.Discard, raw, lingerBytes)
}
