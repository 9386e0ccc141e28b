// Package health decides what is wrong with a cluster. Its rules turn facts into one list of problems, which "lictor health", the
// front page, "lictor members" and the gauge server.problem show. The rules use no clock, network or disk, and store nothing: a
// problem ends when its facts do.
//
// The facts travel towards the leader:
//
//   - Each agent observes itself (Agent). What only the agent can know, such as a limit that its callers meet, is a Symptom.
//   - A client agent announces its symptoms in a gossip tag, because it may be unable to call a server.
//   - Each server judges its own View, which has these tags, and gives the result to the leader, which polls all servers.
//   - The View of the leader also has the other servers, and what the state records.
//
// Any other agent gets the leader's list with one call. If that fails, it explains why: see View.Leaderless and NoAnswer.
package health

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/rpc/wire"
)

// View is what one server knows about its cluster at one moment.
type View struct {
	Self   Self
	Others []Server // sorted by name; without a Raft configuration, these are the live servers in gossip
	// LiveServers is the number of live servers in gossip, and BootstrapExpect is their highest bootstrap_expect.
	LiveServers, BootstrapExpect int
	Elections                    int          // how many there were within ElectionWindow
	Datacenters                  []Datacenter // the other datacenters to which calls fail
	Clients                      []Agent      // those that announce symptoms
	// NonVoters has the lost servers that Raft has removed, and this server if it has no vote. Only Leaderless uses it.
	NonVoters []string
	// Found has the problems of this server's Agent, and of the long operations that it leads.
	Found wire.Problems

	// Only the leader has the fields below.

	Writes       Writes
	KeptOut      []KeptOut
	OtherCluster []string // the live servers in gossip that belong to another cluster, sorted
	Replication  *Replication
	Records      Records
}

// Problems applies all rules that need no call to another server.
func (v View) Problems() wire.Problems {
	all := slices.Concat(v.storageProblems(), v.gossipProblems(), v.datacenterProblems(), v.electionProblems(), v.Found)
	if v.Self.Leads {
		all = slices.Concat(all, v.leaderProblems(), v.followerProblems(), v.admissionProblems(), v.replicationProblems(), v.Records.problems())
		all = append(all, v.spareProblems(all)...)
	}
	return Merge(all, Announced(v.Clients))
}

// Announced returns the problems of the client agents that announce symptoms.
func Announced(clients []Agent) (found wire.Problems) {
	for _, c := range clients {
		found = append(found, c.Problems()...)
	}
	return found
}

// causes has, for a kind of problem, the kinds that explain it if the same node has them.
var causes = map[wire.ProblemKind][]wire.ProblemKind{
	wire.ProblemSilent:       {wire.ProblemLost},
	wire.ProblemDisconnected: {wire.ProblemRefused, wire.ProblemCertificate},
	wire.ProblemUnsynced:     {wire.ProblemRefused, wire.ProblemDisconnected},
	wire.ProblemRenewal:      {wire.ProblemCertificate},
	wire.ProblemOutsider:     {wire.ProblemRefused, wire.ProblemGossip},
}

// maxPerKind limits the problems of one kind in a list. One mistake can affect all agents, and anybody with the gossip key can
// announce any number of members.
const maxPerKind = 10

// Merge returns one sorted list with each cause once. If several lists have a problem, the first one describes it.
func Merge(lists ...wire.Problems) (merged wire.Problems) {
	all := slices.Concat(lists...).Sorted()
	if all.LackLeader() {
		all = deferToLeader(all)
	}
	count, last := map[wire.ProblemKind]int{}, map[wire.ProblemKind]int{}
	for _, p := range all {
		explains := func(cause wire.Problem) bool {
			return cause.Node == p.Node && slices.Contains(causes[p.Kind], cause.Kind)
		}
		switch {
		case count[p.Kind] == maxPerKind:
			merged[last[p.Kind]].More = true
		case p.StopsWrites || p.Node == "" || !slices.ContainsFunc(all, explains):
			if p.Severity == "" { // a newer server has set it, for a kind that may be unknown here
				p.Severity = p.Kind.Severity()
			}
			count[p.Kind]++
			last[p.Kind] = len(merged)
			merged = append(merged, p)
		}
	}
	return merged
}

// needLeader has the kinds of problems whose advice fails without a leader, or does harm: it may be to delete a server's data.
var needLeader = []wire.ProblemKind{
	wire.ProblemDataDiffers, wire.ProblemEviction, wire.ProblemStranded, wire.ProblemBackup, wire.ProblemNoSpare,
	wire.ProblemCAExpiry, wire.ProblemConsulCA, wire.ProblemConsulKey, wire.ProblemStolenCA, wire.ProblemCrossSignature,
	wire.ProblemTakeoverDeadline, wire.ProblemJoinToken, wire.ProblemAbsent, wire.ProblemKeyRotation,
}

// deferToLeader changes the problems of a cluster without a leader, so that their advice does not distract from restoring the quorum.
// It removes the lost servers, because only a leader updates their record: they may run again, or be unable to vote.
func deferToLeader(problems wire.Problems) wire.Problems {
	for i, p := range problems {
		if slices.Contains(needLeader, p.Kind) {
			problems[i].Advice = "Fix this when the cluster has a leader again."
		}
	}
	return slices.DeleteFunc(problems, func(p wire.Problem) bool { return p.Kind == wire.ProblemLost })
}

// WithoutRights returns what a caller learns who may read no node: only that writes fail.
func WithoutRights(problems wire.Problems) wire.Problems {
	seesNoNode, isOperator := func(string) bool { return false }, false
	visible, _ := problems.For(seesNoNode, isOperator)
	return slices.DeleteFunc(visible, func(p wire.Problem) bool { return !p.StopsWrites })
}

// maxDetail limits the Detail of a problem, in characters. An error can quote the answer of any server in gossip.
const maxDetail = 1000

// errorText returns an error as the Detail of a problem.
func errorText(err error) string {
	if err == nil {
		return ""
	}
	return fmt.Sprintf("%.*s", maxDetail, strings.ReplaceAll(err.Error(), "rpc: ", ""))
}

// timestamp returns t as the Since of a problem.
func timestamp(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}
