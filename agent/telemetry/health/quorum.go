package health

import (
	"fmt"

	"lictor/internal/text/plural"
)

// QuorumCheck says whether a cluster can do without one of its voters. It precedes each removal of a server, and each advice to stop one.
type QuorumCheck struct {
	Server string // the name of the voter
	Others int    // the number of other voters
	// KeepsVote is true if the server only stops, and so still counts for the size of the quorum.
	KeepsVote bool

	Able   int      // how many of the other voters can commit
	Unable []string // for each of the rest, its name and the reason
}

// Holds reports whether the other voters can commit without the server.
func (c QuorumCheck) Holds() bool {
	voters := c.Others
	if c.KeepsVote {
		voters++
	}
	return c.Able >= quorum(voters)
}

// Reason explains a check that does not hold.
func (c QuorumCheck) Reason() string {
	reason := plural.List(c.Unable)
	if len(c.Unable) == 0 {
		reason = fmt.Sprintf("only %s %s", plural.Count(c.Others+1, "server"), plural.Pick(c.Others+1, "votes", "vote"))
	}
	return fmt.Sprintf("without %s the cluster would have no quorum, because %s", c.Server, reason)
}
