package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/telemetry/health"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// An error such as "No cluster leader" does not say what to do. This file adds the reason that "lictor health" would show. If the
// agent gives none, it counts the servers in gossip, and applies the same rule to that count.

// whyNoLeader explains the errors for no leader, no server, an unknown datacenter and an unreachable leader. Where it can, it says how
// many servers are up and how many are needed. It returns "" for other errors, and if the agent does not list its members.
func (h *HTTPClient) whyNoLeader(err error) string {
	if StatusCode(err) == 0 { // the error is not an answer of the agent
		return ""
	}
	if IsKind(err, wire.ErrNoPath) {
		return fmt.Sprintf("%s %s: the agent does not know any servers there. To list the known datacenters: %s catalog datacenters",
			wire.ErrNoPath, h.Config.Datacenter, Program)
	}
	text := ""
	switch {
	case IsKind(err, errLeaderCall) && IsKind(err, errDial):
		text = "The leader is not responding"
	case IsKind(err, errDial):
		return h.reportedReason()
	case IsKind(err, wire.ErrNoServers):
		text = string(wire.ErrNoServers)
	case IsKind(err, wire.ErrNoLeader):
		text = string(wire.ErrNoLeader)
	default:
		return ""
	}
	// The agent knows more than gossip does. If it is cut off, for example, gossip shows servers as failed that are up.
	if why := h.reportedReason(); why != "" {
		return text + ": " + why
	}
	list, err := h.Agent().Members(false) // the LAN pool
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

// reportedReason returns what is wrong and what to do if the agent reports that too few servers are up, that they are electing a leader,
// or that it, or the server that it asks, cannot reach the servers or is not admitted to their cluster. Otherwise it returns "".
func (h *HTTPClient) reportedReason() string {
	problems, _ := h.Problems(&api.QueryOptions{})
	for _, p := range problems {
		// The answer may also list other servers that are not admitted. Their problems do not stop writes.
		isKeptOut := p.Kind == wire.ProblemKeptOut && p.StopsWrites
		if isKeptOut || p.Kind == wire.ProblemCutOff || p.Kind == wire.ProblemUnreachable {
			return Escape(p.Text + " " + p.Advice)
		}
		// The problem has no reason if the servers run Consul, or if the token may not read them.
		if reason, hasReason := strings.CutPrefix(p.Text, string(wire.ErrNoLeader)+": "); hasReason && p.Kind == wire.ProblemNoLeader {
			return Escape(reason + " " + p.Advice)
		}
	}
	return ""
}

// quorumAdvice returns a sentence that says how many servers are up, how many are needed to elect a leader, and what to do.
// Gossip says which servers are up, and raftServers says which of them vote. raftServers is empty if the Raft configuration is unknown.
func quorumAdvice(gossipMembers []*api.AgentMember, raftServers []*api.RaftServer) string {
	if seesNoNode := len(gossipMembers) == 0; seesNoNode { // an agent lists at least itself
		return "this token may not see which servers are up, because it lacks node:read."
	}
	alive := map[string]bool{} // by node ID
	var downServers []string
	var count health.Headcount
	for _, m := range gossipMembers {
		if !IsServer(m) || serf.MemberStatus(m.Status) == serf.StatusLeft {
			continue
		}
		tags := members.ParseTags(m.Tags)
		count.BootstrapExpect = max(count.BootstrapExpect, tags.Expect)
		if serf.MemberStatus(m.Status) == serf.StatusAlive {
			alive[tags.ID] = true
		} else {
			downServers = append(downServers, m.Name)
		}
	}
	if len(alive) == 0 && len(downServers) == 0 {
		return "this agent does not know any servers. Join a cluster with " + Program +
			" join ADDRESS, or with retry_join in the agent's configuration."
	}
	if len(alive) == 0 {
		return fmt.Sprintf("no server is up. Start %s.", plural.List(downServers))
	}
	count.LiveServers = len(alive)
	for _, v := range raftServers {
		if v == nil || !v.Voter {
			continue
		}
		count.Voters++
		if !alive[v.ID] {
			count.Missing = append(count.Missing, voterName(v))
		}
	}
	reason, advice := count.Explain()
	return reason + " " + advice
}

// voterName returns the name of a server, or its address if the server has not been seen in gossip since the agent started.
func voterName(v *api.RaftServer) string {
	if v.Node == wire.UnknownServer || v.Node == "" {
		return v.Address
	}
	return v.Node
}

// IsServer reports whether a member announces itself as a server.
func IsServer(m *api.AgentMember) bool { return m.Tags["role"] == members.RoleServer }
