package histories

import (
	"slices"
	"strings"

	"lictor/test/harness/expect"
)

// This file ends a history that has run into a known fault of the product.

// endIfWaitingForRestoredNode ends the history if a command waits for an evicted machine that a restore has brought back. The leader
// removes such a node for an hour after the eviction, so the clocks must have jumped since then.
func (h *history) endIfWaitingForRestoredNode(output string) {
	for _, m := range h.evicted {
		isLate := h.clocks != nil && h.ahead > m.theft.ahead
		isAwaited := func(name string) bool { return strings.Contains(output, "(lictor force-leave "+name+")") }
		if m.theft.restored && isLate && (isAwaited(m.Name) || slices.ContainsFunc(m.formerNames, isAwaited)) {
			h.record("the command waits for the evicted machine %s, which a restore has brought back", m.Name)
			expect.KnownFault(h.t, "late-restore-brings-back-evicted-node")
		}
	}
}

// endIfWaitingForUnawareClient ends the history if a command has given up on a client that is at a later statement than the servers, and
// has not noticed that they have gone back. The client has run since before that, and its log gives no advice.
func (h *history) endIfWaitingForUnawareClient(output string) {
	for _, m := range filter(h.clients(), isPresent) {
		hasRunSince := m.token.possible && m.launchMark < m.token.logMark
		if awaitsResponse(output, m) && hasRunSince && m.token.hasLostStatement && !tokenAdvice.MatchString(m.Log().Since(m.token.logMark)) {
			h.record("the command waits for %s, which has not noticed that the servers have gone back", m.Name)
			expect.KnownFault(h.t, "member-waits-for-a-lost-index")
		}
	}
}
