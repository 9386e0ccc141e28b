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

// WouldRefuse returns the addresses of the peers that would lose all their open connections under the settings of conf.
// tlsPeers have at least one TLS connection. plaintextPeers have only plaintext connections; they may still have a
// certificate, and switch to TLS once plaintext is refused.
func (s *Server) WouldRefuse(conf *tlsutil.Configurator) (tlsPeers, plaintextPeers []netip.Addr) {
	const (
		plaintextRefused = iota
		tlsRefused
		permitted
	)
	bestRank := map[netip.Addr]int{} // the best rank among the connections of each peer
	for _, sc := range s.establishedConns() {
		rank := plaintextRefused
		if cs := sc.tlsState(); conf.Recheck(cs, incomingConn, "") == nil {
			rank = permitted
		} else if cs != nil {
			rank = tlsRefused
		}
		bestRank[sc.ip] = max(bestRank[sc.ip], rank)
	}
	for ip, rank := range bestRank {
		switch rank {
		case plaintextRefused:
			plaintextPeers = append(plaintextPeers, ip)
		case tlsRefused:
			tlsPeers = append(tlsPeers, ip)
		}
	}
	slices.SortFunc(tlsPeers, netip.Addr.Compare)
	slices.SortFunc(plaintextPeers, netip.Addr.Compare)
	return tlsPeers, plaintextPeers
}
