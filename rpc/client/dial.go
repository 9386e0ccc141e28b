package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/yamux"

	"lictor/rpc"
	"lictor/rpc/internal/mux"
	"lictor/rpc/internal/socket"
	"lictor/tlsutil"
)

// This file opens connections, and decides between TLS and plaintext.

// Dialer opens a connection to ip:port. It is an interface and not a function type, so that values of PoolConfig stay comparable.
type Dialer interface {
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// tcpDialer dials TCP. It uses the source address, if that address is valid.
type tcpDialer struct{ source netip.Addr }

func (d tcpDialer) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return socket.DialTCP(ctx, addr, d.source)
}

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
		return socket.WithPrefix(raw, protocol), nil, nil
	}
	conn := tls.Client(socket.WithPrefix(raw, rpc.ByteTLS), conf)
	if err := socket.ClientHandshake(ctx, conn, dialStart); err != nil {
		raw.Close()
		return nil, nil, fmt.Errorf("TLS handshake: %w", err)
	}
	cs := conn.ConnectionState()
	p.cfg.TLS.RecordPeer(parseIP(t.Addr), &cs)
	return socket.WithPrefix(conn, protocol), conn, nil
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
	conf, err := p.outgoingTLS(t)
	if err != nil {
		return nil, err
	}
	var fallback *tls.Config
	if conf == nil && p.cfg.TLS != nil {
		fallback = p.cfg.TLS.FallbackRPC()
	}
	isTLSOnly := fallback != nil && (*p.tlsOnly.Load())[t.Addr]
	if isTLSOnly {
		conf = fallback
		p.logFallback(t)
	}
	s, err := p.start(p.base, t, conf)
	if err != nil || s.tls != nil || fallback == nil {
		return s, err
	}
	// The session is in plaintext, and TLS is possible. Test whether the server accepts plaintext.
	_, err = s.mux.Ping()
	if err == nil {
		return s, nil
	}
	refusal, _ := s.endReason(err)
	s.close()
	mayHaveTimedOut := errors.Is(refusal, errLateRequest)
	if mayHaveTimedOut && p.nodes.Load() > MaxSmallCluster {
		return nil, refusal // a handshake of each agent would add to the overload
	}
	if ended, ok := errors.AsType[*endError](refusal); ok {
		p.counters.CountRefused(parseIP(t.Addr), t.Name, ended.Diagnosis)
	}
	s, err = p.start(p.base, t, fallback)
	if mayHaveTimedOut { // so no refusal is reported
		return s, err
	}
	if err != nil {
		return nil, fmt.Errorf("%w; and with TLS: %w", refusal, err)
	}
	p.logFallback(t)
	return s, nil
}

func (p *Pool) logFallback(t Target) {
	if p.logLimit.Allow("fallback", parseIP(t.Addr).String()) {
		p.log.Info("this server refuses plaintext, so calls to it use TLS although verify_outgoing is off",
			"server", t.Name, "addr", t.Addr)
	}
}

// start dials t and starts a session on the connection. ctx limits only the dial.
func (p *Pool) start(ctx context.Context, t Target, conf *tls.Config) (*session, error) {
	var settings tlsutil.Settings
	if p.cfg.TLS != nil {
		// Read the settings before the dial. If they change meanwhile, Recheck sees that the session has the old ones.
		settings = p.cfg.TLS.RPC()
	}
	dialled := time.Now()
	conn, tlsConn, err := p.dial(ctx, t, rpc.ByteMux, conf)
	if err != nil {
		return nil, err
	}
	s := &session{
		target: t, conn: &watchedConn{Conn: conn}, tls: tlsConn, conf: p.cfg.TLS, settings: settings,
		dialled: dialled, opened: p.cfg.TLS.Now(), lastUsed: time.Now(),
	}
	s.conn.onGoAway = func() { s.drain(p.cfg.DrainGrace) }
	s.mux, err = mux.New(p.base, s.conn, mux.Config(p.log, 10*time.Second), yamux.Client, s.suspect)
	if err != nil {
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
