package leader

import (
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
)

// serverView is what Raft, gossip and the polls say about the servers at one moment. The duties act on it, and package health
// judges it (see facts).
type serverView struct {
	*Leader
	peers   []raft.Server    // in the Raft configuration
	members []members.Member // the servers in gossip
	polls   polls
}

func (l *Leader) view() serverView {
	return serverView{Leader: l, peers: l.cfg.Raft.Servers(), members: l.gossipServers(), polls: l.lastPolls()}
}

func quorum(voters int) int { return voters/2 + 1 }

// others returns the other servers of the cluster. If this server is in no cluster, it returns the other live servers in gossip.
func (view serverView) others() []raft.Server {
	servers := slices.Clone(view.peers)
	for _, m := range view.members {
		if len(view.peers) == 0 && m.Alive() {
			servers = append(servers, raft.Server{ID: raftID(m.ID), Address: raft.ServerAddress(m.RPCAddr.String()), Suffrage: raft.Nonvoter})
		}
	}
	return slices.DeleteFunc(servers, func(s raft.Server) bool { return string(s.ID) == view.cfg.NodeID })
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
	return id == view.cfg.NodeID || view.polls[raftID(id)].answeredLast()
}

// isGone reports whether gossip and autopilot's polls agree that a server of the cluster is gone. If gossip shows the
// server as failed, one missed poll is enough. If gossip does not know the server, it must have missed several in a row.
func (view serverView) isGone(id string) bool {
	switch view.member(id).Status {
	case serf.StatusFailed:
		return !view.responds(id)
	case serf.StatusNone: // gossip forgets failed members, for example when all agents restart
		return view.polls[raftID(id)].silent()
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

// nameOf returns the name of a server, or its address if neither gossip, nor the catalog, nor a polled server has it.
func (view serverView) nameOf(s raft.Server) string {
	if m := view.member(string(s.ID)); m.Name != "" {
		return m.Name
	}
	if node := view.state().NodeByID(nil, string(s.ID)); node != nil {
		return node.Node
	}
	for _, p := range view.polls { // after a restart without a leader, the catalog may be empty
		for _, known := range p.stats.Servers {
			if known.ID == string(s.ID) && known.Node != known.Address {
				return known.Node
			}
		}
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
