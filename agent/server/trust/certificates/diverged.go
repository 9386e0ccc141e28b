package certificates

import (
	"context"

	"lictor/agent/server/state"
	"lictor/agent/trust/roster"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file records which members do not follow this cluster's trust statements, so that lictor health and lictor evict can say who
// needs a join token. The record of a member ends when it is at one of those statements, joins again, or is revoked.

// isInChain reports whether this cluster has published a statement.
func isInChain(s *state.Store, ref wire.StatementRef) bool {
	_, newest := s.NewestStatement(nil)
	return roster.IsInChain(ref, newest, func(number uint64) *wire.SignedStatement { return s.Statement(nil, number) })
}

// hasComeBack reports whether a member with a record follows this cluster's statements now.
func hasComeBack(s *state.Store, m *wire.MemberState) bool {
	return s.DivergedMember(m.Node) != nil && isInChain(s, m.Statements.Current)
}

// recordDiverged runs on the leader, for a member that has said that it has diverged. The server that it has met may merely lag, and the
// leader may be able to come forward to the member.
func (iss *Issuer) recordDiverged(ctx context.Context, req *wire.WriteRowRequest) error {
	node := req.Row.Node // not the name in the request, which the member has not proved
	if req.Signed != nil {
		shown, err := roster.Parse(req.Signed.Text)
		if err != nil {
			return err
		}
		req.Statement = shown.Ref()
	}
	if isInChain(iss.cfg.State(), req.Statement) {
		return nil
	}
	if canFollow, err := iss.cfg.LeaveBehind(ctx, req.Statement, req.Signed); canFollow || err != nil {
		return err
	}
	if known := iss.cfg.State().DivergedMember(node); known != nil && known.HasAsked {
		return nil
	}
	iss.log.Warn("a member cannot follow the trust statements of this cluster, and needs a join token", "node", node)
	return iss.calls.WriteNotes(ctx, state.DivergedChange(state.DivergedMember{Node: node, HasAsked: true}))
}

// leaveFormerStatement runs on the leader before a join token resets the trust of an agent. If the servers have lost the agent's former
// statement, the agent must not start at the one before the loss, from which a thief could lead it back to the lost ones.
func (iss *Issuer) leaveFormerStatement(ctx context.Context, former wire.StatementRef) error {
	if former.Number == 0 || isInChain(iss.cfg.State(), former) || !iss.cfg.MayWriteNotes() {
		return nil
	}
	_, err := iss.cfg.LeaveBehind(ctx, former, nil)
	return err
}

// ForgetDiverged ends the record of a node, if there is one. Only the leader may call it.
func (iss *Issuer) ForgetDiverged(ctx context.Context, node string) error {
	if iss.cfg.State().DivergedMember(node) == nil {
		return nil
	}
	return iss.calls.WriteNotes(ctx, state.DivergedDeletion(node))
}

// DivergedMembers returns a problem for the members that have said that they cannot follow this cluster's trust statements. Their calls may
// still work, but they miss all revocations and new keys, and their certificates will expire.
func (iss *Issuer) DivergedMembers() wire.Problems {
	var nodes []string
	for m := range iss.cfg.State().DivergedMembers() {
		if m.HasAsked {
			nodes = append(nodes, m.Node)
		}
	}
	if len(nodes) == 0 {
		return nil
	}
	return wire.Problems{{
		Kind: wire.ProblemStranded, Others: nodes,
		Text: "These members cannot follow the servers, because they have seen other CAs, keys or revocations: " + plural.ShortList(nodes) + ".",
		Advice: "Restart each with a new join token: lictor join-token create. If one was stolen, or you evicted it earlier, evict it. " +
			"If one is gone for good, run lictor authority revoke NODE, which also revokes the join token that it used.",
	}}
}
