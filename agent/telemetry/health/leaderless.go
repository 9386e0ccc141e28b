package health

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file has the rules for a server that has not reached a leader.

// Leaderless returns why writes through this server fail, and the problems that the other servers have reported. The server must have
// just polled the Others.
func (v View) Leaderless() wire.Problems {
	v.Others = slices.DeleteFunc(slices.Clone(v.Others), func(s Server) bool { return !s.Voter && !v.Self.HasNoConfig })
	var reported wire.Problems
	for _, s := range v.Others {
		if s.PollErr != nil {
			continue
		}
		if s.Name == v.Self.Leader && s.Leads { // the leader has answered after all
			return s.Reported
		}
		reported = append(reported, s.Reported...)
	}
	reason := v.whyNoLeader()
	reason.StopsWrites = true
	if reason.Kind == wire.ProblemCutOff {
		reason = withRefusal(reason, v.Found, v.concernsServer)
	}
	// Without certificates, servers know each other only from gossip.
	refusing := slices.IndexFunc(v.Others, func(s Server) bool { return errors.Is(s.PollErr, wire.ErrUnknownCaller) })
	if refusing >= 0 && reason.Node == v.Self.Name {
		reason.Advice = v.adviceForUnknownCaller(v.Others[refusing])
	}
	return append(wire.Problems{reason}, reported...)
}

// adviceForUnknownCaller returns what to do if another server refuses this one, because it does not see it in gossip.
func (v View) adviceForUnknownCaller(other Server) string {
	hasJoined := other.InGossip || other.FailedInGossip
	if host, _, err := net.SplitHostPort(other.Addr); err == nil && !hasJoined { // as after lictor leave and a start without retry_join
		return fmt.Sprintf("%s has not joined the other servers' gossip pool. On %[1]s, run lictor join %s. "+
			"If that fails, check the gossip port (ports.serf_lan) for UDP and TCP.", v.Self.Name, host)
	}
	return fmt.Sprintf("The other servers do not see %s in gossip. Check its gossip port (ports.serf_lan) for UDP and TCP.", v.Self.Name)
}

// concernsServer reports whether the place of a problem is one of the servers.
func (v View) concernsServer(p wire.Problem) bool {
	return p.Kind == wire.ProblemRefused && p.Node == v.Self.Name || slices.ContainsFunc(v.Others, func(s Server) bool {
		host, _, _ := net.SplitHostPort(s.Addr)
		return p.Node == s.Name || p.Address != "" && p.Address == host
	})
}

// whyNoLeader returns why this server has not reached a leader.
func (v View) whyNoLeader() wire.Problem {
	var stopped, silent []string // the voters that refuse connections, and those that do not answer at all
	surelyStopped := true        // gossip agrees that none of the stopped voters is alive
	for _, s := range v.Others {
		switch {
		case s.refused():
			stopped = append(stopped, s.Name)
			surelyStopped = surelyStopped && !s.InGossip
		case s.PollErr != nil:
			silent = append(silent, s.Name)
		case s.Leads:
			return v.noHeartbeats(s)
		}
	}
	count := Headcount{Voters: v.voters(), Missing: slices.Concat(stopped, silent)}
	switch {
	case v.Self.HasNoConfig || count.Voters == 0:
		return v.notBootstrapped(count.Missing)
	case count.hasQuorum() && v.Self.FormerID != "" && !v.Self.Voter:
		return v.changedID()
	case count.hasQuorum():
		return v.noElection(count)
	case len(silent) > 0:
		return v.cutOff(silent, stopped)
	}
	// There is no quorum, and every missing voter refuses connections.
	p := count.problem()
	if n := len(v.NonVoters); n > 0 {
		p.Others = slices.Concat(p.Others, v.NonVoters)
		p.Text += fmt.Sprintf(" %s %s no vote, and cannot help.", plural.List(v.NonVoters), plural.Pick(n, "has", "have"))
	}
	if !surelyStopped { // gossip is late, or a firewall rejects the connections
		p.Advice = "Connections to " + plural.List(stopped) + " are refused. " +
			"If a server is not running, start it. Otherwise, check the firewall."
	}
	return p
}

// Headcount says how many servers of a datacenter without a leader are up. A server polls the others for it. The command line reads
// it from gossip, if the agent is too old to give a reason, or runs Consul.
type Headcount struct {
	Voters  int      // 0 if there is no Raft configuration
	Missing []string // the voters that are down
	// LiveServers is the number of live servers in gossip, and BootstrapExpect is their highest bootstrap_expect.
	LiveServers, BootstrapExpect int
}

func (h Headcount) hasQuorum() bool { return h.Voters-len(h.Missing) >= quorum(h.Voters) }

// Explain returns a sentence that says how many servers are up and how many are needed to elect a leader, and what to do.
func (h Headcount) Explain() (reason, advice string) {
	up, needed := h.Voters-len(h.Missing), quorum(h.Voters)
	switch {
	case h.Voters == 0 && h.LiveServers < h.BootstrapExpect:
		return areUp(h.LiveServers, h.BootstrapExpect) + ", and bootstrap_expect waits for all of them.",
			"Start the others, and join them to this one."
	case h.Voters == 0:
		return "the servers have not elected a first leader.", "Set bootstrap_expect on every server to the number of servers."
	case h.hasQuorum():
		return areUp(up, h.Voters) + ", which is enough to elect a leader.",
			"Try again in a few seconds. If this persists, check the server logs."
	}
	return fmt.Sprintf("%s, %d %s needed.", areUp(up, h.Voters), needed, plural.Pick(needed, "is", "are")),
		"Start " + plural.List(h.Missing) + "."
}

func (h Headcount) problem() wire.Problem {
	reason, advice := h.Explain()
	return wire.Problem{Kind: wire.ProblemNoLeader, Others: h.Missing, Text: string(wire.ErrNoLeader) + ": " + reason, Advice: advice}
}

// noHeartbeats returns the problem of a server that reaches the leader, but gets no heartbeats from it.
func (v View) noHeartbeats(leading Server) wire.Problem {
	if v.Self.DiskErr != nil { // to follow a new leader, a server must store the new term
		return badDiskProblem(v.Self.Name, v.Self.DiskErr)
	}
	for _, p := range leading.Reported {
		if p.Kind == wire.ProblemKeptOut && p.Node == v.Self.Name {
			return p
		}
	}
	leader := leading.Name
	if v.Self.Addr == "" && leading.InGossip {
		return wire.Problem{
			Kind: wire.ProblemKeptOut, Node: v.Self.Name, Others: []string{leader},
			Text: fmt.Sprintf("%s is not in the cluster led by %s.", v.Self.Name, leader),
			Advice: fmt.Sprintf("The leader adds a running server within a minute. If this persists, check the logs on %s and %s.",
				leader, v.Self.Name),
		}
	}
	p := wire.Problem{
		Kind: wire.ProblemCutOff, Node: v.Self.Name, Others: []string{leader},
		Text:   fmt.Sprintf("%s is cut off: it gets no heartbeats from the leader %s.", v.Self.Name, leader),
		Advice: fmt.Sprintf("Check that %s can reach it at %s, and that lictor members lists it as alive there.", leader, v.Self.Addr),
	}
	// Raft may stop sending to a server before that server has the entry that removes it. Then only gossip shows that it has left.
	if hasJoined := leading.InGossip || leading.FailedInGossip; v.Self.Addr == "" || !hasJoined {
		if addr, err := netip.ParseAddrPort(leader); err == nil { // that is the RPC port, and lictor join needs the gossip port
			leader = addr.Addr().String()
		}
		p.Advice = "It was removed from the cluster, or has left its gossip pool. Rejoin it to " + leader + " with lictor join."
	}
	return p
}

// cutOff returns the problem of a server that reaches no majority. The server cannot know whether the silent servers
// are running.
func (v View) cutOff(silent, stopped []string) wire.Problem {
	p := wire.Problem{
		Kind: wire.ProblemCutOff, Node: v.Self.Name, Others: slices.Concat(silent, stopped), Detail: v.pollFailure(),
		Text: fmt.Sprintf("%s is cut off: it gets no response from %s, and cannot reach a leader.", v.Self.Name, plural.List(silent)),
		Advice: fmt.Sprintf("The cluster may be working without %s: run lictor health on another server. Check the network, the firewalls, "+
			"the TLS settings, and that the other machines are up.", v.Self.Name),
	}
	if len(stopped) > 0 {
		p.Advice += " Connections to " + plural.List(stopped) + " are refused: check that the agent is running there."
	}
	return p
}

// noElection returns the problem of a server that reaches a majority, but no leader.
func (v View) noElection(count Headcount) wire.Problem {
	if slices.Contains(count.Missing, v.Self.Leader) {
		return wire.Problem{
			Kind: wire.ProblemCutOff, Node: v.Self.Name, Others: []string{v.Self.Leader}, Detail: v.pollFailure(),
			Text: fmt.Sprintf("%s gets no response from the leader %s.", v.Self.Name, v.Self.Leader),
			Advice: fmt.Sprintf("If %s is down, the other servers will elect a leader soon. If this persists, check the network between the two.",
				v.Self.Leader),
		}
	}
	p := count.problem()
	p.Detail = v.pollFailure()
	if len(count.Missing) > 0 {
		p.Advice += " The leader may also be unreachable: there is no response from " + plural.List(count.Missing) + "."
	}
	return p
}

// changedID returns the problem of a server whose data was written under another node ID.
func (v View) changedID() wire.Problem {
	return wire.Problem{
		Kind: wire.ProblemNoLeader, Node: v.Self.Name,
		Text: fmt.Sprintf("%s: %s cannot vote because its node ID has changed.", wire.ErrNoLeader, v.Self.Name),
		Advice: fmt.Sprintf("If this persists, stop it, write %s to the node-id file in its data_dir (or to node_id, if that is set), "+
			"and start it.", v.Self.FormerID),
	}
}

// notBootstrapped returns the problem of a server that has never been in a cluster, and finds no leader. missingServers has the
// servers that do not answer.
func (v View) notBootstrapped(missingServers []string) wire.Problem {
	p := wire.Problem{
		Kind: wire.ProblemNoLeader, Node: v.Self.Name,
		Text:   fmt.Sprintf("%s: %s is not in a cluster yet.", wire.ErrNoLeader, v.Self.Name),
		Advice: "Join it to the other servers. For a new cluster, set bootstrap_expect on every server to the number of servers.",
	}
	withData := slices.IndexFunc(v.Others, func(s Server) bool { return s.PollErr == nil && s.HasData })
	switch {
	case withData >= 0:
		other := v.Others[withData].Name
		p.Others, p.Detail = []string{other}, v.pollFailure()
		p.Advice = fmt.Sprintf("%s is in a cluster, but no leader is available to add %s. Run lictor health on %[1]s.", other, v.Self.Name)
	case len(missingServers) > 0:
		p.Kind, p.Others, p.Detail = wire.ProblemCutOff, missingServers, v.pollFailure()
		p.Text = fmt.Sprintf("%s is not in a cluster yet, and gets no response from %s.", v.Self.Name, plural.List(missingServers))
		p.Advice = "Check that the servers are running, can reach each other's RPC port (ports.server), and accept each other's certificates."
	case v.LiveServers < v.BootstrapExpect:
		reason, advice := Headcount{LiveServers: v.LiveServers, BootstrapExpect: v.BootstrapExpect}.Explain()
		p.Advice = reason + " " + advice
	}
	return p
}

// areUp returns a text such as "1 of 3 servers is up".
func areUp(up, total int) string {
	return fmt.Sprintf("%d of %s %s up", up, plural.Count(total, "server"), plural.Pick(up, "is", "are"))
}

// refused reports whether the server's machine has refused the connection. Then the network works, and the server is
// probably not running. The error is matched by its text, because its number depends on the operating system.
func (s Server) refused() bool {
	text := errorText(s.PollErr)
	return strings.Contains(text, "connection refused") || strings.Contains(text, "actively refused")
}

// unlessTimeout returns err, or nil if err only says that there was no answer in time.
func unlessTimeout(err error) error {
	if e, ok := errors.AsType[net.Error](err); ok && e.Timeout() {
		return nil
	}
	return err
}

// pollFailure returns the first error that is neither a timeout nor a refused connection, such as a failed TLS handshake, or "".
func (v View) pollFailure() string {
	for _, s := range v.Others {
		if unlessTimeout(s.PollErr) != nil && !s.refused() {
			return errorText(s.PollErr)
		}
	}
	return ""
}
