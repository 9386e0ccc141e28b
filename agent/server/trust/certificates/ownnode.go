package certificates

import (
	"context"
	"fmt"
	"slices"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/agent/trust/roster"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file lets a member keep its own node in the catalog without an ACL token. roster.OwnsNode has the rule.

// OwnsNode reports whether the key with this ID is that of a member that owns a node. If the member has the node's name and does not own it,
// advice says why, and what to do.
func (iss *Issuer) OwnsNode(s *state.Store, ws state.WatchSet, key, node string) (owns bool, advice string) {
	_, revocations := s.Revocations(ws)
	row := s.RosterRow(key)
	if row == nil {
		row = iss.comingRow(key)
	}
	if !roster.IsMember(row, revocations) || !wire.SameName(row.Node, node) {
		return false, ""
	}
	if n := s.NodeByID(ws, node); n != nil && !wire.SameName(n.Node, node) { // reads take an ID in place of a name
		return false, ""
	}
	found, oldest := s.FoundNode(node), uint64(0)
	if found != nil {
		oldest = s.OldestOfNode(ws, node)
	}
	switch {
	case roster.OwnsNode(row, found, oldest):
		return true, ""
	case roster.OwnsNode(row, nil, 0) && len(s.ChecksWithID(node, wire.SerfHealth)) == 0: // gossip does not delete such a node
		return false, string(wire.ErrOlderNode) + ". Choose another name, or delete that node with PUT /v1/catalog/deregister"
	case roster.OwnsNode(row, nil, 0):
		return false, string(wire.ErrOlderNode) +
			". If this lasts, choose another name, or discard the old entries: run lictor leave on this agent, and start it again"
	}
	return false, fmt.Sprintf("Another member may have had the name %s when this agent took it. Give this agent a token for "+
		"its node: lictor acl set-agent-token agent @FILE", row.Node)
}

// comingRow returns the row that this server is about to get, if key is its own, or else nil. The first server of a cluster writes its node
// and its row at the same time.
func (iss *Issuer) comingRow(key string) *wire.RosterRow {
	chain := iss.cfg.TLS.Chain()
	if chain == nil || tlsutil.KeyIDOf(chain[0]) != key {
		return nil
	}
	row, _ := iss.identify(rpcserver.Peer{Local: true, Presented: chain}) // nil if the server is revoked
	return row
}

// recordFoundNode records whether the catalog has a node with the name that a client agent is about to get. Without access control there
// is nothing to protect: the agent overwrites that node.
func (iss *Issuer) recordFoundNode(ctx context.Context, node string) error {
	s := iss.cfg.State()
	if _, n := s.Node(nil, node); n == nil && s.FoundNode(node) == nil {
		return nil
	}
	iss.namingMember.Lock()
	defer iss.namingMember.Unlock()
	found, oldest := s.FoundNode(node), s.OldestOfNode(nil, node)
	switch {
	case !iss.cfg.MayWriteNotes(), found.Remains(oldest):
		return nil
	case oldest != 0 && iss.cfg.Access.Enabled():
		next := &wire.FoundNode{Node: node, Index: max(oldest, iss.cfg.AppliedIndex())}
		for _, row := range iss.membersNamed(node) {
			next.Owners = append(next.Owners, row.Key)
		}
		return iss.calls.WriteNotes(ctx, state.FoundNodeChange(next))
	case found != nil:
		return iss.calls.WriteNotes(ctx, state.FoundNodeDeletion(node))
	}
	return nil
}

// deleteFormerNode deletes the node of the machine that had a name, after another key has spent a join token on that name. Gossip would
// mark the node as healthy when the newcomer appears, and no agent would check or remove its services. The newcomer has not started yet,
// so it loses nothing. The token gains no power by this: its holder could also tell gossip that the old member has left.
//
// A node that was never a member's stays. So does that of a server, because the leader needs it to remove the server from Raft.
func (iss *Issuer) deleteFormerNode(ctx context.Context, node, key string) error {
	s := iss.cfg.State()
	wasClient := len(s.ChecksWithID(node, wire.SerfHealth)) > 0 && len(s.ServicesWithID(node, wire.ConsulService)) == 0
	isNewKey := s.RosterRow(key) == nil // an evicted machine may repeat its join
	if !wasClient || !isNewKey || iss.liveMember(node) != nil {
		return nil
	}
	iss.log.Info("deregistering a node", "node", node, "reason", "another machine joins under its name")
	_, err := iss.calls.Write(ctx, fsm.Deregister, &wire.DeregisterRequest{Datacenter: iss.cfg.Datacenter, Node: node})
	return err
}

// prepareRename completes a claim that gives the member in row another name, unless roster.Update will refuse it.
func (iss *Issuer) prepareRename(ctx context.Context, row *wire.RosterRow, claim *roster.Claim) error {
	if wire.SameName(row.Node, claim.Node) || claim.OldNameAnswers || row.Server {
		return nil
	}
	claim.NameIsFree = len(iss.membersNamed(claim.Node)) == 0
	return iss.recordFoundNode(ctx, claim.Node)
}

// membersNamed returns the rows of the members that have a name.
func (iss *Issuer) membersNamed(node string) []*wire.RosterRow {
	return slices.DeleteFunc(iss.MemberRows(), func(row *wire.RosterRow) bool { return !wire.SameName(row.Node, node) })
}

// forgetFoundNodes deletes the records of nodes of which nothing remains.
func (iss *Issuer) forgetFoundNodes(ctx context.Context) error {
	for found := range iss.cfg.State().FoundNodes() {
		if err := iss.forgetFoundNode(ctx, found.Node); err != nil {
			return err
		}
	}
	return nil
}

func (iss *Issuer) forgetFoundNode(ctx context.Context, node string) error {
	iss.namingMember.Lock()
	defer iss.namingMember.Unlock()
	if s := iss.cfg.State(); s.FoundNode(node).Remains(s.OldestOfNode(nil, node)) {
		return nil
	}
	return iss.calls.WriteNotes(ctx, state.FoundNodeDeletion(node))
}
