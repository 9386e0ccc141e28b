package leader

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"lictor/internal/plural"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file finds out whether a write through this server would succeed. It follows the path of a write, to the leader
// and from there to a majority, but writes nothing. If it reaches no leader, it asks all voters, to find the reason.

// Timeouts of Diagnose.
const (
	leaderWait  = 2 * time.Second // for a leader that is ready, so that a planned hand-over raises no alarm
	leaderRetry = 100 * time.Millisecond
	surveyWait  = time.Second // for the answers of all servers
)

// Diagnose returns the problems of the cluster, as this server sees them. It takes at most three seconds. While there is a leader,
// it makes one call.
func (l *Leader) Diagnose(ctx context.Context) wire.Problems {
	problems, reached := l.awaitLeader(ctx)
	if !reached {
		problems = l.survey(ctx).problems()
	}
	return slices.Concat(problems, l.Problems()).Sorted()
}

// awaitLeader returns the problems that the leader knows, or false if no leader has answered.
func (l *Leader) awaitLeader(ctx context.Context) (problems wire.Problems, reached bool) {
	ctx, cancel := context.WithTimeout(ctx, leaderWait)
	defer cancel()
	notReady := func(p wire.Problem) bool { return p.Kind == wire.ProblemNotReady }
	for {
		problems, reached = l.askLeader(ctx)
		settled := reached && !slices.ContainsFunc(problems, notReady)
		if settled || !sleep.For(ctx, leaderRetry) {
			return problems, reached
		}
	}
}

// askLeader is one attempt of awaitLeader.
func (l *Leader) askLeader(ctx context.Context) (problems wire.Problems, reached bool) {
	if l.cfg.Raft.IsLeader() {
		// Called only to contact the followers. Afterwards, a leader without a majority has stepped down, or Problems finds them silent.
		_ = l.cfg.Raft.VerifyLeader(ctx)
		return l.Problems(), l.cfg.Raft.IsLeader()
	}
	addr, id := l.cfg.Raft.Leader()
	if addr == "" || id == l.cfg.NodeID {
		return nil, false
	}
	var stats wire.RaftStats
	if err := l.cfg.Call(ctx, addr, wire.MethodStatusRaftStats, &wire.Empty{}, &stats); err != nil {
		return nil, false
	}
	return stats.Problems, isFromLeader(stats)
}

// isFromLeader reports whether the server that has sent stats is the leader.
func isFromLeader(stats wire.RaftStats) bool { return stats.LastContact == lastContactLeader }

// survey has the answers that a server collects from the other voters when it has not reached a leader.
type survey struct {
	name, addr string // of this server; addr is "" if it is not in the Raft configuration
	isVoter    bool
	diskErr    error    // why this server cannot write to its disk, or nil
	leader     string   // the name of the leader that this server hears from, or ""
	answers    []answer // of the other voters, sorted by name
	// hasNoConfig means that this server has no Raft configuration. The answers are then those of the live servers in gossip.
	hasNoConfig bool
	// formerID is the ID of the voter at this server's address, if that is not the ID of this server.
	formerID string
	// liveServers is the number of live servers in gossip, and bootstrapExpect is their highest bootstrap_expect.
	liveServers, bootstrapExpect int
}

// answer is the answer of one voter to Status.RaftStats.
type answer struct {
	name, addr string
	inGossip   bool // gossip says that it is alive
	stats      wire.RaftStats
	err        error
}

// refused reports whether the server's machine has refused the connection. Then the network works, and the server is
// probably not running. The error is matched by its text, because its number depends on the operating system.
func (a answer) refused() bool {
	text := errorText(a.err)
	return strings.Contains(text, "connection refused") || strings.Contains(text, "actively refused")
}

// unlessTimeout returns err, or nil if err only says that there was no answer in time.
func unlessTimeout(err error) error {
	if e, ok := errors.AsType[net.Error](err); ok && e.Timeout() {
		return nil
	}
	return err
}

// cause returns the first error that is neither a timeout nor a refused connection, such as a failed TLS handshake, or "".
func (s survey) cause() string {
	for _, a := range s.answers {
		if unlessTimeout(a.err) != nil && !a.refused() {
			return errorText(a.err)
		}
	}
	return ""
}

// survey asks all other voters for their status, at the same time.
func (l *Leader) survey(ctx context.Context) survey {
	ctx, cancel := context.WithTimeout(ctx, surveyWait)
	defer cancel()
	view := serverView{Leader: l, peers: l.cfg.Raft.Servers(), members: l.gossipServers()}
	s := survey{name: l.cfg.Node, diskErr: l.cfg.Raft.DiskTrouble(), hasNoConfig: len(view.peers) == 0}
	s.liveServers, s.bootstrapExpect = view.expectedServers()
	_, leader := l.cfg.Raft.Leader()
	for _, p := range view.peers {
		switch id := string(p.ID); {
		case id == l.cfg.NodeID:
			s.addr, s.isVoter = string(p.Address), p.Suffrage == raft.Voter
		case p.Suffrage == raft.Voter:
			s.answers = append(s.answers, answer{name: view.nameOf(p), addr: string(p.Address), inGossip: view.member(id).Alive()})
			if id == leader {
				s.leader = view.nameOf(p)
			}
			if string(p.Address) == view.member(l.cfg.NodeID).RPCAddr.String() {
				s.formerID = id
			}
		}
	}
	for _, m := range view.members {
		if s.hasNoConfig && m.Alive() && m.Name != s.name {
			s.answers = append(s.answers, answer{name: m.Name, addr: m.RPCAddr.String(), inGossip: true})
		}
	}
	slices.SortFunc(s.answers, func(a, b answer) int { return strings.Compare(a.name, b.name) })
	var calls sync.WaitGroup
	for i := range s.answers {
		a := &s.answers[i]
		calls.Go(func() { a.err = l.cfg.Call(ctx, a.addr, wire.MethodStatusRaftStats, &wire.Empty{}, &a.stats) })
	}
	calls.Wait()
	return s
}

// problems returns why writes through this server fail, and the problems that the other servers have reported.
func (s survey) problems() wire.Problems {
	var reported wire.Problems
	for _, a := range s.answers {
		if a.err != nil {
			continue
		}
		if a.name == s.leader && isFromLeader(a.stats) { // the leader has answered after all
			return a.stats.Problems
		}
		reported = append(reported, a.stats.Problems...)
	}
	reason := s.reason()
	reason.StopsWrites = true
	return append(wire.Problems{reason}, reported...)
}

// reason returns why this server has not reached a leader.
func (s survey) reason() wire.Problem {
	var stopped, silent []string // the voters that refuse connections, and those that do not answer at all
	surelyStopped := true        // gossip agrees that none of the stopped voters is alive
	for _, a := range s.answers {
		switch {
		case a.refused():
			stopped = append(stopped, a.name)
			surelyStopped = surelyStopped && !a.inGossip
		case a.err != nil:
			silent = append(silent, a.name)
		case isFromLeader(a.stats):
			return s.noHeartbeats(a)
		}
	}
	voters := len(s.answers)
	if s.isVoter {
		voters++
	}
	answering := voters - len(stopped) - len(silent)
	switch {
	case s.hasNoConfig || voters == 0:
		return s.notBootstrapped(slices.Concat(stopped, silent))
	case answering >= quorum(voters) && s.formerID != "" && !s.isVoter:
		return s.changedID()
	case answering >= quorum(voters):
		return s.noElection(answering, voters, slices.Concat(stopped, silent))
	case len(silent) > 0:
		return s.cutOff(silent, stopped)
	}
	// There is no quorum, and every missing voter refuses connections.
	advice := "Start " + plural.List(stopped) + "."
	if !surelyStopped { // gossip is late, or a firewall rejects the connections
		advice = "Connections to " + plural.List(stopped) + " are refused. " +
			"If a server does not run, start it. If it runs, check the firewall."
	}
	return wire.Problem{
		Kind: wire.ProblemNoLeader, Others: stopped, Advice: advice,
		Text: fmt.Sprintf("%s: %s, %d %s needed.",
			wire.ErrNoLeader, areUp(answering, voters), quorum(voters), plural.Pick(quorum(voters), "is", "are")),
	}
}

// noHeartbeats returns the problem of a server that reaches the leader, but gets no heartbeats from it.
func (s survey) noHeartbeats(leaderAnswer answer) wire.Problem {
	if s.diskErr != nil { // to follow a new leader, a server must store the new term
		return badDiskProblem(s.name, s.diskErr)
	}
	for _, p := range leaderAnswer.stats.Problems {
		if p.Kind == wire.ProblemKeptOut && p.Node == s.name {
			return p
		}
	}
	leader := leaderAnswer.name
	if s.addr == "" && leaderAnswer.inGossip {
		return wire.Problem{
			Kind: wire.ProblemKeptOut, Node: s.name, Others: []string{leader},
			Text:   fmt.Sprintf("%s is not in the cluster of the leader %s.", s.name, leader),
			Advice: fmt.Sprintf("The leader adds a running server within a minute. If this lasts, read the logs of %s and %s.", leader, s.name),
		}
	}
	p := wire.Problem{
		Kind: wire.ProblemCutOff, Node: s.name, Others: []string{leader},
		Text:   fmt.Sprintf("%s is cut off: it does not hear from the leader %s.", s.name, leader),
		Advice: fmt.Sprintf("Check that %s can reach it at %s, and that lictor members lists it as alive there.", leader, s.addr),
	}
	if s.addr == "" {
		p.Advice = "It was removed from the cluster. Make it join " + leader + " again, with lictor join."
	}
	return p
}

// cutOff returns the problem of a server that reaches no majority. The server cannot know whether the silent servers
// are running.
func (s survey) cutOff(silent, stopped []string) wire.Problem {
	p := wire.Problem{
		Kind: wire.ProblemCutOff, Node: s.name, Others: slices.Concat(silent, stopped), Detail: s.cause(),
		Text: fmt.Sprintf("%s is cut off: it gets no answer from %s, and cannot reach a leader.", s.name, plural.List(silent)),
		Advice: fmt.Sprintf("The cluster may work without %s: run lictor health on another server. Check the network, the firewalls, "+
			"the TLS settings, and that the other machines are on.", s.name),
	}
	if len(stopped) > 0 {
		p.Advice += " Connections to " + plural.List(stopped) + " are refused: check that the agent runs there."
	}
	return p
}

// noElection returns the problem of a server that reaches a majority, but no leader. missingVoters has the voters that do not
// answer.
func (s survey) noElection(answering, voters int, missingVoters []string) wire.Problem {
	if slices.Contains(missingVoters, s.leader) {
		return wire.Problem{
			Kind: wire.ProblemCutOff, Node: s.name, Others: []string{s.leader}, Detail: s.cause(),
			Text: fmt.Sprintf("%s gets no answer from the leader %s.", s.name, s.leader),
			Advice: fmt.Sprintf("If %s is down, the others elect a leader soon. If this lasts, check the network between the two.",
				s.leader),
		}
	}
	p := wire.Problem{
		Kind: wire.ProblemNoLeader, Others: missingVoters, Detail: s.cause(),
		Text:   fmt.Sprintf("%s: %s, which is enough to elect one.", wire.ErrNoLeader, areUp(answering, voters)),
		Advice: "Try again in a few seconds. If this lasts, read the logs of the servers.",
	}
	if len(missingVoters) > 0 {
		p.Advice += " The leader may also be out of reach: there is no answer from " + plural.List(missingVoters) + "."
	}
	return p
}

// changedID returns the problem of a server whose data was written under another node ID.
func (s survey) changedID() wire.Problem {
	return wire.Problem{
		Kind: wire.ProblemNoLeader, Node: s.name,
		Text: fmt.Sprintf("%s: %s has no vote, because its node ID has changed.", wire.ErrNoLeader, s.name),
		Advice: fmt.Sprintf("If this lasts, stop it, write %s into the file node-id in its data_dir (or into node_id, if that is set), "+
			"and start it.", s.formerID),
	}
}

// notBootstrapped returns the problem of a server that has never been in a cluster, and finds no leader. missingServers has the
// servers that do not answer.
func (s survey) notBootstrapped(missingServers []string) wire.Problem {
	p := wire.Problem{
		Kind: wire.ProblemNoLeader, Node: s.name,
		Text:   fmt.Sprintf("%s: %s is in no cluster yet.", wire.ErrNoLeader, s.name),
		Advice: "Make it join the other servers. For a new cluster, set bootstrap_expect on every server to the number of servers.",
	}
	withData := slices.IndexFunc(s.answers, func(a answer) bool { return a.err == nil && a.stats.LastIndex > 0 })
	switch {
	case withData >= 0:
		other := s.answers[withData].name
		p.Others, p.Detail = []string{other}, s.cause()
		p.Advice = fmt.Sprintf("%s is in a cluster, but no leader answers that could add %s. Run lictor health on %[1]s.", other, s.name)
	case len(missingServers) > 0:
		p.Kind, p.Others, p.Detail = wire.ProblemCutOff, missingServers, s.cause()
		p.Text = fmt.Sprintf("%s is in no cluster yet, and gets no answer from %s.", s.name, plural.List(missingServers))
		p.Advice = "Check that the servers run, reach each other's RPC port (ports.server), and accept each other's certificates."
	case s.liveServers < s.bootstrapExpect:
		p.Advice = areUp(s.liveServers, s.bootstrapExpect) + ", and bootstrap_expect waits for all of them. Start the others, and make them join this one."
	}
	return p
}

// areUp returns a text such as "1 of 3 servers is up".
func areUp(up, total int) string {
	return fmt.Sprintf("%d of %s %s up", up, plural.Count(total, "server"), plural.Pick(up, "is", "are"))
}
