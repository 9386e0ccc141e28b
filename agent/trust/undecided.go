package trust

import (
	"slices"

	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
)

// This file keeps a member away from an evicted server while it decides which statements to follow: see roster.AcceptedServers.

// noteUnproven takes the statements without a proof from a round of a survey. Earlier ones stay, because the thief could block their server.
func (k *Keeper) noteUnproven(found enroll.Findings) {
	if len(found.Unproven) > 0 {
		k.limitServers(found.Unproven)
	}
}

// limitServers makes the agent refuse the servers that unproven statements shut out. While it does, it keeps asking for statements.
func (k *Keeper) limitServers(unproven []*roster.Statement) {
	if k.setServerLimit(unproven) {
		k.cfg.Conns.Recheck()
		k.cfg.CloseRefused()
	}
}

// setServerLimit is like limitServers, and leaves open connections alone. It reports whether the limit has changed.
func (k *Keeper) setServerLimit(unproven []*roster.Statement) (changed bool) {
	if len(unproven)+len(k.unproven) == 0 {
		return false
	}
	keys := roster.AcceptedServers(unproven, k.cfg.TLS.Trust().CAs)
	k.unproven = nil
	if keys != nil {
		k.unproven = slices.Clone(unproven)
		k.statements.needsSurvey.Store(true)
	}
	return k.cfg.TLS.LimitServers(k.cfg.Settings().Self.Datacenter, keys)
}
