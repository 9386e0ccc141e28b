package wire

import (
	"cmp"
	"slices"
	"strings"
)

// Problem is a reason why writes fail, or why a server does not do its work. Servers keep problems in memory, because the
// catalog may not be writable.
type Problem struct {
	Kind ProblemKind
	// Node is the server that has the problem. It is "" if the problem is not that of one server.
	Node string `json:",omitempty"`
	// Others has all other servers that Text and Advice name.
	Others []string `json:",omitempty"`
	// StopsWrites means that writes through the asked agent fail.
	StopsWrites bool `json:",omitempty"`
	// Text says what is wrong, and Advice what to do. Both are whole sentences, and do not change while the problem lasts.
	Text, Advice string
	// Detail is the error behind the problem. It may name files and addresses, so only operators get it.
	Detail string `json:",omitempty"`
}

// ProblemKind names a kind of Problem for programs. It is also the label of the gauge server.problem.
type ProblemKind string

// ProblemKinds has a general sentence for each kind. The sentence names no server, so every caller may see it.
var ProblemKinds = map[ProblemKind]string{}

func problemKind(kind ProblemKind, text string) ProblemKind {
	ProblemKinds[kind] = text
	return kind
}

// The kinds of problems.
var (
	ProblemNoServer    = problemKind("no-server", "This agent knows no server.")
	ProblemUnreachable = problemKind("unreachable", "No server answers this agent.")
	ProblemNoLeader    = problemKind("no-leader", "There is no leader.")
	ProblemCutOff      = problemKind("cut-off", "The asked server is cut off from other servers.")
	ProblemNoMajority  = problemKind("no-majority", "The leader gets no answer from a majority of the servers.")
	ProblemNotReady    = problemKind("not-ready", "The new leader has not committed and applied its log yet.")
	ProblemStalled     = problemKind("stalled", "The leader commits nothing, although writes wait.")
	ProblemDisk        = problemKind("disk", "A server cannot write its log.")
	ProblemDiskFull    = problemKind("disk-full", "The disks of servers are full.")
	ProblemDiskLow     = problemKind("disk-low", "The disk of a server is nearly full.")
	ProblemSilent      = problemKind("silent", "A server does not answer the leader.")
	ProblemGossip      = problemKind("gossip", "The gossip of a server does not reach the other servers.")
	ProblemTwoClusters = problemKind("two-clusters", "The datacenter has servers of another cluster.")
	ProblemKeptOut     = problemKind("kept-out", "The leader has not added a server to the cluster.")
	ProblemBehind      = problemKind("behind", "A server does not keep up with the leader.")
	ProblemDataDiffers = problemKind("data-differs", "Servers have different data.")
	ProblemEviction    = problemKind("eviction", "An eviction is not finished, or has left a way in.")
	ProblemConsulCA    = problemKind("consul-ca", "The CA that Consul has left expires.")
)

// Problems is a list of problems.
type Problems []Problem

// ServerProblems is the reply of Health.Servers.
type ServerProblems struct {
	Problems Problems
	QueryMeta
}

// StopWrites reports whether one of the problems makes writes fail.
func (ps Problems) StopWrites() bool {
	return slices.ContainsFunc(ps, func(p Problem) bool { return p.StopsWrites })
}

// LackLeader reports whether one of the problems means that no leader answers reads.
func (ps Problems) LackLeader() bool {
	kinds := []ProblemKind{ProblemNoLeader, ProblemCutOff, ProblemKeptOut, ProblemNoMajority, ProblemNotReady}
	return slices.ContainsFunc(ps, func(p Problem) bool { return p.StopsWrites && slices.Contains(kinds, p.Kind) })
}

// Sorted returns the problems in a new order: those that stop writes come first, and the others follow by node name. Of several
// problems with the same kind and server, only the first is kept.
func (ps Problems) Sorted() Problems {
	var stopping, others Problems
	for i, p := range ps {
		same := func(earlier Problem) bool { return earlier.Kind == p.Kind && earlier.Node == p.Node }
		switch {
		case slices.ContainsFunc(ps[:i], same):
		case p.StopsWrites:
			stopping = append(stopping, p)
		default:
			others = append(others, p)
		}
	}
	slices.SortStableFunc(others, func(a, b Problem) int { return strings.Compare(a.Node, b.Node) })
	return append(stopping, others...)
}

// For returns the problems as a caller may see them, and whether it has left any out. Every caller learns that writes fail, but
// not the names of hidden servers. Only an operator gets the details.
func (ps Problems) For(mayReadNode func(node string) bool, isOperator bool) (visible Problems, hidSome bool) {
	isHidden := func(node string) bool { return node != "" && !mayReadNode(node) }
	for _, p := range ps {
		if !isOperator {
			p.Detail = ""
		}
		switch {
		case !isHidden(p.Node) && !slices.ContainsFunc(p.Others, isHidden):
			visible = append(visible, p)
		case p.StopsWrites:
			visible = append(visible, Problem{
				Kind: p.Kind, StopsWrites: true, Text: cmp.Or(ProblemKinds[p.Kind], "A server has a problem."),
				Advice: "To see more, ask with a token that has node:read for the servers. " +
					"If yours has that right, this agent cannot check it: read the agent's log, or ask another server.",
			})
		default:
			hidSome = true
		}
	}
	return visible, hidSome
}

// ProblemHealth is the ID of the checks that SetProblems adds to Failing.Services. The catalog has no such check.
const ProblemHealth = "_problem"

// SetProblems sets f.Problems. It omits ProblemSilent for the servers in f.Lost (gone without a graceful leave), so call SetLost first.
// If there are problems, and Services has no entry for ConsulService, it adds one. So a program that reads only Nodes and Services does
// not consider the cluster healthy.
func (f *Failing) SetProblems(ps Problems) {
	f.Problems = slices.DeleteFunc(ps.Sorted(), func(p Problem) bool { return p.Kind == ProblemSilent && f.Lost.includes(p.Node) })
	listed := slices.ContainsFunc(f.Services, func(s *FailingService) bool { return s.Service == ConsulService })
	if len(f.Problems) == 0 || listed {
		return
	}
	servers := &FailingService{Service: ConsulService}
	for _, p := range f.Problems {
		check := FailingCheck{
			Node: p.Node, CheckID: ProblemHealth, Name: "Servers", Status: HealthCritical, Output: p.Text, Notes: p.Advice,
		}
		servers.Trouble.Add(check, maxFailingChecks)
	}
	f.Services = append([]*FailingService{servers}, f.Services...)
}

// OnlyProblems reports whether t belongs to the entry that SetProblems has added to Failing.Services. Such an entry only repeats Failing.Problems.
func (t Trouble) OnlyProblems() bool {
	return len(t.Checks) > 0 && t.Checks[0].CheckID == ProblemHealth
}
