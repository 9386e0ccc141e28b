package server

import (
	"context"
	"net"
	"slices"
	"strings"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/access/admission"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// This file connects a server to package admission, which keeps a server out of a cluster whose access control is
// stricter than its own. A "protection" is one setting of access control (see members.Protections).

// createGate creates the admission gate, and makes cfg.Info report this server's protections. Raft must have started.
func (s *Server) createGate(cfg *Config) {
	log, router, dc := cfg.RaftLog, cfg.Router, cfg.Datacenter
	s.gate = admission.New(admission.Config{
		NodeID: cfg.NodeID, DataDir: log.dataDir, Before: log.lastRunProtections, Has: log.configuredProtections,
		Raft: s.Raft, ServerMembers: cfg.ServerMembers, Log: cfg.Log,
		CopiesEnforcedTokens: func() (copies, known bool) { return s.Access.CopiesEnforcedTokens() }, // s.Access exists before Run
		Ask: func(ctx context.Context, addr string) (status wire.NodeStatus, err error) {
			err = router.CallServer(ctx, dc, addr, wire.MethodInternalAgentInfo, &wire.DCSpecificRequest{Datacenter: dc}, &status)
			return status, err
		},
	})
	agentInfo := cfg.Info
	cfg.Info = func() wire.NodeStatus {
		status, record := agentInfo(), s.gate.Record()
		status.Access = &wire.ServerAccess{Has: record.Has.String()}
		// Lowered lists the protections that the operator has turned off here on purpose, and the leader does not demand those.
		// Only a server that has data gets this exemption: a new server needs all protections of the cluster.
		if s.Raft.LastIndex() > 0 {
			status.Access.Lowered = record.Lowered.String()
		}
		return status
	}
}

// acceptRaft hands a connection to Raft, unless the admission gate forbids replication to this server.
func (s *Server) acceptRaft(conn net.Conn, _ rpcserver.Peer) {
	if !s.gate.MayReplicate(context.Background()) {
		conn.Close()
		return
	}
	s.Raft.Accept(conn)
}

// membersInCluster returns the servers of the LAN pool that are in the Raft configuration.
func (s *Server) membersInCluster() (list []serf.Member) {
	for _, m := range members.Servers(s.cfg.ServerMembers()) {
		if _, inRaftConfig := s.Raft.Server(m.ID); inRaftConfig {
			list = append(list, m.Member)
		}
	}
	return list
}

// warnOfUnprotected logs the servers of this datacenter that protect its data less than other servers do.
func (s *Server) warnOfUnprotected() {
	_, plan := s.log.FSM.State().SecurePlan(nil)
	for _, weaker := range members.Unprotected(s.cfg.ServerMembers(), plan) {
		if s.warnings.Allow("unprotected", weaker.Node) {
			s.cfg.Log.Warn("a server has less access control than the others, or less encryption",
				"server", weaker.Node, "lacks", strings.Join(weaker.Lacks, ", "))
		}
	}
}

// MayRemoveFromWAN checks a force-leave in the WAN pool. It returns an error if the member belongs to a datacenter with
// stricter access control, and the token lacks operator:write there. A datacenter without a live server is not asked: the
// command exists to remove such a datacenter.
func (s *Server) MayRemoveFromWAN(ctx context.Context, token, member string) error {
	servers := members.Servers(s.cfg.WAN.ServerMembers())
	i := slices.IndexFunc(servers, func(m members.Member) bool { return m.Name == member })
	if i < 0 {
		return nil
	}
	dc := servers[i].Datacenter
	if !slices.ContainsFunc(servers, func(m members.Member) bool { return m.Alive() && m.Datacenter == dc }) {
		return nil
	}
	return s.Access.RequireIn(ctx, []string{dc}, token, acl.Operator, acl.Write)
}
