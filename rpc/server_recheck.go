package rpc

import (
	"net/netip"
	"slices"

	"lictor/tlsutil"
)

// This file compares the open connections with changed TLS settings.

// Recheck applies changed TLS settings to the open connections. It identifies their peers again, and closes connections that
// the new settings would refuse. Calls on those connections may finish within Limits.DrainTimeout. Recheck does not wait for
// them.
func (s *Server) Recheck() {
	if s.cfg.TLS == nil {
		return
	}
	for _, sc := range s.establishedConns() { // handle checks the other connections after their handshake
		if err := sc.recheck(); err != nil {
			reason := s.cfg.TLS.Diagnose(err, incomingConn).String()
			s.log.Info("closing a connection that the new settings do not permit", "from", sc.raw.RemoteAddr(), "reason", reason)
			sc.drain(s.limits().DrainTimeout)
			continue
		}
		sc.identify()
	}
}

// WouldRefuse returns the addresses of the peers that have open connections, none of which the settings of conf would permit.
// The peers in refused have a TLS connection. The peers in plaintext have only plaintext connections; they may still have a
// certificate, and switch to TLS once plaintext is refused.
func (s *Server) WouldRefuse(conf *tlsutil.Configurator) (refused, plaintext []netip.Addr) {
	const (
		plaintextRefused = iota
		tlsRefused
		permitted
	)
	best := map[netip.Addr]int{} // the best rank among the connections of each peer
	for _, sc := range s.establishedConns() {
		rank := plaintextRefused
		if cs := sc.tlsState(); conf.Recheck(cs, incomingConn, "") == nil {
			rank = permitted
		} else if cs != nil {
			rank = tlsRefused
		}
		best[sc.ip] = max(best[sc.ip], rank)
	}
	for ip, rank := range best {
		switch rank {
		case plaintextRefused:
			plaintext = append(plaintext, ip)
		case tlsRefused:
			refused = append(refused, ip)
		}
	}
	slices.SortFunc(refused, netip.Addr.Compare)
	slices.SortFunc(plaintext, netip.Addr.Compare)
	return refused, plaintext
}
