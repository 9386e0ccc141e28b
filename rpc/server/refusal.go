package server

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"

	"github.com/hashicorp/go-metrics"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/internal/text/clip"
	"lictor/rpc/internal/codec"
	"lictor/rpc/internal/socket"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file logs and counts the connections and calls that the server refuses. Any host can cause such log lines, so they are limited
// for each reason and peer. The parameter reason is a short label for that limit and for the metric rpc.refused.
//
// Refusals that concern encryption or identity are also remembered for each peer. Server.Troubles lists them for "lictor encryption
// status".
//
// Some refusals are provoked on purpose. A probe (see package probe) tests that this port refuses plaintext, and TLS without a
// certificate. The server recognizes a probe by a connection from the same address that only calls Status.Ping, shortly before or after
// the refusals.

// logRefusal counts a refusal and logs it. It limits the log lines for each reason and peer.
func (s *Server) logRefusal(reason string, peer net.Addr, msg string, args ...any) {
	countRefusal(reason)
	if s.mayLog(reason, addrIP(peer)) {
		s.log.Warn(msg, append([]any{"from", peer}, args...)...)
	}
}

// report reports that a limit has refused or closed a connection or a stream.
func (s *Server) report(name limit.Name, sc *serverConn) {
	s.cfg.OnLimit.Refused(name, fmt.Errorf("the last one came from %s", sc.ip))
}

// mayLog reports whether a line about a peer may be logged now. The peers of an IPv6 network count as one, unless they are members.
func (s *Server) mayLog(reason string, ip netip.Addr) bool {
	if !s.isMember(ip) {
		ip = connlimit.Network(ip)
	}
	return s.logLimit.Allow(reason, ip.String())
}

func countRefusal(reason string) {
	metrics.IncrCounterWithLabels([]string{"rpc", "refused"}, 1, []metrics.Label{{Name: "reason", Value: reason}})
}

// logTLSRefusal is like logRefusal, for a reason that has to do with encryption or identity. It also remembers the reason for
// Troubles. An expected refusal, such as one that a probe provokes, is logged at the level Info instead of as a warning.
func (s *Server) logTLSRefusal(reason string, peer net.Addr, msg string, d tlsutil.Diagnosis, args ...any) {
	ip := addrIP(peer)
	name := s.cfg.NameOf(ip)
	d = s.cfg.TLS.Advise(d, ip, tlsutil.Incoming)
	isPartOfProbe := s.counters.CountRefused(ip, name, d)
	if isPartOfProbe || s.excuseEarlyTLS(ip, name, d) {
		countRefusal(reason)
		if s.mayLog("expected "+string(d.Kind), ip) {
			s.log.Info("refused a connection that tests this port", "from", peer, "reason", d.Reason, "node", name)
		}
		return
	}
	s.logDiagnosis(reason, peer, name, msg, d, args...)
}

// excuseEarlyTLS reports whether a refusal needs no warning, because a member has tried TLS before this server has a certificate. That
// is normal for a moment while a cluster gets certificates. A result of true uses up the member's only excuse for one interval of the
// log limit, so a lasting condition causes warnings. nodeName is "" if the peer is no member.
func (s *Server) excuseEarlyTLS(ip netip.Addr, nodeName string, d tlsutil.Diagnosis) bool {
	isMember := nodeName != ""
	return d.Kind == tlsutil.KindNoTLS && isMember && s.mayLog("first with TLS", ip)
}

// logDiagnosis counts and logs a refusal with a diagnosis. name is the peer's node name, or "".
func (s *Server) logDiagnosis(reason string, peer net.Addr, name, msg string, d tlsutil.Diagnosis, args ...any) {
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

// countProbe counts a connection that only called Status.Ping. verified says whether the peer has presented a valid
// certificate. Such a ping shows that recent refusals of the same address were part of a probe, and countProbe then logs that.
func (s *Server) countProbe(peer net.Addr, verified bool) {
	ip := addrIP(peer)
	if n := s.counters.CountProbe(ip, verified); n > 0 && s.mayLog("probe", ip) {
		s.log.Info("connections refused, as expected", "from", peer, "count", n,
			"reason", "lictor encryption verify or tls check tried them, and has shown a good certificate since")
	}
}

// logHandshakeFailure logs why a connection ended before its first request.
func (s *Server) logHandshakeFailure(sc *serverConn, err error) {
	peer := sc.raw.RemoteAddr()
	if socket.IsTimeout(err) {
		s.report(limit.RPCHandshakeTimeout, sc)
	}
	switch {
	case sc.isEvicted():
		return // evict has logged the reason
	case errors.Is(err, net.ErrClosed):
		return // this server stops
	case errors.Is(err, errNoFirstByte), errors.Is(err, errNoRequest) && errors.Is(err, io.EOF):
		s.log.Trace("connection closed before its first byte", "from", peer)
		return
	case errors.Is(err, errNoRequest) && socket.HungUp(err):
		s.logRefusal("handshake", peer, "connection closed", "reason", errNoRequest)
		return
	case socket.IsTimeout(err) && errors.Is(err, errHandshake):
		s.logRefusal("timeout", peer, "connection closed", "reason", "no complete TLS handshake within limits.rpc_handshake_timeout",
			"fix", s.cfg.TLS.Diagnose(err, tlsutil.Incoming).Fix)
		return
	case socket.IsTimeout(err):
		s.logRefusal("timeout", peer, "connection closed", "reason", "no complete request within limits.rpc_handshake_timeout")
		return
	}
	d := s.cfg.TLS.Diagnose(err, tlsutil.Incoming)
	if d.Kind == tlsutil.KindPlaintext {
		s.logTLSRefusal("plaintext", peer, d.Reason, d)
		return
	}
	s.logTLSRefusal("handshake", peer, "connection refused", d)
}

// logConnEnd logs why a connection or a stream ended, unless it ended normally.
func (s *Server) logConnEnd(sc *serverConn, err error) {
	peer := sc.raw.RemoteAddr()
	switch {
	case err == nil, errors.Is(err, io.EOF), errors.Is(err, errConversationEnded), errors.Is(err, net.ErrClosed):
	case err == errNoRequest, sc.pending() && s.isUnusedByMember(sc, err): // the peer no longer needs the connection
		s.log.Debug("connection closed before its first request", "from", peer)
	case sc.pending():
		s.logHandshakeFailure(sc, fmt.Errorf("%w: %w", errNoRequest, err))
	case errors.Is(err, errUnread), errors.Is(err, errManyStreams):
		s.report(limit.RPCStall, sc)
		fallthrough
	case codec.Malformed(err):
		s.logRefusal("malformed", peer, "connection closed", "reason", err)
	case socket.IsTimeout(err):
		s.log.Debug("idle connection closed", "from", peer)
	default:
		s.log.Debug("connection ended", "from", peer, "error", clip.To(err.Error(), 256))
	}
}

// diagnoseRole returns the diagnosis for a peer whose role does not permit a protocol or a method.
func (s *Server) diagnoseRole(reason string, peer Peer) tlsutil.Diagnosis {
	d := tlsutil.Diagnosis{Kind: tlsutil.KindRole, Reason: reason}
	switch {
	case peer.Identity.Role != tlsutil.RoleNone:
		d.Fix = "the peer's certificate decides. " +
			"If the peer is such an agent, give it a certificate for that role (tls cert create -server -dc=DATACENTER, or -client)"
	case peer.Identity.Serial != "":
		d.Fix = "the names in the peer's certificate give it no role. " +
			"Give it a certificate with a role (tls cert create -server -dc=DATACENTER, or -client)"
	case s.verifiesIncoming():
		d.Fix = "set cert_file and key_file on the peer, so that it shows a certificate"
	default:
		d.Fix = "the peer shows no certificate, and no member with a permitted role has its address. " +
			"Set cert_file, key_file and verify_outgoing on the peer, " +
			"or check that it has joined and that it connects from the address that it advertises"
	}
	return d
}

// allow returns an error if the peer may not call method. It logs the refusal, and remembers it for Troubles.
func (s *Server) allow(peer Peer, method string, allowed wire.Access) error {
	if peer.Classes()&allowed != 0 {
		return nil
	}
	name := s.cfg.NameOf(peer.IP())
	d := s.diagnoseRole(fmt.Sprintf("%s may be called by %s", method, allowed), peer)
	d = s.cfg.TLS.Advise(d, peer.IP(), tlsutil.Incoming)
	s.counters.RecordFault(peer.IP(), name, d)
	s.logDiagnosis("access", peer.Addr, name, "call refused", d, "method", method, "peer", peer.String(), "allowed", allowed.String())
	return fmt.Errorf("%w: %s may be called by %s, and this connection is %s", wire.ErrPermissionDenied, method, allowed, peer.Classes())
}
