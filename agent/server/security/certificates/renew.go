package certificates

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"lictor/agent/acl"
	"lictor/agent/identity/authority"
	"lictor/agent/members"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file renews the certificates of agents. The old certificate is the agent's only credential. So the role, the node name and the
// join time are copied from that certificate, and only the new public key comes from the request.

// renew replaces the certificate that an agent presents, which may have expired. The reply also has the gossip key, for an
// agent that was down while the key changed.
//
// Normally renew waits until this server has caught up with the log, so that it knows all revocations. Servers in the Raft
// configuration are an exception, and get a new certificate even if that wait fails. Without the exception, servers whose
// certificates have all expired could never elect the leader that they need to catch up.
//
// The exception is safe for two reasons. A revocation first removes the server from the Raft configuration. And if this server is
// cut off and has missed that removal, the new certificate keeps the node name and the join time of the old one, so every server
// that knows the revocation refuses the new certificate, too.
func (iss *Issuer) renew(ctx context.Context, peer rpc.Peer, req *wire.RenewRequest) (*wire.Membership, error) {
	if err := iss.calls.AwaitLog(ctx); err != nil && !iss.isInRaft(ctx, peer) {
		return nil, err
	}
	reply, err := iss.reissue(peer, req)
	if err != nil {
		iss.refusals.Log("renew its certificate", peer.IP().String(), err)
		return nil, err
	}
	if req.WantsToken {
		reply.AgentToken = iss.lateAgentToken(ctx, peer.Presented[0])
	}
	return reply, nil
}

// lateTokenTimeout limits how long a renewal waits for the leader to make a token.
const lateTokenTimeout = 2 * time.Second

// lateAgentToken returns an ACL token for an agent that joined with auto_config and got no token then, or "". cert is the
// agent's verified certificate. A renewal does not fail for lack of a token: the agent asks again at its next renewal.
func (iss *Issuer) lateAgentToken(ctx context.Context, cert *x509.Certificate) string {
	node := authority.IssuedName(cert, tlsutil.RoleClient, iss.cfg.Datacenter, iss.cfg.Domain)
	// All agents with auto_config have the same fixed join time in their certificates, so that time shows how an agent has joined.
	joinedWithAutoConfig := tlsutil.MemberSince(cert).Equal(autoConfigJoinTime)
	if node == "" || !joinedWithAutoConfig {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, lateTokenTimeout)
	defer cancel()
	secret, err := iss.cfg.Access.AgentToken(ctx, node)
	if err != nil && iss.logLimit.Allow("agent token", "") {
		iss.log.Warn("could not make a token for an agent with auto_config", "node", node, "error", err)
	}
	return secret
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
	return iss.reissue(rpc.Peer{Local: true, Presented: certs}, &wire.RenewRequest{Request: request})
}

// errHandMade refuses to renew a certificate that an operator has made by hand. A renewal also hands out the gossip key, and the
// holder of such a certificate may not be an agent, and may never have had that key.
var errHandMade = errors.New("the servers have not issued this certificate, and do not renew it: " +
	"make a new one in the same way, or join with a join token")

// reissue verifies the certificate that a peer presents, and issues a new certificate with the same identity.
func (iss *Issuer) reissue(peer rpc.Peer, req *wire.RenewRequest) (*wire.Membership, error) {
	id, err := iss.cfg.TLS.IdentifyMember(peer.Presented, iss.cfg.RenewExpiredFor)
	if err != nil {
		return nil, err
	}
	root, err := iss.signerFor(id.Role)
	if err != nil {
		return nil, err
	}
	if id.Role != tlsutil.RoleServer && id.Role != tlsutil.RoleClient {
		return nil, fmt.Errorf("only the certificate of an agent of datacenter %s can be renewed, and this one has %s",
			iss.cfg.Datacenter, id)
	}
	pub, err := tlsutil.RequestedKey(req.Request)
	if err != nil {
		return nil, err
	}
	identity := authority.Member{
		Role: id.Role, Datacenter: iss.cfg.Datacenter, Domain: iss.cfg.Domain, Since: tlsutil.MemberSince(peer.Presented[0]),
	}
	identity.Node = authority.IssuedName(peer.Presented[0], identity.Role, identity.Datacenter, identity.Domain)
	if identity.Node == "" && peer.Local {
		// This server renews its own certificate (RenewSelf). An earlier release may have issued it without a SPIFFE ID.
		identity.Node = authority.NameToKeep(peer.Presented[0], iss.cfg.LAN.LocalMember().Name, identity.Datacenter, identity.Domain)
	}
	if identity.Node == "" {
		return nil, errHandMade
	}
	// The thief of a server may have the CA's key, and so can forge the old certificate. While such a server is being evicted, Guard
	// therefore also checks the address of the caller.
	if err := iss.Guard.checkRenewal(&peer, &identity); err != nil {
		return nil, err
	}
	if identity.Role == tlsutil.RoleClient {
		// The agent keeps its additional names, except those that belong to other members by now. A renewal has no ACL token, and
		// the names come from the verified old certificate, not from the request. So the check of the token's rights is skipped.
		oldCert := peer.Presented[0]
		iss.addNames(&identity, applicant{identity.Node, peer.IP(), acl.Unrestricted()}, oldCert.DNSNames, oldCert.IPAddresses)
	}
	if ip := iss.addressForCertificate(peer, identity.Node); ip != nil && !slices.ContainsFunc(identity.IPs, ip.Equal) {
		identity.IPs = append(identity.IPs, ip)
	}
	membership, err := iss.Membership(root, pub, identity)
	if err == nil {
		iss.log.Debug("renewed a certificate", "node", identity.Node, "role", identity.Role, "from", peer.String())
	}
	return membership, err
}

// addressForCertificate returns the IP address to add to a node's certificate, so that programs can verify the agent's HTTPS API by
// address. That is the node's address in gossip, if the peer calls from there or is this server itself. The result is nil for any other
// peer, for a node that is not alive, and for a loopback address.
func (iss *Issuer) addressForCertificate(peer rpc.Peer, node string) net.IP {
	if iss.cfg.Lookup == nil { // only in tests, which have no member list
		return nil
	}
	m := iss.liveMember(node)
	if m == nil {
		return nil
	}
	ownsAddress := peer.Local || members.HasAddr(m, peer.IP())
	if !ownsAddress || m.Addr.IsLoopback() {
		return nil
	}
	return m.Addr
}
