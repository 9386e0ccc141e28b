package checks

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// dialer leaves out TCP keep-alive, which takes four system calls to set up. The timeout of the check ends the wait for a dead target.
var dialer = net.Dialer{KeepAlive: -1}

func (c *periodic) tlsConfig() *tls.Config {
	if c.opts.TLS == nil {
		return tlsutil.CheckConfig(nil, c.def.TLSServerName, c.def.TLSSkipVerify)
	}
	return c.opts.TLS(c.def.TLSServerName, c.def.TLSSkipVerify)
}

// dial connects to a target. The deadline of ctx also applies to the connection. With TLS, it offers protocols
// in ALPN.
func (c *periodic) dial(ctx context.Context, network, addr string, useTLS bool, protocols ...string) (net.Conn, error) {
	conn, err := dialer.DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	if deadline, ok := ctx.Deadline(); ok {
		_ = conn.SetDeadline(deadline)
	}
	if !useTLS {
		return conn, nil
	}
	tc := c.tlsConfig()
	tc.NextProtos = protocols
	host, _, _ := net.SplitHostPort(addr)
	tc.ServerName = cmp.Or(tc.ServerName, host, "localhost")
	secure := tls.Client(conn, tc)
	if err := secure.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, fmt.Errorf("TLS handshake: %w", err)
	}
	return secure, nil
}

// failure returns the status and output of a run that failed.
func (c *periodic) failure(ctx context.Context, action string, err error) (string, string) {
	netErr, isNetErr := errors.AsType[net.Error](err)
	connTimedOut := isNetErr && netErr.Timeout() // the connection's deadline can expire just before ctx does
	if connTimedOut || errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return wire.HealthCritical, action + ": " + c.timedOut()
	}
	return wire.HealthCritical, action + ": " + c.filter.shorten(err.Error())
}

// runTCP passes if it can connect, with a TLS handshake if the
// definition asks for it.
func (c *periodic) runTCP(ctx context.Context) (status, output string) {
	action := "TCP connect " + c.def.TCP
	conn, err := c.dial(ctx, "tcp", c.def.TCP, c.def.TCPUseTLS)
	if err != nil {
		return c.failure(ctx, action, err)
	}
	conn.Close()
	return wire.HealthPassing, action + ": Success"
}

// runUDP sends an empty datagram. It is critical if the system reports an error, for example that the port is closed. No answer
// counts as passing, because most services do not answer a message that they do not understand.
func (c *periodic) runUDP(ctx context.Context) (status, output string) {
	action := "UDP connect " + c.def.UDP
	conn, err := dialer.DialContext(ctx, "udp", c.def.UDP)
	if err != nil {
		return c.failure(ctx, action, err)
	}
	defer conn.Close()
	// A deadline in the past interrupts the Read below when ctx ends.
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if _, err := conn.Write(nil); err != nil {
		return c.failure(ctx, action, err)
	}
	_, err = conn.Read(make([]byte, 64<<10)) // Windows reports an error if the datagram does not fit
	switch {
	case err == nil:
		return wire.HealthPassing, action + ": Success"
	case errors.Is(err, os.ErrDeadlineExceeded):
		return wire.HealthPassing, action + ": Success (no answer, and no word that the port is closed)"
	}
	return c.failure(ctx, action, err)
}
