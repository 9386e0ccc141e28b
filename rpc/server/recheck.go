package server

import (
	"net/netip"
	"slices"

	"lictor/tlsutil"
)

// This file compares the open connections with changed TLS settings.

// Recheck applies changed TLS settings to the open connections. It identifies their peers again, and closes connections that
// the new settings would refuse. Calls on those connections may finish within Limits.DrainTimeout, but a connection of Raft ends at once.
// Recheck does not wait for the calls. A certificate that has expired since the handshake is no reason to close: see tlsutil.OpenConn.
func (s *Server) Recheck() {
	if s.cfg.TLS == nil {
		return
	}
	for _, sc := range s.establishedConns() { // handle checks the other connections after their handshake
		err := sc.recheck(sc.opened)
		if err == nil {
			sc.identify()
			err = sc.recheckRaftRole()
		}
		if err == nil {
			continue
		}
		reason := s.cfg.TLS.Diagnose(err, tlsutil.Incoming).String()
		s.log.Info("closing a connection that the new settings do not permit", "from", sc.raw.RemoteAddr(), "reason", reason)
		if sc.isRaft.Load() {
			sc.raw.Close()
		} else {
			sc.drain(s.limits().DrainTimeout)
		}
	}
}

// recheckRaftRole returns an error if the connection carries Raft, and its peer no longer counts as a server. Calls need no such check,
// because each of them is checked.
func (sc *serverConn) recheckRaftRole() error {
	if !sc.isRaft.Load() {
		return nil
	}
	if peer := sc.peer(); !peer.maySpeakRaft() {
		return sc.s.diagnoseRole(raftIsForServers, peer).Err()
	}
	return nil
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
		if cs := sc.tlsState(); conf.OpenSince(sc.opened).Recheck(cs, tlsutil.Incoming, "") == nil {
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
