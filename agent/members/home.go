package members

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc/wire"
)

// Home chooses the cluster whose servers an agent calls, if the gossip of a datacenter has servers of several clusters. That
// happens when a reinstalled server bootstraps a new cluster during a partition. The agent stays with its home cluster, even while
// all servers of that cluster are down. It switches only to a cluster that has the home cluster's data, if the home cluster's
// servers are permanently gone, or if gossip has no trace of them.
//
// In this file, a server "answers" if gossip has it as alive or leaving. Choosing "from scratch" means taking the largest
// cluster, regardless of earlier choices.
//
// Each server announces the ID of its cluster (Cluster.ID), and where the data of that cluster came from (Cluster.From). From can
// be the ID of an earlier cluster, wire.FromUnnamed if the same cluster had no ID before, or wire.FromUnknown after the restore
// of a snapshot without an ID. A server that has no data yet announces wire.NoCluster.
//
// Home knows only what gossip says. If a server returns at its old address with a second cluster before its failure was noticed,
// requests can reach the wrong cluster until gossip brings its new tags.
//
// The zero value knows no cluster yet. It is safe for concurrent use.
type Home struct {
	// remote is set if the Home is for another datacenter. A remote cluster also counts as gone once gossip has reaped its servers.
	remote bool

	mu             sync.Mutex // guards the fields below
	memory         HomeMemory
	chosenAt       time.Time // when a cluster was last chosen from scratch; see SettleTime
	elsewhereSince time.Time // since when HomeMemory.isElsewhere has been true; zero while it is false
}

// HomeMemory is the state of a Home that has to survive a restart.
type HomeMemory struct {
	Cluster string       `json:",omitempty"` // ID of the home cluster; "" if it announces none
	Servers []HomeServer `json:",omitempty"` // its servers, as of the last time one was alive; empty before a choice
	// Before is the ID of the previous home cluster, if the agent has switched away without proof that it is gone. The agent
	// returns to that cluster if it comes back.
	Before string `json:",omitempty"`
	// Neighbors are the sorted IDs of the other clusters that were in gossip when Servers was recorded.
	Neighbors []string `json:",omitempty"`
}

// HomeServer is a server of the cluster that an agent uses.
type HomeServer struct{ Name, ID, Addr string }

// Equal reports whether two memories are the same.
func (m HomeMemory) Equal(o HomeMemory) bool {
	return m.Cluster == o.Cluster && m.Before == o.Before && slices.Equal(m.Servers, o.Servers) && slices.Equal(m.Neighbors, o.Neighbors)
}

// NewHome returns a Home that continues from a stored state.
func NewHome(m HomeMemory) *Home { return &Home{memory: m} }

// Memory returns what h knows. The caller must not change it.
func (h *Home) Memory() HomeMemory {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.memory
}

// SettleTime is how long the list of servers may be incomplete, because gossip reports the members of a join one by one. A choice
// from scratch may change for so long, and an agent waits so long for a trace of its home cluster. So if Choose refuses all live
// servers, it has to be called again after SettleTime.
const SettleTime = time.Second

// Choose takes all servers of the datacenter in gossip, updates the choice of the home cluster, and returns the servers of that
// cluster that answer. If there is no home cluster and no server has data yet, it returns all servers that answer.
func (h *Home) Choose(servers []Member) []Member {
	h.mu.Lock()
	defer h.mu.Unlock()
	live := filterMembers(servers, Member.Answers)
	withData := filterMembers(live, func(s Member) bool { return s.Cluster != wire.NoCluster })
	m := &h.memory
	if len(withData) == 0 || !m.isElsewhere(servers) {
		h.elsewhereSince = time.Time{}
	} else if h.elsewhereSince.IsZero() {
		h.elsewhereSince = time.Now()
	}
	hasMoved := !h.elsewhereSince.IsZero() && time.Since(h.elsewhereSince) >= SettleTime
	fromScratch := true
	if hasChosenBefore := len(m.Servers) > 0; hasChosenBefore {
		fromScratch = m.updateCluster(servers, withData, h.remote || hasMoved)
	}
	if fromScratch && len(withData) == 0 {
		*m = HomeMemory{}
		return live // servers without data answer that there is no leader yet
	}
	if fromScratch {
		h.chosenAt = time.Now()
	}
	// A choice from scratch takes the largest cluster, and is repeated at each call within SettleTime.
	if time.Since(h.chosenAt) < SettleTime && len(withData) > 0 {
		*m = HomeMemory{Cluster: largestCluster(withData)}
	}
	return m.remember(servers)
}

// largestCluster returns the ID of the cluster with the most servers. In a tie, it returns the oldest cluster, whose ID sorts first.
func largestCluster(servers []Member) string {
	size := map[string]int{}
	for _, s := range servers {
		size[s.Cluster.ID]++
	}
	return slices.MinFunc(servers, func(a, b Member) int {
		return cmp.Or(size[b.Cluster.ID]-size[a.Cluster.ID], cmp.Compare(a.Cluster.ID, b.Cluster.ID))
	}).Cluster.ID
}

// updateCluster changes m.Cluster if the agent has to move to another cluster. The list servers has all servers in gossip, and
// liveServers has those that answer and have data. With absentIsGone, a server that gossip does not know counts as gone.
// updateCluster returns true if the caller has to choose a cluster from scratch, because all servers of the home cluster were
// replaced or are absent.
//
// The cluster ID "" stands for servers that announce no ID, such as those of Consul.
func (m *HomeMemory) updateCluster(servers, liveServers []Member, absentIsGone bool) (fromScratch bool) {
	isUp := func(id string) bool {
		return slices.ContainsFunc(liveServers, func(s Member) bool { return s.Cluster.ID == id })
	}
	// Return to the previous home cluster if it is back.
	if m.Before != "" && isUp(m.Before) {
		m.switchPermanently(m.Before)
	}
	// If the home cluster had no ID, and one of its servers announces the ID that it has got since, adopt that ID.
	for _, s := range liveServers {
		gotClusterID := m.Cluster == "" && s.Cluster.From == wire.FromUnnamed
		if gotClusterID && m.remembersNodeID(s) {
			m.switchPermanently(s.Cluster.ID)
		}
	}
	if isUp(m.Cluster) {
		return false
	}

	// No server announces the home cluster and answers. Prefer a cluster that has the home cluster's data.
	if successors := filterMembers(liveServers, m.isSuccessor); len(successors) > 0 {
		m.switchPermanently(largestCluster(successors))
		return false
	}
	homeHasID := m.Cluster != ""
	leftOrAbsent := absentIsGone && len(m.homeServers(servers)) == 0
	seemsGone := leftOrAbsent || m.allServersMatch(servers, m.showsGone)
	switch {
	case homeHasID && isUp(""):
		// The servers without an ID may be those of the home cluster.
		m.switchUntilHomeReturns("")
	case m.allServersMatch(servers, m.replaces):
		// Another cluster has taken the name or the address of every home server.
		return true
	case homeHasID && len(liveServers) > 0 && seemsGone:
		m.switchUntilHomeReturns(largestCluster(liveServers))
	case absentIsGone && !slices.ContainsFunc(servers, m.isHomeServer):
		// Gossip knows no server of the home cluster.
		return true
	}
	return false
}

// isElsewhere reports whether the agent has a home cluster of which the servers in gossip have no trace. A server with the name or
// the address of a home server is a trace: it may have been reinstalled while the other home servers are down. So is a server
// of a cluster that has shared its gossip with the home cluster.
func (m *HomeMemory) isElsewhere(servers []Member) bool {
	isTrace := func(s Member) bool {
		return m.isHomeServer(s) || slices.Contains(m.Neighbors, s.Cluster.ID) ||
			slices.ContainsFunc(m.Servers, func(remembered HomeServer) bool { return m.replaces(remembered, s) })
	}
	return len(m.Servers) > 0 && !slices.ContainsFunc(servers, isTrace)
}

// switchPermanently makes the cluster with this ID the home cluster, and forgets the previous one.
func (m *HomeMemory) switchPermanently(id string) { m.Cluster, m.Before = id, "" }

// switchUntilHomeReturns makes the cluster with this ID the home cluster, until the present home cluster is up again. The present
// home cluster must have an ID, because an empty Before means that there is no cluster to return to.
func (m *HomeMemory) switchUntilHomeReturns(id string) { m.Cluster, m.Before = id, m.Cluster }

// isSuccessor reports whether the cluster of s has, or may have, the data of the home cluster. That is so if its data comes from
// the home cluster, or from a snapshot of an unknown cluster.
func (m *HomeMemory) isSuccessor(s Member) bool {
	return s.Cluster.From == wire.FromUnknown || s.Cluster.From == cmp.Or(m.Cluster, wire.FromUnnamed)
}

// allServersMatch reports whether, for each remembered server of the home cluster, one of the given servers matches.
func (m *HomeMemory) allServersMatch(servers []Member, match func(HomeServer, Member) bool) bool {
	for _, remembered := range m.Servers {
		if !slices.ContainsFunc(servers, func(s Member) bool { return match(remembered, s) }) {
			return false
		}
	}
	return true
}

// replaces reports whether s has the name or the address of the remembered server, but belongs to another cluster.
func (m *HomeMemory) replaces(remembered HomeServer, s Member) bool {
	sameNameOrAddr := wire.SameName(remembered.Name, s.Name) || remembered.Addr == s.RPCAddr.String()
	return sameNameOrAddr && !m.isHomeServer(s)
}

// showsGone reports whether s shows that the remembered server has left or was replaced.
func (m *HomeMemory) showsGone(remembered HomeServer, s Member) bool {
	hasLeft := remembered.ID == s.ID && s.Status == serf.StatusLeft
	return hasLeft || m.replaces(remembered, s)
}

// remembersNodeID reports whether s has the node ID of a remembered server.
func (m *HomeMemory) remembersNodeID(s Member) bool {
	return slices.ContainsFunc(m.Servers, func(remembered HomeServer) bool { return remembered.ID == s.ID })
}

// isHomeServer reports whether s belongs to the home cluster: it announces the home cluster's ID, or it announces no ID and is a
// remembered server.
func (m *HomeMemory) isHomeServer(s Member) bool {
	if s.Cluster.ID == m.Cluster {
		return true
	}
	return s.Cluster.ID == "" && m.remembersNodeID(s)
}

// homeServers returns the servers of the home cluster that have not left.
func (m *HomeMemory) homeServers(servers []Member) []Member {
	return filterMembers(servers, func(s Member) bool { return m.isHomeServer(s) && s.Status != serf.StatusLeft })
}

// remember stores the servers and the neighbors of the home cluster, unless all its servers are down. It returns those that answer.
func (m *HomeMemory) remember(servers []Member) []Member {
	own := m.homeServers(servers)
	live := filterMembers(own, Member.Answers)
	if len(live) == 0 {
		return nil
	}
	neighbors := map[string]bool{}
	for _, s := range servers {
		if !m.isHomeServer(s) && s.Cluster != wire.NoCluster {
			neighbors[s.Cluster.ID] = true
		}
	}
	m.Servers, m.Neighbors = nil, slices.Sorted(maps.Keys(neighbors))
	for _, s := range own {
		m.Servers = append(m.Servers, HomeServer{s.Name, s.ID, s.RPCAddr.String()})
	}
	slices.SortFunc(m.Servers, func(a, b HomeServer) int { return cmp.Compare(a.Name, b.Name) })
	return live
}

// filterMembers returns the members that match, in a new list.
func filterMembers(list []Member, match func(Member) bool) []Member {
	return slices.DeleteFunc(slices.Clone(list), func(m Member) bool { return !match(m) })
}

// OtherServers returns the sorted names of the live servers that do not belong to ownCluster.
func OtherServers(lan []serf.Member, ownCluster wire.ClusterIdentity) []string {
	return otherServers(Servers(lan), ownCluster)
}

func otherServers(servers []Member, ownCluster wire.ClusterIdentity) (names []string) {
	for _, s := range servers {
		if s.Alive() && ownCluster.Excludes(s.Cluster) {
			names = append(names, s.Name)
		}
	}
	slices.Sort(names)
	return names
}
