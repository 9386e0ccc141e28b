package certificates

import (
	"context"

	"lictor/agent/identity/roster"
	"lictor/agent/server/state"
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
	return s.StrandedMember(m.Node) != nil && isInChain(s, m.Statements.Current)
}

// recordStranded runs on the leader, for a member that has said that it is stranded. The server that it has met may merely lag.
func (iss *Issuer) recordStranded(ctx context.Context, req *wire.WriteRowRequest) error {
	s, node := iss.cfg.State(), req.Row.Node // not the name in the request, which the member has not proved
	if known := s.StrandedMember(node); isInChain(s, req.Statement) || (known != nil && known.HasAsked) {
		return nil
	}
	iss.log.Warn("a member cannot follow the trust statements of this cluster, and needs a join token", "node", node)
	return iss.calls.WriteNotes(ctx, state.StrandedChange(state.Stranded{Node: node, HasAsked: true}))
}

// ForgetStranded ends the record of a node, if there is one. Only the leader may call it.
func (iss *Issuer) ForgetStranded(ctx context.Context, node string) error {
	if iss.cfg.State().StrandedMember(node) == nil {
		return nil
	}
	return iss.calls.WriteNotes(ctx, state.StrandedDeletion(node))
}
