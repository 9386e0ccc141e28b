package certificates

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"lictor/agent/members"
	"lictor/agent/server/security/authority"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// keepNames gives a renewed certificate the additional names of the one before, unless they
// belong to others by now.
func (iss *Issuer) keepNames(m *authority.Member, peer rpc.Peer) {
	old := peer.Presented[0]
	r := &tlsutil.NamedRequest{Subject: tlsutil.Subject{Node: m.Node}, IPs: old.IPAddresses}
	for _, name := range old.DNSNames {
		if !strings.EqualFold(name, m.Node+"."+iss.clientName()) {
			r.DNSNames = append(r.DNSNames, name)
		}
	}
	if iss.checkNames(members.Live(iss.cfg.Members()), peer, r) == nil {
		m.DNSNames, m.IPs = iss.additionalNames(r), withoutLoopback(r.IPs)
	}
}

// renew answers an agent that wants a new certificate in place of the one that it presents.
// That one may have expired. The answer also has the gossip key, for an agent that was off
// while the key changed.
//
// If there is no leader, this server never applies its log, and may lack a revocation. But servers whose
// certificates have expired elect no leader. So those in the Raft configuration get new ones all the same: a
// revocation removes a server from there first.
func (iss *Issuer) renew(ctx context.Context, peer rpc.Peer, req *wire.RenewRequest) (*wire.Membership, error) {
	if err := iss.calls.AwaitLog(ctx); err != nil && !iss.isInRaft(ctx, peer) {
		return nil, err
	}
	reply, err := iss.renewed(peer, req)
	if err != nil {
		iss.refusals.Log("renew its certificate", peer.IP().String(), err)
	}
	return reply, err
}

// isInRaft reports whether an agent that connects to renew its certificate is a server in the Raft configuration. Raft
// knows a server by its address. Gossip may not know the agent yet.
func (iss *Issuer) isInRaft(ctx context.Context, peer rpc.Peer) bool {
	id, err := iss.cfg.TLS.IdentifyMember(peer.Presented, iss.cfg.RenewExpiredFor)
	if err != nil || id.Role != tlsutil.RoleServer {
		return false
	}
	servers, err := iss.cfg.RaftServers(ctx)
	return err == nil && slices.ContainsFunc(servers, func(s *wire.RaftServer) bool {
		addr, err := netip.ParseAddrPort(s.Address)
		return err == nil && addr.Addr().Unmap() == peer.IP().Unmap()
	})
}

// RenewSelf gives this server a new certificate in place of its own, which is certs[0]. request
// is a certificate request in DER. RenewSelf returns wire.ErrNoCAKey if another server must do it.
func (iss *Issuer) RenewSelf(certs []*x509.Certificate, request []byte) (*wire.Membership, error) {
	return iss.renewed(rpc.Peer{Local: true, Presented: certs}, &wire.RenewRequest{Request: request})
}

// errByHand protects the gossip key. Who has a certificate that was made by hand is perhaps no
// agent, and has not got the key with it.
var errByHand = errors.New("the servers have not issued this certificate, and do not renew it: make a new one in the same way, or join with a join token")

func (iss *Issuer) renewed(peer rpc.Peer, req *wire.RenewRequest) (*wire.Membership, error) {
	id, err := iss.cfg.TLS.IdentifyMember(peer.Presented, iss.cfg.RenewExpiredFor)
	if err != nil {
		return nil, err
	}
	root, err := iss.signerFor(id.Role)
	if err != nil {
		return nil, err
	}
	if id.Role != tlsutil.RoleServer && id.Role != tlsutil.RoleClient {
		return nil, fmt.Errorf("only the certificate of an agent of datacenter %s can be renewed, and this one has %s", iss.cfg.Datacenter, id)
	}
	pub, err := tlsutil.RequestedKey(req.Request)
	if err != nil {
		return nil, err
	}
	m := authority.Member{Role: id.Role, Datacenter: iss.cfg.Datacenter, Domain: iss.cfg.Domain, Since: tlsutil.MemberSince(peer.Presented[0])}
	if m.Node = authority.IssuedName(peer.Presented[0], m.Role, m.Datacenter, m.Domain); m.Node == "" && peer.Local {
		m.Node = iss.cfg.LAN.LocalMember().Name // RenewSelf: an earlier release may have left out the name
	}
	if m.Node == "" {
		return nil, errByHand
	}
	if err := iss.Guard.permits(&peer, &m); err != nil {
		return nil, err
	}
	if m.Role == tlsutil.RoleClient {
		iss.keepNames(&m, peer)
	}
	if ip := iss.gossipAddress(peer, m.Node); ip != nil && !slices.ContainsFunc(m.IPs, ip.Equal) {
		m.IPs = append(m.IPs, ip)
	}
	out, err := iss.Membership(root, pub, m)
	if err == nil {
		iss.log.Debug("renewed a certificate", "node", m.Node, "role", m.Role, "from", peer.String())
	}
	return out, err
}

// gossipAddress returns the address of a node in gossip, if the peer calls from there. The certificate is
// then good for it, so that programs can verify the HTTPS API at the agent's address. gossipAddress returns
// nil if the peer calls from somewhere else.
func (iss *Issuer) gossipAddress(peer rpc.Peer, node string) net.IP {
	if iss.cfg.Members == nil {
		return nil
	}
	m := members.Named(members.Live(iss.cfg.Members()), node)
	if m == nil || !peer.Local && !members.HasAddr(m, peer.IP()) || m.Addr.IsLoopback() {
		return nil
	}
	return m.Addr
}
