package client

import (
	"crypto/tls"
	"maps"
	"time"

	"lictor/tlsutil"
)

// This file compares the open connections with changed TLS settings.

// RevokedGrace is how long calls may still take to a server whose certificate was revoked.
const RevokedGrace = time.Second

// Recheck applies changed TLS settings to the open sessions. It either keeps a session, or drains it. A draining session takes
// no new calls, and its calls in progress get a grace period. The first case that applies decides:
//   - The certificate of the server was revoked: drain within RevokedGrace.
//   - The new settings, or the new CAs of the server's datacenter, do not permit the connection: drain within DrainGrace.
//   - A new handshake would be the same as that of the session: keep.
//   - The session uses TLS, or its server must be called over TLS (see SetTLSOnly): drain without a time limit, so that
//     later calls use the new settings.
//   - The session is in plaintext, which is still permitted: keep.
//
// If the pool has a Router, the blocking queries of a draining session are interrupted at once and sent again.
//
// In the first two cases, Recheck also closes a connection from Dial, after the same grace period. One of Raft ends at once.
//
// A certificate that has expired since the handshake is no reason to close: see tlsutil.OpenConn.
func (p *Pool) Recheck() {
	for key := range p.dedicated.Range {
		key.(*dialledConn).recheck()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// Dials in progress may use the old settings. Remove their entries, so that Pool.open retires each session when its
	// dial ends.
	maps.DeleteFunc(p.sessions, func(_ serverKey, e *poolEntry) bool { return !e.dialEnded() })
	if p.cfg.TLS == nil {
		return
	}
	for _, s := range p.openSessions() {
		switch cs := s.tlsState(); {
		case p.cfg.TLS.OpenSince(s.opened).Recheck(cs, tlsutil.Outgoing, s.target.Datacenter) != nil:
			s.drain(p.graceAfterRefusal(cs))
		case s.settings.DialsLike(p.cfg.TLS.RPC()):
		case s.tls != nil, p.isForbiddenPlaintext(s):
			s.drain(unlimitedGrace)
		}
	}
}

// graceAfterRefusal returns how long a connection that the settings refuse may still be used. cs is nil for plaintext.
func (p *Pool) graceAfterRefusal(cs *tls.ConnectionState) time.Duration {
	if p.cfg.TLS.IsRevoked(cs) {
		return RevokedGrace
	}
	return p.cfg.DrainGrace
}

// SetTLSOnly sets the addresses of the servers that refuse plaintext. If such a server seems to accept plaintext, an attacker
// is impersonating it. So the pool calls these servers only over TLS, and retires its plaintext sessions to them. The pool
// needs a certificate and a CA for that. Without them, SetTLSOnly has no effect.
func (p *Pool) SetTLSOnly(addrs map[string]bool) {
	p.tlsOnly.Store(&addrs)
	for _, s := range p.openSessions() { // Pool.open checks the dials in progress
		if p.isForbiddenPlaintext(s) {
			s.drain(p.cfg.DrainGrace)
		}
	}
}

// isForbiddenPlaintext reports whether s is a plaintext session to a server that refuses plaintext, although the pool could use TLS.
func (p *Pool) isForbiddenPlaintext(s *session) bool {
	isPlaintextToTLSOnly := s.tls == nil && (*p.tlsOnly.Load())[s.target.Addr]
	return isPlaintextToTLSOnly && p.cfg.TLS != nil && p.cfg.TLS.FallbackRPC() != nil
}
