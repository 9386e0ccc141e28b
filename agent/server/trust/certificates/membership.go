package certificates

import (
	"crypto"
	"crypto/sha256"
	"errors"
	"net/netip"
	"time"

	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Membership issues a certificate, and returns it with everything else that a member needs.
func (iss *Issuer) Membership(root *wire.CARoot, pub crypto.PublicKey, m authority.Member) (*wire.Membership, error) {
	lifetime := iss.cfg.Lifetimes.Member()
	if joinedWithAutoConfig(m.Since) {
		lifetime = iss.lifetimes().Leaf()
	}
	cert, err := iss.cfg.Authority.Issue(root, pub, m, lifetime)
	if errors.Is(err, authority.ErrNoKey) {
		return nil, wire.ErrNoCAKey
	}
	if err != nil {
		return nil, err
	}
	cas, err := iss.memberCAs(root)
	if err != nil {
		return nil, err
	}
	_, revoked := iss.cfg.State().Revocations(nil)
	rpcSettings := iss.cfg.TLS.RPC()
	out := &wire.Membership{
		Revoked:    revoked,
		Datacenter: m.Datacenter, Domain: m.Domain, Certificate: string(cert), Roots: string(cas), Time: time.Now(),
		Settings: wire.MemberSettings{
			VerifyIncoming: rpcSettings.VerifyIncoming, VerifyOutgoing: rpcSettings.VerifyOutgoing,
			VerifyServerHostname: rpcSettings.VerifyServerHostname,
		},
	}
	_, newest := iss.cfg.State().NewestStatement(nil)
	out.Statement = iss.cfg.State().Statement(nil, newest)
	if m.Role == tlsutil.RoleClient {
		out.ACL = iss.cfg.Access.ForClients()
	}
	if iss.cfg.LAN != nil {
		out.GossipKeys, out.GossipKeysSince = iss.cfg.LAN.Keys()
		out.Settings.GossipVerifyIncoming, out.Settings.GossipVerifyOutgoing = iss.cfg.LAN.Verifies()
	}
	// The plan (wire.SecurePlan) is what the datacenter has decided about its encryption with "lictor secure". Its settings
	// replace this server's own, because this server may not have applied the plan's current step yet. But the plan is ignored if
	// nothing was decided, or if this server has not caught up with the log and may have an old plan.
	if _, plan := iss.cfg.State().SecurePlan(nil); plan.HasStep() && iss.cfg.Consensus.CaughtUp() {
		serverSettings := out.Settings
		out.Step, out.Settings = plan.Step, plan.Settings()
		// A plan may begin with weaker settings than the servers have. An agent with auto_config has no stricter settings in its own
		// files, so with the plan's settings alone, the servers would refuse it.
		if joinedWithAutoConfig(m.Since) && !plan.Lowering {
			out.Settings = out.Settings.AtLeast(serverSettings)
		}
	}
	return out, nil
}

// NewMember returns the identity of an agent that joins now. Its join time is after any revocation of its name.
func (iss *Issuer) NewMember(node string, role tlsutil.Role) authority.Member {
	joinTime := time.Now().UTC()
	if r := iss.cfg.State().Revocation(node); r != nil && !joinTime.After(r.Time) { // the clock of an earlier leader was ahead
		joinTime = r.Time.Add(time.Nanosecond)
	}
	return authority.Member{Role: role, Datacenter: iss.cfg.Datacenter, Domain: iss.cfg.Domain, Node: node, Since: joinTime}
}

// provenAddr returns the advertised address of a member if its certificate may have it, and otherwise the zero address. A client must call
// from there, or it could impersonate another machine. A server needs no proof, because it gets the key of the CA anyway.
//
// The result must not depend on gossip: an agent also renews its certificate before it has joined, and programs rely on the address.
func provenAddr(role tlsutil.Role, advertised, caller netip.Addr) netip.Addr {
	if role == tlsutil.RoleServer || advertised.Unmap() == caller.Unmap() {
		return advertised
	}
	return netip.Addr{}
}

// AdoptSelf gives this server its first certificate, if this server gives certificates to the others during "lictor secure"
// (wire.SecurePlan.Issuer). request is a certificate request in DER. The result has no gossip key if the cluster has none yet.
func (iss *Issuer) AdoptSelf(node string, request []byte) (*wire.Membership, error) {
	pub, err := tlsutil.RequestedKey(request)
	if err != nil {
		return nil, err
	}
	root, err := iss.Signer()
	if err != nil {
		return nil, err
	}
	identity := iss.NewMember(node, tlsutil.RoleServer)
	identity.Addr = iss.ownAddr()
	return iss.Membership(root, pub, identity)
}

// ownAddr returns the address that this server advertises.
func (iss *Issuer) ownAddr() (addr netip.Addr) {
	if iss.cfg.LAN != nil {
		addr, _ = netip.AddrFromSlice(iss.cfg.LAN.LocalMember().Addr)
	}
	return addr
}

// KeyAndHash returns the public key in a certificate request, and its PublicKeyHash.
func KeyAndHash(request []byte) (pub crypto.PublicKey, hash [sha256.Size]byte, err error) {
	pub, err = tlsutil.RequestedKey(request)
	if err == nil {
		hash, err = tlsutil.PublicKeyHash(pub)
	}
	return pub, hash, err
}
