package leader

import (
	"fmt"
	"slices"

	"lictor/agent/members"
	"lictor/rpc/wire"
)

// missingSettings returns the settings that guard a server's data, that all live servers of the cluster have, and that s lacks. A
// server of Lictor also compares its access control itself (see package admission), but a server of Consul does not.
func (m *memberSync) missingSettings(s members.Member, status wire.NodeStatus) []string {
	others := m.liveClusterServers()
	if len(others) == 0 {
		return nil
	}
	_, plan := m.state().SecurePlan(nil)
	protections, verification := s.Lacks(), s.LacksVerification(plan)
	isPrimaryDatacenter, refusesStrangers := true, true
	for _, other := range others {
		protections &= other.Has()
		verification &= other.Verifies()
		isPrimaryDatacenter = isPrimaryDatacenter && other.Has().IsPrimary()
		refusesStrangers = refusesStrangers && other.Verifies().Incoming()
	}
	if status.Access != nil { // the operator has turned these off on a server that was in the cluster before
		protections &^= members.ParseProtections(status.Access.Lowered)
	}
	lines := protections.Lines()

	// A server with data may differ in the other settings, because that is how an operator changes them.
	if s.Cluster != wire.NoCluster {
		return lines
	}
	if isPrimaryDatacenter && s.Has().Includes(members.Secondary) {
		lines = append(lines, fmt.Sprintf("primary_datacenter = %q", m.cfg.Datacenter))
	}
	if refusesStrangers { // otherwise anybody can call the other servers, and this one opens nothing
		lines = append(lines, verification.Lines()...)
	}
	return lines
}

// liveClusterServers returns the servers that are alive in gossip, and in the Raft configuration.
func (m *memberSync) liveClusterServers() []members.Member {
	return slices.DeleteFunc(m.gossipServers(), func(s members.Member) bool {
		_, listed := m.cfg.Raft.Server(s.ID)
		return !listed || !s.Alive()
	})
}
