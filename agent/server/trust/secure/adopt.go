package secure

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/statements"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file gives the agents of a plaintext cluster their first certificates and gossip keys, while
// "lictor secure" runs. This is called adopting an agent.

var (
	// errNotAdopting has no advice. The refusal of the caller's gossip or RPC has the one that suits the cluster.
	errNotAdopting    = errors.New("the servers issue first certificates on request only while lictor secure is running")
	errNotIssuer      = errors.New("another server is issuing certificates now: try again")
	errNotMember      = errors.New("no live member with this name is at the caller's address")
	errUnlistedServer = errors.New("this server was not in the cluster when lictor secure began: " +
		"run lictor secure again, and check the list of servers")
	errAlreadyIssued = errors.New("gossip still says that this server has a certificate: try again")
	errNotVerified   = errors.New("only an agent whose certificate the servers verify can ask for one with a role in this way")
	errBeingEvicted  = errors.New("this machine is being evicted (lictor evict)")
	errIsMember      = errors.New("the agent already has a certificate from the cluster")
	errNoGossipProof = errors.New("the agent has not proved that it has the gossip key")
	errOtherHolder   = errors.New("the agent's certificate is for another node or role: " +
		"give the agent its own (lictor tls cert create), and reload it")
	errOtherKey = errors.New("the certificate for this name was already issued to someone at the same address. " +
		"If that was not this agent, another user on the machine has obtained it: run lictor evict with the name")
)

// adopt gives an agent of a plaintext cluster its certificate and the gossip key. The agent has no token and no certificate, so
// only its address in gossip identifies it, as in all its earlier calls. Adoption is therefore possible only while the cluster
// changes its encryption. For an agent that was down, see adoptLate.
//
// An agent without a certificate uses a connection for joining agents (peer.Joining). There is a second kind of caller: an agent that
// has a certificate, hand-made or from auto_encrypt, calls adopt over ordinary TLS. Its certificate proves that it belongs to the cluster,
// and its address says which agent it is. A strict server accepts only this kind.
func (d *Driver) adopt(ctx context.Context, peer rpcserver.Peer, req *wire.AdoptRequest) (*wire.AdoptReply, error) {
	reply, err := d.issueFirstCertificate(ctx, peer, req)
	if err != nil {
		d.refusals.Log("get its first certificate", peer.IP().String(), err, "node", call.Printable(req.Node))
		return nil, err
	}
	d.log.Info("issued an agent's first certificate", "node", req.Node, "server", req.Server, "from", peer.IP())
	return reply, nil
}

// GivesCertificates reports whether this server gives the agents their first certificates now.
func (d *Driver) GivesCertificates(plan *wire.SecurePlan) bool {
	if plan.Step == wire.SecureServers {
		return plan.Issuer == d.cfg.NodeID
	}
	return d.cfg.Consensus.IsLeader()
}

// replacesOwnCertificate reports whether this server will exchange its certificate for one from the cluster at the step SecureServers.
// That happens if the certificate is from another CA, or lacks the exact name of a server.
func (d *Driver) replacesOwnCertificate() bool {
	ca, err := d.cfg.Certificates.SignerHash(d.cfg.State())
	return err == nil && d.cfg.TLS.RPC().HasCert && !d.cfg.TLS.IsJoinTarget(ca)
}

// checkAdoption returns the reason why the caller cannot be adopted now, or nil. m is the live member with the requested name, or nil.
func (d *Driver) checkAdoption(plan *wire.SecurePlan, peer rpcserver.Peer, req *wire.AdoptRequest, m *serf.Member) error {
	adoptionIsOpen := plan.Changes() && !plan.Lowering && plan.Step >= wire.SecureServers
	switch {
	case !peer.Joining && peer.Identity.Serial == "": // the caller shows no certificate, and the reply could be in plaintext
		return errNotVerified
	case peer.Joining && d.cfg.RefusesPlaintext(): // a strict cluster has no members without a certificate
		return errNotAdopting
	case !adoptionIsOpen:
		return errNotAdopting
	case roster.HasName(d.cfg.State().EvictedNames(), req.Node):
		return errBeingEvicted
	case !d.GivesCertificates(plan):
		return errNotIssuer
	case m == nil || !mayAdoptFrom(m, peer.IP()):
		return errNotMember
	case (m.Tags["role"] == members.RoleServer) != req.Server: // the member has another role than the request says
		return errNotMember
	case req.Server && !slices.Contains(plan.Servers, m.Name):
		return errUnlistedServer
	case !req.Server && plan.Step < wire.SecureReady: // clients get their certificates after the servers
		return errNotIssuer
	case !peer.Joining && peer.Identity.Role != tlsutil.RoleNone:
		return d.checkHolderOfRole(peer, req)
	}
	return nil
}

// checkHolderOfRole returns an error if a caller whose certificate names a role would gain something by its adoption: the gossip key,
// the role of a server, another name, or a second key in the roster. Anybody may be able to get such a certificate, from auto_encrypt.
func (d *Driver) checkHolderOfRole(peer rpcserver.Peer, req *wire.AdoptRequest) error {
	isServer, isClient := peer.Classes()&wire.AllowServer != 0, peer.Classes()&wire.AllowClient != 0
	switch {
	case d.cfg.LAN == nil || !d.cfg.LAN.Proves(req.Claim(), req.Proof):
		return errNoGossipProof
	case d.cfg.State().RosterRow(peer.Identity.KeyID) != nil:
		return errIsMember
	case isServer: // by its name, or by its address if the servers do not verify names: it may speak Raft already
		return nil
	case req.Server || !isClient || d.cfg.Certificates.HasOtherName(peer, req.Node):
		return errOtherHolder
	}
	return nil
}

// issueFirstCertificate is adopt without the logging.
func (d *Driver) issueFirstCertificate(ctx context.Context, peer rpcserver.Peer, req *wire.AdoptRequest) (*wire.AdoptReply, error) {
	_, plan := d.cfg.State().SecurePlan(nil)
	lateReply, err := d.adoptLate(plan, peer, req)
	if err != nil {
		return nil, err
	}
	if lateReply != nil { // the caller is a client that was down when the others were adopted
		return lateReply, nil
	}
	m := members.Named(members.Live(d.cfg.MembersNamed(req.Node)), req.Node)
	if err := d.checkAdoption(plan, peer, req, m); err != nil {
		return nil, err
	}
	if peer.Joining {
		if err := tlsutil.CheckKeyProof(peer.Presented, req.Request); err != nil {
			return nil, err
		}
	}
	pub, keyHash, err := certificates.KeyAndHash(req.Request)
	if err != nil {
		return nil, err
	}
	root, err := d.cfg.Certificates.MemberSigner()
	switch {
	case err != nil:
		return nil, err
	case d.cfg.Authority.MakeCurrent(root.ID) != nil:
		return nil, wire.ErrNoCAKey
	case req.Server && members.ParseTags(m.Tags).Encryption.Issued:
		// The server has its certificate already. bindKey below may not notice that, because a new leader does not know which keys
		// were certified before.
		return nil, errAlreadyIssued
	}
	// A name gets a certificate only for the public key of its first request, which bindKey records.
	if isFirstKey := d.term.bindKey(m.Name, keyHash); !isFirstKey {
		return nil, errOtherKey
	}
	reply := &wire.AdoptReply{}
	identity := d.cfg.Certificates.NewMember(m.Name, authority.AgentRole(req.Server))
	if !m.Addr.IsLoopback() {
		identity.IPs = []net.IP{m.Addr}
	}
	d.cfg.Certificates.KeepNames(&identity, peer, req.AutoEncryptCert)
	if req.KeepsKey {
		if err := d.cfg.Certificates.Admit(ctx, keyHash, identity, ""); err != nil {
			return nil, err
		}
	}
	membership, err := d.cfg.Certificates.Membership(root, pub, identity)
	if err != nil {
		return nil, err
	}
	reply.Membership = *membership
	if req.Server {
		reply.CA, err = d.cfg.Authority.Export(root.ID)
	}
	return reply, err
}

// mayAdoptFrom reports whether a caller at ip may get the first certificate of the member m. A client agent may announce in a tag
// that it calls from another address than it advertises. For a server, only the advertised address counts, because a server
// gets the CA's key. In a plaintext cluster, an attacker can change a member's tags, but not the address of a live member.
func mayAdoptFrom(m *serf.Member, ip netip.Addr) bool {
	if members.HasAddr(m, ip) {
		return true
	}
	return m.Tags["role"] == members.RoleClient && members.CallsFrom(m, ip)
}

// giveWANKeys gives the gossip keys to a server of another datacenter. All datacenters in the WAN pool need the same keys. It verifies the
// caller with the CAs that the plan has for the caller's datacenter. That is enough while "lictor secure" runs. Later, the caller has missed
// a change of the key, and must be a server in the trust statement of its datacenter. It then gets only a key whose change is over.
func (d *Driver) giveWANKeys(_ context.Context, peer rpcserver.Peer, _ *wire.Empty) (*wire.WANKeysReply, error) {
	_, plan := d.cfg.State().SecurePlan(nil)
	if !plan.HasStep() {
		return nil, errNotAdopting
	}
	for _, dc := range plan.Datacenters {
		sharesGossipKeys := slices.Contains(d.cfg.Plan.GossipDatacenters(), dc.Name) || d.cfg.State().RemoteTrust(dc.Name).SharesGossip
		if sharesGossipKeys && d.cfg.TLS.IsServerOf(peer.Presented, dc.Name, []byte(dc.CAs)) {
			if !plan.Changes() && !statements.IsRemoteServer(d.cfg.State(), dc.Name, tlsutil.KeyIDOf(peer.Presented[0])) {
				break
			}
			reply := &wire.WANKeysReply{}
			reply.Keys, reply.Since = d.cfg.LAN.Keys()
			if len(reply.Keys) == 0 || plan.Keys.Phase > wire.KeysInstall {
				return nil, errNotIssuer // this error tells the caller to ask again
			}
			if !plan.Changes() {
				reply.Keys = reply.Keys[:1]
			}
			d.log.Info("sent the gossip keys to another datacenter", "datacenter", dc.Name, "from", peer.IP())
			return reply, nil
		}
	}
	err := fmt.Errorf("%w: the caller has no server certificate from a known datacenter", wire.ErrPermissionDenied)
	d.refusals.Log("get the gossip keys", peer.IP().String(), err)
	return nil, err
}
