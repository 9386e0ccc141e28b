package evict

// This file is about the members that do not follow this cluster's trust statements, and so miss an eviction.

// isDiverged reports whether a member follows other trust statements than those of this cluster.
func (e *Evictor) isDiverged(node string) bool { return e.cfg.State().DivergedMember(node) != nil }

// cannotFollow reports whether a member has said that it cannot follow this cluster's trust statements.
func (e *Evictor) cannotFollow(node string) bool {
	m := e.cfg.State().DivergedMember(node)
	return m != nil && m.HasAsked
}

// divergedByNewCA returns the members that need a join token after a stolen CA was replaced: only that CA could have led them here.
func (e *Evictor) divergedByNewCA() (lines []string) {
	for m := range e.cfg.State().DivergedMembers() {
		lines = append(lines, m.Node+" (it has not been back since a restore or a recovery. If you do not expect it, evict it too)")
	}
	return lines
}
