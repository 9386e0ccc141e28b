package security

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/security/certificates"
	"lictor/rpc/wire"
)

func (e *Enforcer) revokeMethod() call.Method {
	return call.WithCertificate(call.Routed(e.calls, wire.MethodAuthorityRevoke, call.To(acl.Operator, acl.Write), checkRevoke, e.revoke))
}

func checkRevoke(req *wire.RevokeRequest) error { return certificates.CheckMemberName(req.Node) }

// revoke revokes all certificates that a node has now.
func (e *Enforcer) revoke(ctx context.Context, req *wire.RevokeRequest, reply *wire.RevokeReply) error {
	until, err := e.Certificates.CertificatesEnd()
	if err != nil {
		return err
	}
	server := e.wasServer(ctx, req.Node) // before the node is removed
	if err := e.removeServer(ctx, req.Node); err != nil {
		return err
	}
	r := &wire.Revocation{Node: req.Node, Time: time.Now().UTC(), Until: until, Server: server}
	if _, err := e.calls.WriteAs(ctx, fsm.Revocation, r, "revoke certificates"); err != nil {
		return err
	}
	// The leader adds servers that it sees in gossip, so this one may be back. From now on, it
	// does not (see addServer in package leader).
	if err := e.removeServer(ctx, req.Node); err != nil {
		return err
	}
	_, node := e.cfg.State().Node(nil, req.Node)
	reply.Known = node != nil
	e.log.Info("revoked the certificates of a node", "node", req.Node)
	return nil
}

// wasServer reports whether a node is or was a server, as far as this datacenter knows. Gossip alone does not
// count: a machine can leave it, and can say there that it is a client.
func (e *Enforcer) wasServer(ctx context.Context, node string) bool {
	s := e.cfg.State()
	if r := s.Revocation(node); r != nil && r.Server {
		return true
	}
	is := func(name string) bool { return wire.SameName(name, node) }
	if _, plan := s.SecurePlan(nil); plan != nil && slices.ContainsFunc(plan.Servers, is) {
		return true
	}
	_, tokens := s.JoinTokens(nil)
	if slices.ContainsFunc(tokens, func(t *wire.JoinToken) bool {
		return t.Server && slices.ContainsFunc(t.UsedBy, func(u wire.JoinTokenUse) bool { return is(u.Node) })
	}) {
		return true
	}
	m := members.Named(e.cfg.Members(), node)
	if m == nil || m.Tags["role"] == members.RoleServer {
		return m != nil
	}
	servers, err := e.raftServers(ctx)
	return err == nil && slices.ContainsFunc(servers, func(s *wire.RaftServer) bool { return s.ID == m.Tags["id"] || hides(m, s) })
}

// hides reports whether a member, which may be nil, is a server of the Raft cluster that nobody has in gossip. It
// then says there that it is a client, or has another ID.
func hides(m *serf.Member, s *wire.RaftServer) bool {
	return m != nil && s.Node == wire.UnknownServer && (s.ID == m.Tags["id"] || isAt(m, s.Address))
}

// isAt reports whether a member has the host of an address with a port.
func isAt(m *serf.Member, addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && m.Addr.Equal(net.ParseIP(host))
}

// removeServer removes a server from the Raft cluster, if there is one with this name.
// Otherwise it would still count when the servers need a majority.
func (e *Enforcer) removeServer(ctx context.Context, node string) error {
	servers, err := e.raftServers(ctx)
	if err != nil {
		return err
	}
	m := members.Named(e.cfg.Members(), node)
	for _, s := range servers {
		switch {
		case !wire.SameName(s.Node, node) && !hides(m, s):
		case s.Leader:
			return errors.New("this server is the leader, and would shut itself out: transfer the leadership first (lictor operator raft transfer-leader)")
		default:
			if err := e.cfg.Raft.RaftRemovePeerByID(ctx, &wire.RaftRemovePeerRequest{ID: s.ID}, &wire.Empty{}); err != nil {
				return err
			}
		}
	}
	return nil
}
