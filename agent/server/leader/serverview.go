package leader

import (
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
)

// serverView is what Raft and gossip say about the servers at one moment.
type serverView struct {
	*Leader
	peers   []raft.Server    // in the Raft configuration
	members []members.Member // the servers in gossip
}

// member returns the gossip member with this ID. Its status is serf.StatusNone if gossip does not have it. A renamed
// server is in gossip under several names: member prefers a name that is alive, and avoids a name that has left.
func (view serverView) member(id string) (found members.Member) {
	for _, s := range view.members {
		if s.ID != id {
			continue
		}
		if found.Status == serf.StatusNone || found.Status == serf.StatusLeft || s.Alive() {
			found = s
		}
	}
	return found
}

func (view serverView) inCluster(id string) bool {
	return slices.ContainsFunc(view.peers, func(p raft.Server) bool { return string(p.ID) == id })
}

// responds reports whether a server has answered autopilot's last poll. It is always true for this server.
func (view serverView) responds(id string) bool {
	poll := view.pilot.lastPoll(raftID(id))
	answeredLastPoll := poll.stats != nil && poll.missed == 0
	return id == view.cfg.NodeID || answeredLastPoll
}

// isGone reports whether gossip and autopilot's polls agree that a server of the cluster is gone. If gossip shows the
// server as failed, one missed poll is enough. If gossip does not know the server, it must have missed several in a row.
func (view serverView) isGone(id string) bool {
	switch view.member(id).Status {
	case serf.StatusFailed:
		return !view.responds(id)
	case serf.StatusNone: // gossip forgets failed members, for example when all agents restart
		return view.pilot.lastPoll(raftID(id)).silent()
	}
	return false
}

// voters returns the IDs of the servers that have a vote.
func (view serverView) voters() (ids []string) {
	for _, p := range view.peers {
		if p.Suffrage == raft.Voter {
			ids = append(ids, string(p.ID))
		}
	}
	return ids
}

// nameOf returns the name of a server, or its address if neither gossip nor the catalog has it.
func (view serverView) nameOf(s raft.Server) string {
	if m := view.member(string(s.ID)); m.Name != "" {
		return m.Name
	}
	if node := view.state().NodeByID(nil, string(s.ID)); node != nil {
		return node.Node
	}
	return string(s.Address)
}

// expectedServers returns how many servers are alive in gossip, and the highest bootstrap_expect among them.
func (view serverView) expectedServers() (alive, expect int) {
	for _, s := range view.members {
		if s.Alive() {
			alive++
			expect = max(expect, s.Expect)
		}
	}
	return alive, expect
}
