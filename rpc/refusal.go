package rpc

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"

	"github.com/hashicorp/go-metrics"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// refused counts a refusal and logs it. It limits the log lines for each reason and peer.
func (s *Server) refused(reason string, peer net.Addr, msg string, args ...any) {
	countRefusal(reason)
	if s.mayLog(reason, addrIP(peer)) {
		s.log.Warn(msg, append([]any{"from", peer}, args...)...)
	}
}

// mayLog reports whether a line about a peer may be logged now.
func (s *Server) mayLog(reason string, ip netip.Addr) bool {
	from, _ := s.countedBy(ip)
	return s.logLimit.Allow(reason, from.String())
}

func countRefusal(reason string) {
	metrics.IncrCounterWithLabels([]string{"rpc", "refused"}, 1, []metrics.Label{{Name: "reason", Value: reason}})
}

// refusedTLS is like refused, for a reason that has to do with encryption or identity. It
// also remembers the reason for Troubles.
func (s *Server) refusedTLS(reason string, peer net.Addr, msg string, d tlsutil.Diagnosis, args ...any) {
	ip := addrIP(peer)
	name := s.ledger.name(ip)
	expected := s.ledger.refused(ip, name, d)
	// While a cluster gets certificates, one member has its own first. If that lasts, the member tries again.
	if expected || d.Kind == tlsutil.KindNoTLS && name != "" && s.mayLog("first with TLS", ip) {
		countRefusal(reason)
		if s.mayLog("expected "+string(d.Kind), ip) {
			s.log.Info("refused a connection that tests this port", "from", peer, "reason", d.Reason, "node", name)
		}
		return
	}
	s.refusedWith(reason, peer, name, msg, d, args...)
}

// refusedWith counts and logs a refusal with a diagnosis. name is the peer's node name,
// or "".
func (s *Server) refusedWith(reason string, peer net.Addr, name, msg string, d tlsutil.Diagnosis, args ...any) {
	countRefusal(reason)
	if !s.mayLog(reason+" "+string(d.Kind), addrIP(peer)) {
		return
	}
	line := []any{"from", peer}
	if msg != d.Reason {
		line = append(line, "reason", d.Reason)
	}
	if d.Fix != "" {
		line = append(line, "fix", d.Fix)
	}
	line = append(line, args...)
	if name != "" {
		line = append(line, "node", name)
	}
	s.log.Warn(msg, line...)
}

// probed counts a connection that only called Status.Ping. If earlier refusals turn out
// to be part of a probe, it logs that they were expected.
func (s *Server) probed(peer net.Addr, verified bool) {
	ip := addrIP(peer)
	if n := s.ledger.probed(ip, verified); n > 0 && s.mayLog("probe", ip) {
		s.log.Info("connections refused, as they should be", "from", peer, "count", n,
			"reason", "lictor encryption verify or tls check tried them, and has shown a good certificate since")
	}
}

// handshakeFailed logs why a connection ended before its first request.
func (s *Server) handshakeFailed(sc *serverConn, err error) {
	peer := sc.raw.RemoteAddr()
	switch {
	case sc.evicted.Load():
		return // admit has logged the reason
	case errors.Is(err, net.ErrClosed):
		return // this server stops
	case errors.Is(err, errSilent), errors.Is(err, errNoRequest) && errors.Is(err, io.EOF):
		s.log.Trace("connection closed before its first byte", "from", peer)
		return
	case errors.Is(err, errNoRequest) && hungUp(err):
		s.refused("handshake", peer, "connection closed", "reason", errNoRequest)
		return
	case isTimeout(err):
		s.refused("timeout", peer, "connection closed", "reason", "no complete request within limits.rpc_handshake_timeout")
		return
	}
	d := s.cfg.TLS.Diagnose(err, true)
	if d.Kind == tlsutil.KindPlaintext {
		s.refusedTLS("plaintext", peer, d.Reason, d)
		return
	}
	s.refusedTLS("handshake", peer, "connection refused", d)
}

// ended logs why a connection or a stream ended, unless it ended normally.
func (s *Server) ended(sc *serverConn, err error) {
	peer := sc.raw.RemoteAddr()
	switch {
	case err == nil, errors.Is(err, io.EOF), errors.Is(err, errRefused), errors.Is(err, net.ErrClosed):
	case err == errNoRequest, sc.pending() && s.unused(sc, err): // the peer does not need it any more
		s.log.Debug("connection closed before its first request", "from", peer)
	case sc.pending():
		s.handshakeFailed(sc, fmt.Errorf("%w: %w", errNoRequest, err))
	case malformed(err), errors.Is(err, errUnread), errors.Is(err, errManyStreams):
		s.refused("malformed", peer, "connection closed", "reason", err)
	case isTimeout(err):
		s.log.Debug("idle connection closed", "from", peer)
	default:
		s.log.Debug("connection ended", "from", peer, "error", clip(err.Error(), 256))
	}
}

// notForPeer returns the diagnosis for a peer that may not use a protocol or a method.
func (s *Server) notForPeer(reason string, peer Peer) tlsutil.Diagnosis {
	d := tlsutil.Diagnosis{Kind: tlsutil.KindRole, Reason: reason}
	switch {
	case peer.Identity.Role != tlsutil.RoleNone:
		d.Fix = "the peer's certificate decides. If the peer is such an agent, give it a certificate for that role (tls cert create -server, -client)"
	case peer.Identity.Serial != "":
		d.Fix = "the names in the peer's certificate give it no role. Give it a certificate with a role (tls cert create -server, -client)"
	case s.cfg.TLS != nil && s.cfg.TLS.RPC().VerifyIncoming:
		d.Fix = "set cert_file and key_file on the peer, so that it shows a certificate"
	default:
		d.Fix = "the peer shows no certificate, and no member with a permitted role has its address. Set cert_file, key_file and verify_outgoing on the peer, or check that it has joined and that it connects from the address that it advertises"
	}
	return d
}

// allow returns an error if the peer may not call method. It logs the refusal, and remembers it for Troubles.
func (s *Server) allow(peer Peer, method string, allowed wire.Access) error {
	if peer.Classes()&allowed != 0 {
		return nil
	}
	name := s.ledger.name(peer.IP())
	d := s.notForPeer(fmt.Sprintf("%s may be called by %s", method, allowed), peer)
	s.ledger.trouble(peer.IP(), name, d)
	s.refusedWith("access", peer.Addr, name, "call refused", d, "method", method, "peer", peer.String(), "allowed", allowed.String())
	return fmt.Errorf("%w: %s may be called by %s, and this connection is %s", wire.ErrPermissionDenied, method, allowed, peer.Classes())
}
