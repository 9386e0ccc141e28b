package leader

import (
	"fmt"
	"slices"

	"lictor/agent/members"
	"lictor/rpc/wire"
)

// Every server gets all data and can become the leader, so a cluster is only as well protected as its weakest server. The
// leader therefore does not add a server that lacks a security setting which all live servers of the cluster have. There are
// two kinds of such settings: "protections" are settings of access control (see members.Protections), and "verification" is
// what a server verifies with TLS.
//
// A Lictor server also compares its own access control with the cluster's (see package admission), but a Consul server does
// not.

// missingSettings returns the lines that the configuration of newcomer lacks. status is what newcomer has answered over RPC.
func (m *memberSync) missingSettings(newcomer members.Member, status wire.NodeStatus) []string {
	clusterServers := m.liveClusterServers()
	if len(clusterServers) == 0 {
		return nil
	}
	_, plan := m.state().SecurePlan(nil)
	// Both values are bit sets. The loop keeps only the settings that every server of the cluster has.
	missingProtections, missingVerification := newcomer.Lacks(), newcomer.LacksVerification(plan)
	isPrimaryDatacenter, allVerifyIncoming := true, true
	for _, server := range clusterServers {
		missingProtections &= server.Has()
		missingVerification &= server.Verifies()
		isPrimaryDatacenter = isPrimaryDatacenter && server.Has().IsPrimary()
		allVerifyIncoming = allVerifyIncoming && server.Verifies().Incoming()
	}
	// Lowered has the protections that the operator has turned off on purpose, on a server that was in the cluster before.
	if status.Access != nil {
		missingProtections &^= members.ParseProtections(status.Access.Lowered)
	}
	lines := missingProtections.Lines()

	// A server with data may differ in the settings below, because that is how an operator changes them.
	if hasData := newcomer.Cluster != wire.NoCluster; hasData {
		return lines
	}
	if isPrimaryDatacenter && newcomer.Has().Includes(members.Secondary) {
		lines = append(lines, fmt.Sprintf("primary_datacenter = %q", m.cfg.Datacenter))
	}
	// If a server of the cluster already accepts unauthenticated peers, a newcomer without verification exposes nothing more.
	if allVerifyIncoming {
		lines = append(lines, missingVerification.Lines()...)
	}
	return lines
}

// liveClusterServers returns the servers that are alive in gossip, and in the Raft configuration.
func (m *memberSync) liveClusterServers() []members.Member {
	return slices.DeleteFunc(m.gossipServers(), func(s members.Member) bool {
		_, inRaftConfig := m.cfg.Raft.Server(s.ID)
		return !inRaftConfig || !s.Alive()
	})
}
