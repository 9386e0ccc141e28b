package health

import (
	"fmt"
	"slices"
	"time"

	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file has the rules about which servers form the cluster, and how stable it is.

// KeptOut is a server that is alive in gossip, and that the leader does not add to the cluster.
type KeptOut struct {
	Name  string
	Err   error
	Unfit bool // its settings are the reason
}

func (v View) admissionProblems() (found wire.Problems) {
	leader := v.Self.Name
	if n := len(v.OtherCluster); n > 0 {
		found = append(found, wire.Problem{
			Kind: wire.ProblemTwoClusters, Others: append(slices.Clone(v.OtherCluster), leader), Advice: wire.TwoClustersAdvice,
			Text: fmt.Sprintf("There are two clusters: %s %s not in the cluster led by %s.",
				plural.List(v.OtherCluster), plural.Pick(n, "is", "are"), leader),
		})
	}
	for _, s := range v.KeptOut {
		advice := fmt.Sprintf("Check that %s can reach its RPC port (ports.server), and that the two accept each other's certificates.", leader)
		if s.Unfit {
			advice = fmt.Sprintf("Fix the configuration of %s and restart it. The log on %s names the setting.", s.Name, leader)
		}
		found = append(found, wire.Problem{
			Kind: wire.ProblemKeptOut, Node: s.Name, Others: []string{leader}, Advice: advice, Detail: errorText(s.Err),
			Text: fmt.Sprintf("The leader %s is not adding %s to the cluster.", leader, s.Name),
		})
	}
	return found
}

func (v View) gossipProblems() wire.Problems {
	name, silent := v.Self.Name, v.Self.GossipMisses
	if len(silent) == 0 {
		return nil
	}
	return wire.Problems{{
		Kind: wire.ProblemGossip, Node: name, Others: silent,
		Text: fmt.Sprintf("%s is in contact with the other servers, but its gossip gets no response from %s.", name, plural.List(silent)),
		Advice: fmt.Sprintf("Check that gossip port %d is open to and from %s for UDP and TCP, "+
			"and that lictor members shows no refusals there.", v.Self.GossipPort, name),
	}}
}

// It is a notice if there are ManyElections within ElectionWindow. A restart of three servers in turn causes at most three.
const (
	ManyElections  = 4
	ElectionWindow = 2 * time.Minute
)

func (v View) electionProblems() wire.Problems {
	if v.Elections < ManyElections {
		return nil
	}
	return wire.Problems{{
		Kind:   wire.ProblemElections,
		Text:   fmt.Sprintf("The leader has changed at least %s in %.0f minutes.", plural.Count(ManyElections, "time"), ElectionWindow.Minutes()),
		Advice: "Unless you just restarted the servers, check their CPU load, their disks and the network between them.",
	}}
}

// spareProblems returns a notice if the failure of one more server would stop the cluster. found has the other problems.
func (v View) spareProblems(found wire.Problems) wire.Problems {
	voters := v.voters()
	singleByDesign := voters == 1 && v.BootstrapExpect <= 1
	saidAlready := found.StopWrites() || slices.ContainsFunc(found, func(p wire.Problem) bool { return p.Kind == wire.ProblemLost })
	if singleByDesign || saidAlready {
		return nil
	}
	working := voters
	for _, s := range v.Others {
		disables := func(p wire.Problem) bool {
			return p.Node == s.Name && (storesNothing(p) || p.Kind == wire.ProblemDiskFull || p.Kind == wire.ProblemBehind)
		}
		if s.Voter && slices.ContainsFunc(found, disables) {
			working--
		}
	}
	p := wire.Problem{Kind: wire.ProblemNoSpare, Text: wire.ProblemKinds[wire.ProblemNoSpare]}
	switch {
	case working > quorum(voters):
		return nil
	case working < voters:
		p.Advice = "Do not stop any server until all of them are working again."
	case slices.ContainsFunc(v.Others, func(s Server) bool { return !s.Voter }):
		p.Advice = "Do not stop any server until the new one is a voter."
	default:
		p.Advice = "Run at least three servers."
	}
	return wire.Problems{p}
}
