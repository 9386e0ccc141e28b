package trust

import (
	"slices"

	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
)

// This file keeps a member away from an evicted server while it decides which statements to follow: see roster.AcceptedServers.

// noteUnproven takes the statements without a proof from a round of a survey. Earlier ones stay, because the thief could block their server.
func (rec *Reconciler) noteUnproven(found enroll.Findings) {
	if len(found.Unproven) > 0 {
		rec.limitServers(found.Unproven)
	}
}

// limitServers makes the agent refuse the servers that unproven statements shut out. While it does, it keeps asking for statements.
func (rec *Reconciler) limitServers(unproven []*roster.Statement) {
	if rec.setServerLimit(unproven) {
		rec.cfg.Conns.Recheck()
		rec.cfg.CloseRefused()
	}
}

// setServerLimit is like limitServers, and leaves open connections alone. It reports whether the limit has changed.
func (rec *Reconciler) setServerLimit(unproven []*roster.Statement) (changed bool) {
	if len(unproven)+len(rec.unproven) == 0 {
		return false
	}
	keys := roster.AcceptedServers(unproven, rec.cfg.TLS.Trust().CAs)
	rec.unproven = nil
	if keys != nil {
		rec.unproven = slices.Clone(unproven)
		rec.statements.needsSurvey.Store(true)
	}
	return rec.cfg.TLS.LimitServers(rec.cfg.Settings().Self.Datacenter, keys)
}
