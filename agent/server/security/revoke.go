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

// This file revokes certificates. A revocation names a node and a time, and no serial numbers. It applies to all certificates of that
// node, except those that the node gets by joining again later: see authority.Revoked.

func (e *Enforcer) revokeMethod() call.Method {
	return call.WithCertificate(call.Routed(e.calls, wire.MethodAuthorityRevoke, call.To(acl.Operator, acl.Write), checkRevoke, e.revoke))
}

func checkRevoke(req *wire.RevokeRequest) error { return certificates.CheckMemberName(req.Node) }

// revoke revokes all certificates that a node has now. If the node is a server, revoke removes it from the Raft configuration first.
func (e *Enforcer) revoke(ctx context.Context, req *wire.RevokeRequest, reply *wire.RevokeReply) error {
	keepUntil, err := e.Certificates.LastUsableTime()
	if err != nil {
		return err
	}
	isServer := e.wasServer(ctx, req.Node) // before the node is removed
	reply.Known = isServer || e.knowsNode(req.Node)
	if err := e.removeServer(ctx, req.Node); err != nil {
		return err
	}
	r := &wire.Revocation{Node: req.Node, Time: time.Now().UTC(), Until: keepUntil, Server: isServer, Known: reply.Known}
	if _, err := e.calls.WriteAs(ctx, fsm.Revocation, r, "revoke certificates"); err != nil {
		return err
	}
	// The leader adds servers that it sees in gossip, so the server may be back in Raft. After the revocation, the leader no
	// longer adds it (see addServer in package leader).
	if err := e.removeServer(ctx, req.Node); err != nil {
		return err
	}
	e.log.Info("revoked the certificates of a node", "node", req.Node)
	return nil
}

// knowsNode reports whether the cluster has a node with this name, or had one when it revoked its certificates.
func (e *Enforcer) knowsNode(node string) bool {
	s := e.cfg.State()
	if r := s.Revocation(node); r != nil && r.Known {
		return true
	}
	_, inCatalog := s.Node(nil, node)
	return inCatalog != nil || len(e.cfg.MembersNamed(node)) > 0
}

// wasServer reports whether a node is or was a server, as far as this datacenter knows. Gossip alone is not enough: a stolen
// server can leave gossip, or claim to be a client.
func (e *Enforcer) wasServer(ctx context.Context, node string) bool {
	s := e.cfg.State()
	if r := s.Revocation(node); r != nil && r.Server {
		return true
	}
	isNode := func(name string) bool { return wire.SameName(name, node) }
	if _, plan := s.SecurePlan(nil); plan != nil && slices.ContainsFunc(plan.Servers, isNode) {
		return true
	}
	_, tokens := s.JoinTokens(nil)
	joinedAsServer := slices.ContainsFunc(tokens, func(t *wire.JoinToken) bool {
		return t.Server && slices.ContainsFunc(t.UsedBy, func(u wire.JoinTokenUse) bool { return isNode(u.Node) })
	})
	if joinedAsServer {
		return true
	}
	if slices.ContainsFunc(s.Lost().Servers, func(l wire.LostServer) bool { return isNode(l.Node) }) {
		return true
	}
	m := members.Named(e.cfg.MembersNamed(node), node)
	if m == nil {
		return false
	}
	if m.Tags["role"] == members.RoleServer {
		return true
	}
	// The member claims to be a client. It is a server nevertheless if it is in the Raft configuration.
	servers, err := e.raftServers(ctx)
	isSameNode := func(s *wire.RaftServer) bool { return s.ID == m.Tags["id"] || isDisguisedServer(m, s) }
	return err == nil && slices.ContainsFunc(servers, isSameNode)
}

// isDisguisedServer reports whether the member m, which may be nil, is the Raft server s, although no member announces itself as
// that server. This happens if m claims to be a client, or announces another ID.
func isDisguisedServer(m *serf.Member, s *wire.RaftServer) bool {
	if m == nil || s.Node != wire.UnknownServer {
		return false
	}
	return s.ID == m.Tags["id"] || hasHost(m, s.Address)
}

// hasHost reports whether a member's IP address is the host in addr, which has the form host:port.
func hasHost(m *serf.Member, addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && m.Addr.Equal(net.ParseIP(host))
}

// removeServer removes the server with this name, if any, from the Raft configuration, so that it does not count for the quorum.
func (e *Enforcer) removeServer(ctx context.Context, node string) error {
	servers, err := e.raftServers(ctx)
	if err != nil {
		return err
	}
	m := members.Named(e.cfg.MembersNamed(node), node)
	for _, s := range servers {
		switch {
		case !wire.SameName(s.Node, node) && !isDisguisedServer(m, s):
			continue
		case s.Leader:
			return errors.New("this server is the leader, and would shut itself out: " +
				"transfer the leadership first (lictor operator raft transfer-leader)")
		default:
			err := e.cfg.Raft.RaftRemovePeerByID(ctx, &wire.RaftRemovePeerRequest{ID: s.ID}, &wire.Empty{})
			// The leader's own loop also removes revoked and dead servers, and may have been faster.
			if err != nil && !e.isOutOfRaft(ctx, s.ID) {
				return err
			}
			call.NoteWrite(ctx) // from here on, no error may tell the caller that nothing was done
		}
	}
	return nil
}

// isOutOfRaft reports whether the Raft configuration is known to have no server with this ID.
func (e *Enforcer) isOutOfRaft(ctx context.Context, id string) bool {
	servers, err := e.raftServers(ctx)
	return err == nil && !slices.ContainsFunc(servers, func(s *wire.RaftServer) bool { return s.ID == id })
}
