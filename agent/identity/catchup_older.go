package identity

import (
	"slices"

	"lictor/agent/identity/enroll"
	"lictor/rpc/wire"
)

// This file is for a member whose servers confirm no trust statement: the leader runs an older release, or has not published a change yet.

// sourcesWithoutStatement is like sources. The member knows the servers only by their certificates, and needs a renewal to learn their
// gossip key, or the step of an older release.
func (c *catchUp) sourcesWithoutStatement(found enroll.Findings, isBehind bool) []enroll.Answer {
	return slices.DeleteFunc(slices.Clone(found.Answers), func(a enroll.Answer) bool {
		hidesStep := wire.LacksMethod(a.Err) && c.cfg.mayMissSteps()
		mayHaveNews := isBehind || c.metOtherKey || hidesStep || c.isLaterStep(a.Step)
		hasAnswered := a.Err == nil || wire.LacksMethod(a.Err)
		isAtOtherStatement := a.Newest.Number != 0 && found.Statement != nil && a.Newest != found.Statement.Ref()
		return !hasAnswered || !mayHaveNews || isAtOtherStatement
	})
}
