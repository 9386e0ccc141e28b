package evict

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
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/statements"
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file revokes certificates. A revocation has the identity keys of a machine, and its name with a time, but no serial numbers: see
// authority.Revoked.

func (e *Evictor) revokeMethod() call.Method {
	return call.WithCertificate(call.Routed(e.calls, wire.MethodAuthorityRevoke, call.To(acl.Operator, acl.Write), checkRevoke, e.revoke))
}

func checkRevoke(req *wire.RevokeRequest) error { return certificates.CheckMemberName(req.Node) }

// revoke revokes all certificates that a node has now.
func (e *Evictor) revoke(ctx context.Context, req *wire.RevokeRequest, reply *wire.RevokeReply) error {
	machine, err := e.describeMachine(ctx, req.Node)
	if err != nil {
		return err
	}
	reply.Known, reply.ByHand = machine.Result.Known, e.cfg.Certificates.AcceptsHandMade()
	if err := e.rememberServices(ctx, &machine); err != nil {
		return err
	}
	return e.revokeMachine(ctx, &machine)
}

// describeMachine returns what the cluster knows about the machine with a name, as an eviction that has not begun.
func (e *Evictor) describeMachine(ctx context.Context, node string) (wire.Eviction, error) {
	s, cas := e.cfg.State(), e.cfg.Certificates.CAs()
	isInvitation := func(row *wire.RosterRow) bool { return row.InvitedKey != "" } // it says nothing about the keys that a machine has had
	rows := slices.DeleteFunc(slices.Collect(s.RosterRows()), isInvitation)
	m := roster.Find(rows, node)
	inRaft, err := e.raftServersOf(ctx, node, m.Keys)
	if err != nil {
		return wire.Eviction{}, err
	}
	goal := wire.Eviction{Node: node, Names: m.Names, Keys: m.Keys, Since: m.Since}
	goal.HadCAKey = m.HadKeyOf(cas) || len(inRaft) > 0
	if earlier := s.FinishedEviction(node); earlier != nil {
		goal.HadCAKey = goal.HadCAKey || roster.Overlap(earlier.StolenCAs, cas)
	}
	if len(m.Keys) == 0 && !e.wasEvictedSinceJoin(node) {
		goal.HadCAKey = goal.HadCAKey || e.showsTracesOfServer(node)
	}
	if !goal.HadCAKey { // a server knows all tokens
		goal.Services = e.servicesOf(m.Names)
	}
	for _, row := range rows {
		goal.RosterIndex = max(goal.RosterIndex, row.CreateIndex)
	}
	goal.TokensIndex, _ = s.JoinTokens(nil)
	goal.Result = wire.EvictReply{Known: goal.HadCAKey || len(m.Keys) > 0 || e.knowsNode(node), Server: goal.HadCAKey, OtherNames: m.Names[1:]}
	return goal, nil
}

// wasEvictedSinceJoin reports whether an eviction of a node has finished, and no agent with its name has used a join token since.
func (e *Evictor) wasEvictedSinceJoin(node string) bool {
	s := e.cfg.State()
	revocation := s.Revocation(node)
	return s.FinishedEviction(node) != nil && revocation != nil && !s.HasRejoined(revocation)
}

// revokeMachine revokes the certificates of a machine. A server leaves the Raft configuration first, because it could not vote afterwards.
// If the other voters could not commit without it, nothing is changed.
func (e *Evictor) revokeMachine(ctx context.Context, machine *wire.Eviction) error {
	keepUntil, err := e.cfg.Certificates.LastUsableTime()
	if err != nil {
		return err
	}
	if err := e.removeServer(ctx, machine); err != nil {
		return err
	}
	revokedAt := time.Now().UTC()
	if machine.Since.After(revokedAt) { // the clock of an earlier leader was ahead
		revokedAt = machine.Since
	}
	for _, name := range machine.Names {
		r := &wire.Revocation{Node: name, Time: revokedAt, Until: keepUntil, Keys: machine.Keys, Server: machine.HadCAKey, Known: machine.Result.Known}
		if _, err := e.calls.WriteAs(ctx, fsm.Revocation, r, "revoke certificates"); err != nil {
			return err
		}
		if err := e.cfg.Certificates.ForgetDiverged(ctx, name); err != nil {
			return err
		}
	}
	// The leader adds servers that it sees in gossip, so the server may be back in Raft. After the revocation, the leader no
	// longer adds it (see addServer in package leader).
	if err := e.removeServer(ctx, machine); err != nil {
		return err
	}
	e.log.Info("revoked the certificates of a node", "node", machine.Node)
	// Each secret that is made from now on goes with a statement that covers the revocation.
	_, err = e.cfg.Statements.Current(ctx)
	return err
}

// knowsNode reports whether the cluster has a node with this name, or had one when it revoked its certificates.
func (e *Evictor) knowsNode(node string) bool {
	if r := e.cfg.State().Revocation(node); r != nil && r.Known {
		return true
	}
	return e.listsNode(node) || e.cfg.State().RosterRow(wire.InvitationKey(node)) != nil
}

// hasHost reports whether a member's IP address is the host in addr, which has the form host:port.
func hasHost(m *serf.Member, addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && m.Addr.Equal(net.ParseIP(host))
}

// raftServersOf returns the servers in the Raft configuration that are the machine with a name and these identity keys.
func (e *Evictor) raftServersOf(ctx context.Context, node string, keys []string) ([]*wire.RaftServer, error) {
	servers, err := e.cfg.RaftServers(ctx)
	statement, m := statements.Newest(e.cfg.State()), members.Named(e.cfg.MembersNamed(node), node)
	names := []string{node}
	for _, key := range keys {
		if row := e.cfg.State().RosterRow(key); row != nil && row.Server {
			names = append(names, row.Node)
		}
	}
	return slices.DeleteFunc(slices.Clone(servers), func(s *wire.RaftServer) bool {
		if key := statement.KeyOf(s.ID); key != nil && len(keys) > 0 {
			return !slices.Contains(keys, tlsutil.KeyID(key))
		}
		return !roster.HasName(names, s.Node) && !isDisguisedServer(m, s) // no statement has this server
	}), err
}

var errRevokesLeader = errors.New("this server is the leader, and would revoke its own certificate: " +
	"transfer leadership first (lictor operator raft transfer-leader)")

// removeServer removes a machine from the Raft configuration, so that it does not count for the quorum.
func (e *Evictor) removeServer(ctx context.Context, machine *wire.Eviction) error {
	servers, err := e.raftServersOf(ctx, machine.Node, machine.Keys)
	if err != nil {
		return err
	}
	for _, s := range servers {
		if s.Leader {
			return errRevokesLeader
		}
		err := e.cfg.Raft.RaftRemovePeerByID(ctx, &wire.RaftRemovePeerRequest{ID: s.ID}, &wire.Empty{})
		// The leader's own loop also removes revoked and dead servers, and may have been faster.
		if err != nil && !e.isOutOfRaft(ctx, s.ID) {
			return err
		}
		call.NoteWrite(ctx) // from here on, no error may tell the caller that nothing was done
	}
	return nil
}

// isOutOfRaft reports whether the Raft configuration is known to have no server with this ID.
func (e *Evictor) isOutOfRaft(ctx context.Context, id string) bool {
	servers, err := e.cfg.RaftServers(ctx)
	return err == nil && !slices.ContainsFunc(servers, func(s *wire.RaftServer) bool { return s.ID == id })
}
