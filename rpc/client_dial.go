package rpc

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"
)

// outgoingTLS returns the TLS settings for a connection to t, or nil for plaintext.
func (p *Pool) outgoingTLS(t Target) (*tls.Config, error) {
	if p.cfg.TLS == nil {
		return nil, nil
	}
	return p.cfg.TLS.OutgoingRPC(t.Datacenter)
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
		return WithPrefix(raw, protocol), nil, nil
	}
	conn := tls.Client(WithPrefix(raw, ByteTLS), conf)
	if err := ClientHandshake(ctx, conn, dialStart); err != nil {
		raw.Close()
		return nil, nil, fmt.Errorf("TLS handshake: %w", err)
	}
	cs := conn.ConnectionState()
	p.cfg.TLS.RecordPeer(parseIP(t.Addr), &cs)
	return WithPrefix(conn, protocol), conn, nil
}
