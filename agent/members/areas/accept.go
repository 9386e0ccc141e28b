package areas

import (
	"fmt"
	"net"

	"lictor/internal/text/shell"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// This file decides which servers may connect to an area.

// Accept serves a connection from a server in an area, and closes it. The connection arrived at the RPC port, which has
// verified the peer's certificate if the settings require one.
func (s *Set) Accept(c net.Conn, peer rpcserver.Peer) {
	g, err := readGreeting(c)
	if err != nil {
		c.Close()
		return
	}
	l, refusal := s.admit(g, &peer)
	if err := answerGreeting(c, refusal); refusal != nil || err != nil {
		// Do not log a refused server of this datacenter: it may only have opened a new area earlier than this server.
		isLocalServer := g.senderDC == s.cfg.Datacenter && hasServerRights(&peer)
		if refusal != nil && !isLocalServer && s.limit.Allow("area", peer.IP().String()) {
			s.log.Warn("refused a connection for a network area", "from", peer.String(), "reason", refusal)
		}
		c.Close()
		return
	}
	if g.kind == kindTest {
		c.Close()
		return
	}
	l.net.deliver(c, g.kind)
}

// hasServerRights reports whether the RPC port treats the peer as a server of this datacenter.
func hasServerRights(peer *rpcserver.Peer) bool { return peer.Classes()&wire.AllowServer != 0 }

// admit returns the area that a connection is for, or the reason to refuse it. An area's pool has the servers of both
// datacenters, so the peer is either a server of this datacenter (claimsLocal) or a server of the other one.
func (s *Set) admit(g greeting, peer *rpcserver.Peer) (*Link, error) {
	ownDC, id := s.cfg.Datacenter, peer.Identity
	claimsLocal, hasCertificate := g.senderDC == ownDC, id.Serial != ""
	// Links are stored by the name of the datacenter that is not ours.
	remoteDC := g.senderDC
	if claimsLocal {
		remoteDC = g.otherDC
	}
	switch {
	case !claimsLocal && g.otherDC != ownDC:
		return nil, fmt.Errorf("this server is in datacenter %s, and the area links %s and %s: check the addresses in retry_join",
			ownDC, g.senderDC, g.otherDC)
	case claimsLocal && !hasServerRights(peer):
		return nil, fmt.Errorf("only servers of datacenter %s can join the area for it", ownDC)
	case !claimsLocal && hasCertificate && !id.IsServerOf(g.senderDC):
		return nil, fmt.Errorf("the peer says that it is a server of datacenter %s, but its certificate is that of %s", g.senderDC, id)
	}
	s.mu.Lock()
	l := s.links[remoteDC]
	s.mu.Unlock()
	if l == nil {
		return nil, fmt.Errorf("this server of datacenter %s has no network area with datacenter %s: "+
			"create it there, too (lictor operator area create -peer-datacenter=%s), or wait until the server has started",
			ownDC, remoteDC, shell.Word(remoteDC))
	}
	// Members of an area can call this server. So if gossip requires a key, a server of another datacenter must either
	// present a certificate or connect from a known address.
	requiresKey, _ := s.cfg.LAN.Verifies()
	isUnauthenticatedRemote := !claimsLocal && !hasCertificate
	if requiresKey && isUnauthenticatedRemote && !l.knowsAddr(peer.IP()) {
		return nil, fmt.Errorf("%s shows no certificate, and this server of datacenter %s does not know it: "+
			"create the area there again with this address in -retry-join, or turn on TLS for the area in datacenter %s (-use-tls)",
			peer.IP(), ownDC, g.senderDC)
	}
	return l, nil
}
