package cli

import (
	"fmt"
	"slices"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/internal/plural"
	"lictor/rpc/wire"
)

// An error such as "No cluster leader" does not say what to do. This file asks the agent about the servers, and adds which of
// them are down, and how many are needed to elect a leader.

// whyNoLeader explains the errors for no leader, no server, an unknown datacenter and an unreachable leader. Where it can, it says how
// many servers are up and how many are needed. It returns "" for other errors, and if the agent does not list its members.
func (h *HTTPClient) whyNoLeader(err error) string {
	if StatusCode(err) == 0 { // the error is not an answer of the agent
		return ""
	}
	if IsKind(err, wire.ErrNoPath) {
		return fmt.Sprintf("%s %s: the agent knows no server there. To list the datacenters it knows: %s catalog datacenters",
			wire.ErrNoPath, h.Config.Datacenter, Program)
	}
	text := ""
	switch {
	case IsKind(err, errLeaderCall) && IsKind(err, errDial):
		text = "The leader does not answer"
	case IsKind(err, errDial):
		return h.whyCutOff()
	case IsKind(err, wire.ErrNoServers):
		text = string(wire.ErrNoServers)
	case IsKind(err, wire.ErrNoLeader):
		text = string(wire.ErrNoLeader)
	default:
		return ""
	}
	// First check whether the agent itself is cut off. Gossip then shows servers as failed that are up, so the count below
	// would mislead.
	if why := h.whyCutOff(); why != "" {
		return text + ": " + why
	}
	list, err := h.Agent().MembersOpts(api.MembersOpts{})
	if err != nil {
		return ""
	}
	list = slices.DeleteFunc(list, func(m *api.AgentMember) bool { return m == nil })
	dc := h.Config.Datacenter
	asksOtherDatacenter := dc != "" && len(list) > 0 && members.ParseTags(list[0].Tags).Datacenter != dc
	if asksOtherDatacenter {
		return fmt.Sprintf("%s in datacenter %s. Run the command on an agent there to see why.", text, dc)
	}
	// Every server knows the Raft configuration, even if there is no leader.
	raft, err := h.Operator().RaftGetConfiguration(&api.QueryOptions{AllowStale: true})
	if err != nil {
		raft = &api.RaftConfiguration{}
	}
	return text + ": " + quorumAdvice(list, raft.Servers)
}

// whyCutOff returns what is wrong and what to do if the agent, or the server that the agent asks, cannot reach the servers
// or is not admitted to their cluster. Otherwise it returns "".
func (h *HTTPClient) whyCutOff() string {
	problems, _ := h.Problems(&api.QueryOptions{})
	for _, p := range problems {
		// The answer may also list other servers that are not admitted. Their problems do not stop writes.
		isKeptOut := p.Kind == wire.ProblemKeptOut && p.StopsWrites
		if isKeptOut || p.Kind == wire.ProblemCutOff || p.Kind == wire.ProblemUnreachable {
			return Escape(p.Text + " " + p.Advice)
		}
	}
	return ""
}

// quorumAdvice returns a sentence that says how many servers are up, how many are needed to elect a leader, and what to do.
// Gossip says which servers are up, and raftServers says which of them vote. raftServers is empty if the Raft configuration is unknown.
func quorumAdvice(gossipMembers []*api.AgentMember, raftServers []*api.RaftServer) string {
	alive := map[string]bool{} // by node ID
	var downServers []string
	expect := 0 // the highest bootstrap_expect
	for _, m := range gossipMembers {
		if !IsServer(m) || serf.MemberStatus(m.Status) == serf.StatusLeft {
			continue
		}
		tags := members.ParseTags(m.Tags)
		expect = max(expect, tags.Expect)
		if serf.MemberStatus(m.Status) == serf.StatusAlive {
			alive[tags.ID] = true
		} else {
			downServers = append(downServers, m.Name)
		}
	}
	if len(alive) == 0 && len(downServers) == 0 {
		return "this agent knows no server. Join a cluster with " + Program +
			" join ADDRESS, or with retry_join in the agent's configuration."
	}
	if len(alive) == 0 {
		return fmt.Sprintf("no server is up. Start %s.", plural.List(downServers))
	}
	voters := 0
	var downVoters []string
	for _, v := range raftServers {
		if v == nil || !v.Voter {
			continue
		}
		voters++
		if !alive[v.ID] {
			downVoters = append(downVoters, voterName(v))
		}
	}
	if voters == 0 { // the cluster has probably never had a leader
		if len(alive) < expect {
			return fmt.Sprintf("%s, and bootstrap_expect waits for all of them. Start the others, and make them join this one.",
				serversUpText(len(alive), expect))
		}
		return "the servers have not elected a first leader. Set bootstrap_expect on every server to the number of servers."
	}
	needed := voters/2 + 1
	up := voters - len(downVoters)
	if up >= needed {
		return fmt.Sprintf("%s, which is enough to elect a leader. Try again in a few seconds. If the error stays, read the servers' logs.",
			serversUpText(up, voters))
	}
	return fmt.Sprintf("%s, %d %s needed. Start %s.", serversUpText(up, voters), needed, plural.Pick(needed, "is", "are"), plural.List(downVoters))
}

// voterName returns the name of a server, or its address if the server has not been seen in gossip since the agent started.
func voterName(v *api.RaftServer) string {
	if v.Node == wire.UnknownServer || v.Node == "" {
		return v.Address
	}
	return v.Node
}

// serversUpText returns a text such as "1 of 3 servers is up".
func serversUpText(up, total int) string {
	return fmt.Sprintf("%d of %s %s up", up, plural.Count(total, "server"), plural.Pick(up, "is", "are"))
}

// IsServer reports whether a member announces itself as a server.
func IsServer(m *api.AgentMember) bool { return m.Tags["role"] == members.RoleServer }
