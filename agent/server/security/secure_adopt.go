package security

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
	"lictor/agent/server/security/certificates"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file gives the agents of a plaintext cluster their first certificates and gossip keys, while
// "lictor secure" runs.

var (
	errNotAdopting = errors.New("the cluster gives certificates without a join token only while lictor secure runs: run it again, or use a join token (lictor join-token create)")
	errNotHere     = errors.New("another server gives certificates now: ask again")
	errNotMember   = errors.New("no live member with this name is at the address that asks")
	errNotSeen     = errors.New("this server was not in the cluster when lictor secure began: run lictor secure again, and check the list of servers")
	errHasOne      = errors.New("gossip still says that this server has a certificate: ask again")
	errNotVerified = errors.New("only an agent whose certificate the servers verify can ask for one with a role in this way")
	errHasRole     = errors.New("the agent has a certificate with a role already")
	errOtherKey    = errors.New("somebody at the same address has got the certificate for this name already. If that was not this agent, the machine has another user who must not have it: run lictor evict with the name")
)

// adopt gives an agent of a cluster without encryption what it needs to encrypt. Such an agent has
// no token and no certificate. It is recognized by its address in gossip, as in all its calls until
// now. So this is possible only for as long as the cluster changes its encryption.
//
// An agent whose certificate names no role calls over TLS like any other method. The certificate proves that it may
// take part, and the address who it is.
func (e *Enforcer) adopt(_ context.Context, peer rpc.Peer, req *wire.AdoptRequest) (*wire.AdoptReply, error) {
	reply, err := e.adopted(peer, req)
	if err != nil {
		e.refusals.Log("get its first certificate", peer.IP().String(), err, "node", call.Printable(req.Node))
		return nil, err
	}
	e.log.Info("gave an agent its first certificate", "node", req.Node, "server", req.Server, "from", peer.IP())
	return reply, nil
}

// GivesCertificates reports whether this server gives the agents their first certificates now.
func (e *Enforcer) GivesCertificates(plan *wire.SecurePlan) bool {
	if plan.Step == wire.SecureServers {
		return plan.Issuer == e.cfg.NodeID
	}
	return e.cfg.Consensus.IsLeader()
}

func (e *Enforcer) adopted(peer rpc.Peer, req *wire.AdoptRequest) (*wire.AdoptReply, error) {
	_, plan := e.cfg.State().SecurePlan(nil)
	m := members.Named(members.Live(e.cfg.Members()), req.Node)
	switch {
	case !peer.Joining && peer.Identity.Serial == "": // it shows nothing, and the answer would be in plaintext
		return nil, errNotVerified
	case !peer.Joining && peer.Identity.Role != tlsutil.RoleNone:
		return nil, errHasRole
	case peer.Joining && e.refusesPlaintext(): // an agent without a certificate could not have been here
		return nil, errNotAdopting
	case !plan.Changes() || plan.Lowering || plan.Step < wire.SecureServers:
		return nil, errNotAdopting
	case !e.GivesCertificates(plan):
		return nil, errNotHere
	case m == nil || !adoptsFrom(m, peer.IP()) || (m.Tags["role"] == members.RoleServer) != req.Server:
		return nil, errNotMember
	case req.Server && !slices.Contains(plan.Servers, m.Name):
		return nil, errNotSeen
	case !req.Server && plan.Step < wire.SecureReady:
		return nil, errNotHere
	}
	if peer.Joining {
		if err := tlsutil.CheckKeyProof(peer.Presented, req.Request); err != nil {
			return nil, err
		}
	}
	pub, key, err := certificates.KeyAndHash(req.Request)
	if err != nil {
		return nil, err
	}
	root, err := e.Certificates.MemberSigner()
	switch {
	case err != nil:
		return nil, err
	case !e.cfg.Authority.Has(root.ID):
		return nil, wire.ErrNoCAKey
	case req.Server && members.ParseTags(m.Tags).Encryption.Issued: // an earlier leader knew for which key
		return nil, errHasOne
	case !e.term.bind(m.Name, key):
		return nil, errOtherKey
	}
	reply := &wire.AdoptReply{}
	who := e.Certificates.NewMember(m.Name, req.Server)
	if !m.Addr.IsLoopback() {
		who.IPs = []net.IP{m.Addr}
	}
	membership, err := e.Certificates.Membership(root, pub, who)
	if err != nil {
		return nil, err
	}
	reply.Membership = *membership
	if req.Server {
		reply.CA, err = e.cfg.Authority.Export(root.ID)
	}
	return reply, err
}

// adoptsFrom reports whether the agent at ip can be the member m, and get its first certificate. A client
// agent may announce another address than the one that it advertises. For a server that is not enough: it
// gets the CA, and in a cluster without encryption, others can change what a member announces. They cannot
// change the address of one that is alive.
func adoptsFrom(m *serf.Member, ip netip.Addr) bool {
	return members.HasAddr(m, ip) || m.Tags["role"] == members.RoleClient && members.CallsFrom(m, ip)
}

// giveWANKeys gives the gossip keys to a server of another datacenter. All datacenters in the WAN pool need the
// same keys.
func (e *Enforcer) giveWANKeys(_ context.Context, peer rpc.Peer, _ *wire.Empty) (*wire.WANKeysReply, error) {
	_, plan := e.cfg.State().SecurePlan(nil)
	if !plan.Changes() {
		return nil, errNotAdopting
	}
	for _, dc := range plan.Datacenters {
		if slices.Contains(e.Plan.GossipDatacenters(), dc.Name) && e.cfg.TLS.IsServerOf(peer.Presented, dc.Name, []byte(dc.CAs)) {
			reply := &wire.WANKeysReply{}
			if reply.Keys, reply.Since = e.cfg.LAN.Keys(); len(reply.Keys) == 0 {
				return nil, errNotHere
			}
			e.log.Info("gave the gossip keys to another datacenter", "datacenter", dc.Name, "from", peer.IP())
			return reply, nil
		}
	}
	err := fmt.Errorf("%w: the caller has no certificate of a server of a known datacenter", wire.ErrPermissionDenied)
	e.refusals.Log("get the gossip keys", peer.IP().String(), err)
	return nil, err
}
