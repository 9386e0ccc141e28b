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
