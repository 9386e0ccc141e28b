package trust

import (
	"slices"

	"lictor/agent/trust/enroll"
)

// This file is for a member whose servers confirm no trust statement: the leader has not published a change yet.

// sourcesWithoutStatement is like sources. The member knows the servers only by their certificates, and needs a renewal to learn their
// gossip key.
func (c *catchUp) sourcesWithoutStatement(found enroll.Findings, isBehind bool) []enroll.Answer {
	return slices.DeleteFunc(slices.Clone(found.Answers), func(a enroll.Answer) bool {
		mayHaveNews := isBehind || c.metOtherKey || c.isLaterStep(a.Step)
		isAtOtherStatement := a.Newest.Number != 0 && found.Statement != nil && a.Newest != found.Statement.Ref()
		return a.Err != nil || !mayHaveNews || isAtOtherStatement
	})
}
