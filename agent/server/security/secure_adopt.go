package security

import (
	"context"
	"crypto/sha256"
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
func (e *Enforcer) adopt(_ context.Context, c *rpc.Call) error {
	var req wire.AdoptRequest
	if err := c.Decode(&req); err != nil {
		return err
	}
	reply, err := e.adopted(c.Peer, &req)
	if err != nil {
		e.refusals.Log("get its first certificate", c.Peer.IP().String(), err, "node", call.Printable(req.Node))
		return err
	}
	e.log.Info("gave an agent its first certificate", "node", req.Node, "server", req.Server, "from", c.Peer.IP())
	return c.Reply(reply)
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
	case !e.securing.bind(m.Name, key):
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
func (e *Enforcer) giveWANKeys(_ context.Context, c *rpc.Call) error {
	var req wire.Empty
	if err := c.Decode(&req); err != nil {
		return err
	}
	_, plan := e.cfg.State().SecurePlan(nil)
	if !plan.Changes() {
		return errNotAdopting
	}
	for _, dc := range plan.Datacenters {
		if slices.Contains(e.Plan.GossipDatacenters(), dc.Name) && e.cfg.TLS.IsServerOf(c.Peer.Presented, dc.Name, []byte(dc.CAs)) {
			reply := &wire.WANKeysReply{}
			if reply.Keys, reply.Since = e.cfg.LAN.Keys(); len(reply.Keys) == 0 {
				return errNotHere
			}
			e.log.Info("gave the gossip keys to another datacenter", "datacenter", dc.Name, "from", c.Peer.IP())
			return c.Reply(reply)
		}
	}
	err := fmt.Errorf("%w: the caller has no certificate of a server of a known datacenter", wire.ErrPermissionDenied)
	e.refusals.Log("get the gossip keys", c.Peer.IP().String(), err)
	return err
}

// bind reports whether node may have a certificate for the key. It gets certificates for one key
// only: a second one is asked for by somebody else at the same address.
func (s *securing) bind(node string, key [sha256.Size]byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	node = wire.Fold(node)
	if known, ok := s.keys[node]; ok {
		return known == key
	}
	s.keys[node] = key
	return true
}

// forgetKeys lets all agents get certificates for new keys. They have lost their old ones if the cluster
// went back to plaintext.
func (s *securing) forgetKeys() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.keys)
}
