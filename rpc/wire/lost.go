package wire

import (
	"fmt"
	"slices"
)

// Losses has the servers of a datacenter that are gone without having left.
type Losses struct {
	Servers []LostServer // in the order in which they were lost
	// MayFail is how many of the remaining servers may fail before there is no quorum.
	MayFail int
}

// LostServer is a server that is gone without a graceful leave. It stays lost until it is back and votes, another server has
// replaced it, or an operator forces it to leave.
type LostServer struct {
	Node, ID, Address string
	Since             string // RFC 3339
	Back              bool   `json:",omitempty"` // a server with its ID or name answers, and has no vote yet
}

// Margin says in words how many more servers may fail.
func (l *Losses) Margin() string {
	switch l.MayFail {
	case 0:
		return "no other server may fail"
	case 1:
		return "1 more server may fail"
	}
	return fmt.Sprintf("%d more servers may fail", l.MayFail)
}

// includes reports whether the server with this node name is lost. l may be nil.
func (l *Losses) includes(node string) bool {
	return l != nil && slices.ContainsFunc(l.Servers, func(s LostServer) bool { return SameName(s.Node, node) })
}

// LostHealth is the check of a lost server in Failing.Nodes. The catalog does not have it.
const LostHealth = "_lost"

// SetLost sets the lost servers. A lost server that is not in Nodes gets an entry there, so that a program that reads only
// Nodes and Services does not consider the cluster healthy.
func (f *Failing) SetLost(l Losses) {
	if len(l.Servers) == 0 {
		return
	}
	f.Lost = &l
	for _, s := range l.Servers {
		if slices.ContainsFunc(f.Nodes, func(n *FailingNode) bool { return SameName(n.Node, s.Node) }) {
			continue
		}
		c := FailingCheck{
			Node: s.Node, CheckID: LostHealth, Name: "Lost server", Status: HealthCritical, Since: s.Since,
			Output: "it is lost; " + l.Margin(),
		}
		if s.Back {
			c.Status, c.Output = HealthWarning, "it is back, and has no vote yet; "+l.Margin()
		}
		n := &FailingNode{Node: s.Node, Services: []string{}}
		n.Add(c, maxFailingChecks)
		f.Nodes = append(f.Nodes, n)
	}
	slices.SortStableFunc(f.Nodes, func(a, b *FailingNode) int { return a.compare(&b.Trouble) })
}

// unsetLost undoes SetLost.
func (f *Failing) unsetLost() {
	f.Lost, f.Nodes = nil, slices.DeleteFunc(slices.Clone(f.Nodes), (*FailingNode).OnlyLost)
}

// OnlyLost reports whether SetLost has added this entry. Such an entry only repeats Failing.Lost.
func (n *FailingNode) OnlyLost() bool { return len(n.Checks) == 1 && n.Checks[0].CheckID == LostHealth }

// ForceLeaveRequest is the request of Operator.ForceLeave, a method that only Lictor has. The reply says whether the
// leader knew the node.
type ForceLeaveRequest struct {
	Datacenter string
	Node       string
	WriteRequest
}
