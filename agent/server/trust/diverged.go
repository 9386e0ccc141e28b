package trust

import "lictor/rpc/wire"

// divergedMembers returns a problem for the members that have said that they cannot follow this cluster's trust statements. Their calls may
// still work, but they miss all revocations and new keys, and their certificates will expire.
func (e *Enforcer) divergedMembers() wire.Problems {
	var nodes []string
	for m := range e.cfg.State().DivergedMembers() {
		if m.HasAsked {
			nodes = append(nodes, m.Node)
		}
	}
	if len(nodes) == 0 {
		return nil
	}
	return wire.Problems{{
		Kind: wire.ProblemStranded, Others: nodes,
		Text: "These members cannot follow the servers, because they have seen other CAs, keys or revocations: " + listOf(nodes) + ".",
		Advice: "Restart each with a new join token: lictor join-token create. If one was stolen, or you evicted it earlier, evict it. " +
			"If one is gone for good, run lictor authority revoke NODE, which also revokes the join token that it used.",
	}}
}

// isDiverged reports whether a member follows other trust statements than those of this cluster.
func (e *Enforcer) isDiverged(node string) bool { return e.cfg.State().DivergedMember(node) != nil }

// cannotFollow reports whether a member has said that it cannot follow this cluster's trust statements.
func (e *Enforcer) cannotFollow(node string) bool {
	m := e.cfg.State().DivergedMember(node)
	return m != nil && m.HasAsked
}

// divergedByNewCA returns the members that need a join token after a stolen CA was replaced: only that CA could have led them here.
func (e *Enforcer) divergedByNewCA() (lines []string) {
	for m := range e.cfg.State().DivergedMembers() {
		lines = append(lines, m.Node+" (it has not been back since a restore or a recovery. If you do not expect it, evict it too)")
	}
	return lines
}
