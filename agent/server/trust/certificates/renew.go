package certificates

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file renews the certificates of agents. A member proves its identity key in the TLS handshake, and gets a certificate with the role
// and the names in its row. The dates and the issuer of its old certificate do not matter. An agent without a row is known by its old
// certificate alone.

// renew replaces the certificate that an agent presents, which may have expired. The reply also has the gossip key, for an
// agent that was down while the key changed.
//
// Normally renew waits until this server has caught up with the log, so that it knows all revocations. Other servers are an exception, and
// get a new certificate even if that wait fails. Otherwise servers whose certificates have all expired could never elect the leader that
// they need to catch up. If this server has missed a revocation, the new certificate is revoked too, because it keeps the node name and the
// join time.
func (iss *Issuer) renew(ctx context.Context, peer rpcserver.Peer, req *wire.RenewRequest) (*wire.Membership, error) {
	if err := iss.calls.AwaitLog(ctx); err != nil && !iss.isServer(ctx, peer) {
		return nil, err
	}
	if err := iss.checkCurrent(); err != nil && !iss.isStatedServer(peer) {
		return nil, err
	}
	if err := iss.checkLeader(); err != nil && !iss.isServer(ctx, peer) {
		return nil, err
	}
	reply, row, err := iss.reissue(peer, req)
	if err == nil {
		err = iss.updateRow(ctx, row, peer, req)
	}
	if err != nil {
		iss.refusals.Log("renew its certificate", peer.IP().String(), err)
		return nil, err
	}
	if req.WantsToken {
		reply.AgentToken = iss.lateAgentToken(ctx, row)
	}
	return reply, nil
}

// renewOnSession is renew for a client agent on an ordinary connection. Its class of caller proves nothing here, because an address may have
// given it. As on a connection for joining agents, only the key of the handshake counts. The new certificate must be for that key.
func (iss *Issuer) renewOnSession(ctx context.Context, c *rpcserver.Call) error {
	return call.WithPeer(func(ctx context.Context, peer rpcserver.Peer, req *wire.RenewRequest) (*wire.Membership, error) {
		peer.Presented = c.Presented()
		if err := tlsutil.CheckKeyProof(peer.Presented, req.Request); err != nil {
			return nil, err
		}
		return iss.renew(ctx, peer, req)
	})(ctx, c)
}

// leaderTimeout limits how long a renewal waits for the leader.
const leaderTimeout = 2 * time.Second

// updateRow records what a renewal shows about a member: another name, or another key. The renewal fails for a clone, and if the leader
// refuses to record the key. It does not fail for lack of a leader.
func (iss *Issuer) updateRow(ctx context.Context, row *wire.RosterRow, peer rpcserver.Peer, req *wire.RenewRequest) error {
	node, hasRow := cmp.Or(req.Node, row.Node), row.CreateIndex != 0
	changesKey := hasRow && !row.HasOtherKeys && tlsutil.CheckKeyProof(peer.Presented, req.Request) != nil
	if wire.SameName(node, row.Node) && !changesKey {
		return nil
	}
	row.HasOtherKeys = changesKey
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	err := iss.sendRow(ctx, row, &wire.EnlistRequest{Node: node})
	lacksLeader := ctx.Err() != nil || errors.Is(err, wire.ErrNoLeader) || wire.LacksMethod(err)
	switch {
	case errors.Is(err, wire.ErrClone):
		return wire.ErrClone
	case changesKey && !lacksLeader:
		return err
	}
	return nil
}

// lateAgentToken returns an ACL token for an agent that joined with auto_config and has no valid token, or "". A renewal does not fail for
// lack of a token: the agent asks again at its next renewal.
func (iss *Issuer) lateAgentToken(ctx context.Context, row *wire.RosterRow) string {
	node := row.CertName
	if row.Server || !joinedWithAutoConfig(row.Since) {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	secret, err := iss.cfg.Access.AgentToken(ctx, node)
	if err != nil && iss.logLimit.Allow("agent token", "") {
		iss.log.Warn("could not create a token for an agent with auto_config", "node", node, "error", err)
	}
	return secret
}

// isServer reports whether an agent that connects to renew its certificate is a server of the cluster. One without a row must call from an
// address in the Raft configuration.
func (iss *Issuer) isServer(ctx context.Context, peer rpcserver.Peer) bool {
	row, err := iss.identify(peer)
	if err != nil || !row.Server {
		return false
	}
	if iss.IsServerKey(row.Key) {
		return true
	}
	servers, err := iss.cfg.RaftServers(ctx)
	return err == nil && slices.ContainsFunc(servers, func(s *wire.RaftServer) bool {
		addr, err := netip.ParseAddrPort(s.Address)
		return err == nil && addr.Addr().Unmap() == peer.IP().Unmap()
	})
}

// isStatedServer reports whether the newest statement that this server has seen names the peer as a server, which then is not evicted.
func (iss *Issuer) isStatedServer(peer rpcserver.Peer) bool {
	return len(peer.Presented) > 0 && iss.cfg.SeenStatement().HasServer(tlsutil.KeyIDOf(peer.Presented[0]))
}

// RenewSelf gives this server a new certificate in place of its own, which is certs[0]. request
// is a certificate request in DER. RenewSelf returns wire.ErrNoCAKey if another server must do it.
func (iss *Issuer) RenewSelf(certs []*x509.Certificate, request []byte) (*wire.Membership, error) {
	m, _, err := iss.reissue(rpcserver.Peer{Local: true, Presented: certs}, &wire.RenewRequest{Request: request})
	return m, err
}

// errHandMade refuses to renew a certificate that an operator has made by hand. A renewal also hands out the gossip key, and the
// holder of such a certificate may not be an agent, and may never have had that key.
var errHandMade = errors.New("the servers did not issue this certificate, and cannot renew it: " +
	"create a new one the same way, or join with a join token")

// identify returns the row of the agent that presents its certificate. For an agent without a row, it makes one from that certificate, but
// does not write it.
func (iss *Issuer) identify(peer rpcserver.Peer) (*wire.RosterRow, error) {
	if len(peer.Presented) == 0 {
		return nil, errors.New("the agent presented no certificate")
	}
	cert := peer.Presented[0]
	if err := iss.cfg.TLS.CheckRevoked(peer.Presented); err != nil {
		return nil, err
	}
	if row := iss.memberRow(tlsutil.KeyIDOf(cert)); row != nil {
		return row, nil
	}
	role, node, err := iss.identifyByCertificate(peer)
	if err != nil {
		return nil, err
	}
	row := roster.RowOf(cert, node, role)
	// The TLS settings learn of a revocation a moment later than the state.
	if _, revocations := iss.cfg.State().Revocations(nil); roster.IsRevoked(row, revocations) {
		return nil, errKeyRevoked
	}
	return row, nil
}

// identifyByCertificate verifies the certificate that a peer presents, and returns its role and its node name. This server's own
// certificate needs no proof.
func (iss *Issuer) identifyByCertificate(peer rpcserver.Peer) (_ tlsutil.Role, node string, _ error) {
	cert, dc, domain := peer.Presented[0], iss.cfg.Datacenter, iss.cfg.Domain
	if peer.Local && slices.Contains(cert.DNSNames, tlsutil.ServerName(dc, domain)) {
		node = authority.IssuedName(cert, tlsutil.RoleServer, dc, domain)
		if node == "" { // an earlier build may have issued it without a SPIFFE ID
			node = authority.NameToKeep(cert, iss.cfg.LAN.LocalMember().Name, dc, domain)
		}
		return tlsutil.RoleServer, node, nil
	}
	if err := iss.checkRosterOpen(); err != nil {
		return tlsutil.RoleNone, "", err
	}
	id, err := iss.cfg.TLS.IdentifyMember(peer.Presented, iss.graceAfterExpiry(cert))
	if err != nil {
		return tlsutil.RoleNone, "", err
	}
	if id.Role != tlsutil.RoleServer && id.Role != tlsutil.RoleClient {
		return tlsutil.RoleNone, "", fmt.Errorf("only the certificate of an agent in datacenter %s can be renewed, and this one has %s", dc, id)
	}
	if node = authority.IssuedName(cert, id.Role, dc, domain); node == "" {
		return tlsutil.RoleNone, "", errHandMade
	}
	return id.Role, node, nil
}

// graceAfterExpiry returns for how long an agent without a row can renew cert after it has expired.
func (iss *Issuer) graceAfterExpiry(cert *x509.Certificate) time.Duration {
	if joinedWithAutoConfig(tlsutil.MemberSince(cert)) {
		return iss.cfg.Lifetimes.Absence()
	}
	return iss.cfg.Lifetimes.MemberGrace(cert.NotAfter.Sub(cert.NotBefore) - tlsutil.Backdate)
}

// reissue identifies a peer, and issues a new certificate with the same identity.
func (iss *Issuer) reissue(peer rpcserver.Peer, req *wire.RenewRequest) (*wire.Membership, *wire.RosterRow, error) {
	activeBefore := ActiveRoot(iss.cfg.State(), nil)
	row, err := iss.identify(peer)
	if err != nil {
		return nil, nil, err
	}
	identity := iss.NewMember(row.CertName, authority.AgentRole(row.Server))
	identity.Since = row.Since
	root, err := iss.signerFor(identity.Role)
	if err != nil {
		return nil, nil, err
	}
	if activeBefore == nil || root.ID != activeBefore.ID { // the roster may have closed since identify has looked
		return iss.reissue(peer, req)
	}
	pub, err := tlsutil.RequestedKey(req.Request)
	if err != nil {
		return nil, nil, err
	}
	if !row.Server {
		// The agent keeps its additional names, except those that belong to other members by now. A renewal has no ACL token, and
		// the names do not come from the request. So the check of the token's rights is skipped.
		iss.addNames(&identity, applicant{identity.Node, peer.IP(), acl.Unrestricted()}, row.DNSNames, row.IPs)
	}
	advertised := iss.advertisedAddr(peer, req, row.Node)
	identity.Addr = provenAddr(identity.Role, advertised, peer.IP())
	if ip := net.IP(advertised.AsSlice()); !identity.Addr.IsValid() && iss.wasIssuedFor(ip, identity, peer.Presented) {
		// The machine calls from a second address. It has proved the advertised one before, and programs rely on it.
		iss.addNames(&identity, applicant{row.Node, peer.IP(), acl.Unrestricted()}, nil, []net.IP{ip})
	}
	membership, err := iss.Membership(root, pub, identity)
	if err == nil {
		iss.log.Debug("renewed a certificate", "node", identity.Node, "role", identity.Role, "from", peer.String())
	}
	return membership, row, err
}

// wasIssuedFor reports whether chain is a valid certificate of the client agent m with this address.
func (iss *Issuer) wasIssuedFor(ip net.IP, m authority.Member, chain []*x509.Certificate) bool {
	return slices.ContainsFunc(chain[0].IPAddresses, ip.Equal) && iss.isCertificateOf(m, chain)
}

// advertisedAddr returns the address that a renewing agent advertises, or the zero address. If the request has none, the agent has
// that address only while gossip lists it as alive.
func (iss *Issuer) advertisedAddr(peer rpcserver.Peer, req *wire.RenewRequest, node string) netip.Addr {
	if peer.Local {
		return iss.ownAddr()
	}
	addr, err := netip.ParseAddr(req.Addr)
	if err == nil || iss.cfg.Lookup == nil { // only tests have no member list
		return addr
	}
	if m := iss.liveMember(node); m != nil {
		addr, _ = netip.AddrFromSlice(m.Addr)
	}
	return addr
}
