package command

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/plural"
	"lictor/rpc/wire"
)

// whyNoLeader explains an error that says that there is no leader, no server or no such
// datacenter, or that the leader cannot be reached: it tells how many servers are up and
// how many are needed. It returns "" for other errors, and if the agent does not list its
// members.
func (h *httpClient) whyNoLeader(err error) string {
	if statusCode(err) == 0 {
		return ""
	}
	if isKind(err, wire.ErrNoPath) {
		return fmt.Sprintf("%s %s: the agent knows no server there. To list the datacenters it knows: %s catalog datacenters", wire.ErrNoPath, h.conf.Datacenter, program)
	}
	text := ""
	switch {
	case isKind(err, errLeaderCall) && isKind(err, errDial):
		text = "The leader does not answer"
	case isKind(err, wire.ErrNoServers):
		text = string(wire.ErrNoServers)
	case isKind(err, wire.ErrNoLeader):
		text = string(wire.ErrNoLeader)
	default:
		return ""
	}
	list, err := h.Agent().Members(false)
	if err != nil {
		return ""
	}
	list = slices.DeleteFunc(list, func(m *api.AgentMember) bool { return m == nil })
	if dc := h.conf.Datacenter; dc != "" && len(list) > 0 && members.ParseTags(list[0].Tags).Datacenter != dc {
		return fmt.Sprintf("%s in datacenter %s. Run the command on an agent there to see why.", text, dc)
	}
	// Every server knows the Raft configuration, even if there is no leader.
	raft, err := h.Operator().RaftGetConfiguration(&api.QueryOptions{AllowStale: true})
	if err != nil {
		raft = &api.RaftConfiguration{}
	}
	return text + ": " + quorum(list, raft.Servers)
}

// quorum returns a sentence that says how many servers are up, how many are needed to elect
// a leader, and what to do. If there are no voters, because the Raft configuration is
// unknown, it counts the members that are servers.
func quorum(list []*api.AgentMember, voters []*api.RaftServer) string {
	alive := map[string]bool{} // by node ID
	var names, down []string
	expect := 0
	for _, m := range list {
		if !isServer(m) || serf.MemberStatus(m.Status) == serf.StatusLeft {
			continue
		}
		tags := members.ParseTags(m.Tags)
		expect = max(expect, tags.Expect)
		names = append(names, m.Name)
		if serf.MemberStatus(m.Status) == serf.StatusAlive {
			alive[tags.ID] = true
		} else {
			down = append(down, m.Name)
		}
	}
	if len(names) == 0 {
		return "this agent knows no server. Join a cluster with " + program + " join ADDRESS, or with retry_join in the agent's configuration."
	}
	if len(alive) == 0 {
		return fmt.Sprintf("no server is up. Start %s.", enumerate(down))
	}
	total := 0
	if len(voters) > 0 {
		down = nil
	}
	for _, v := range voters {
		if v == nil || !v.Voter {
			continue
		}
		total++
		if !alive[v.ID] {
			down = append(down, v.Node)
		}
	}
	if total == 0 {
		if len(alive) < expect {
			return fmt.Sprintf("%s, and bootstrap_expect waits for all of them. Start the others, and make them join this one.", isUp(len(alive), expect))
		}
		return "the servers have not elected a first leader. Set bootstrap_expect on every server to the number of servers."
	}
	need, up := total/2+1, total-len(down)
	if up >= need {
		return fmt.Sprintf("%s, which is enough to elect a leader. Try again in a few seconds. If the error stays, read the servers' logs.", isUp(up, total))
	}
	return fmt.Sprintf("%s, %d %s needed. Start %s.", isUp(up, total), need, plural.Pick(need, "is", "are"), enumerate(down))
}

// isUp returns a text such as "1 of 3 servers is up".
func isUp(up, total int) string {
	return fmt.Sprintf("%d of %s %s up", up, plural.Count(total, "server"), plural.Pick(up, "is", "are"))
}

// enumerate returns the names as "a, b and c".
func enumerate(names []string) string {
	if n := len(names); n > 1 {
		return strings.Join(names[:n-1], ", ") + " and " + names[n-1]
	}
	return strings.Join(names, "")
}
