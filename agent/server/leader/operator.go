package leader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// Operator has the RPC methods about Raft and autopilot, for operators and for other servers. It does not forward
// calls. If only the leader can answer a method, call the method only on the leader; other servers return an error or a
// wrong answer. Any goroutine may call its methods.
type Operator struct {
	l    *Leader
	raft *consensus.Node
}

// NewOperator returns the Operator of the server that l belongs to.
func NewOperator(l *Leader) *Operator { return &Operator{l: l, raft: l.cfg.Raft} }

// Peers returns the addresses of the servers in the Raft configuration.
func (c *Operator) Peers(_ context.Context, _ *wire.DCSpecificRequest, reply *[]string) error {
	*reply = c.raft.Peers()
	return nil
}

// RaftStats answers a poll.
func (c *Operator) RaftStats(_ context.Context, _ *wire.Empty, reply *wire.RaftStats) error {
	*reply = c.l.raftStats()
	return nil
}

// CheckDisk returns when this server has written to its disk, or an error if it cannot.
func (c *Operator) CheckDisk(ctx context.Context, _, _ *wire.Empty) error {
	return c.raft.CheckDisk(ctx)
}

// Diagnose returns the problems of the cluster, as this server sees them.
func (c *Operator) Diagnose(ctx context.Context) wire.Problems { return c.l.Diagnose(ctx) }

// RaftGetConfiguration returns the servers in the cluster. On the leader, each LastIndex
// is that of autopilot's last check. On other servers, only their own LastIndex is set.
// The field Index of the reply is always 0, because the Raft library does not report it.
func (c *Operator) RaftGetConfiguration(_ context.Context, _ *wire.DCSpecificRequest, reply *wire.RaftConfiguration) error {
	byID := map[string]members.Member{}
	for _, m := range c.l.gossipServers() {
		if !byID[m.ID].Alive() { // a renamed server is in gossip twice: prefer the name that is alive
			byID[m.ID] = m
		}
	}
	state := c.l.autopilot.GetState()
	_, leaderID := c.raft.Leader()
	reply.Servers = []*wire.RaftServer{}
	for _, s := range c.raft.Servers() {
		server := &wire.RaftServer{
			ID: string(s.ID), Node: wire.UnknownServer, Address: string(s.Address), Leader: string(s.ID) == leaderID,
			ProtocolVersion: members.RaftProtocol, Voter: s.Suffrage == raft.Voter,
		}
		if m, ok := byID[string(s.ID)]; ok {
			server.Node, server.ProtocolVersion = m.Name, cmp.Or(m.RaftProtocol, members.RaftProtocol)
		}
		if polled := state.Servers[s.ID]; polled != nil {
			server.LastIndex = polled.Stats.LastIndex
		}
		if string(s.ID) == c.l.cfg.NodeID {
			server.LastIndex = c.raft.LastIndex()
		}
		reply.Servers = append(reply.Servers, server)
	}
	return nil
}

// RaftRemovePeerByAddress removes the server with this address from the cluster.
func (c *Operator) RaftRemovePeerByAddress(ctx context.Context, req *wire.RaftRemovePeerRequest, _ *wire.Empty) error {
	for _, s := range c.raft.Servers() {
		if string(s.Address) == req.Address {
			return c.remove(ctx, string(s.ID))
		}
	}
	return fmt.Errorf("address %q was not found in the Raft configuration", req.Address)
}

// RaftRemovePeerByID removes the server with this id from the cluster. It changes nothing, and returns an error, if the remaining
// voters could not commit.
func (c *Operator) RaftRemovePeerByID(ctx context.Context, req *wire.RaftRemovePeerRequest, _ *wire.Empty) error {
	return c.remove(ctx, req.ID)
}

func (c *Operator) remove(ctx context.Context, id string) error {
	err := c.l.pilotRaft.removeIfSafe(ctx, raftID(id), func() error { return c.raft.RemoveServer(ctx, id) })
	if errors.Is(err, consensus.ErrUnknownServer) {
		return fmt.Errorf("id %q was not found in the Raft configuration", id)
	}
	if err == nil {
		c.l.log.Warn("removed a server from the cluster, as an operator asked", "id", id)
	}
	return err
}

// TransferLeader makes another server the leader.
func (c *Operator) TransferLeader(ctx context.Context, req *wire.TransferLeaderRequest, reply *wire.TransferLeaderResponse) error {
	err := c.raft.TransferLeadership(ctx, req.ID)
	reply.Success = err == nil
	return err
}

// AutopilotGetConfiguration returns autopilot's configuration.
func (c *Operator) AutopilotGetConfiguration(_ context.Context, _ *wire.DCSpecificRequest, reply *wire.AutopilotConfig) error {
	_, conf := c.l.state().AutopilotConfig()
	if conf == nil {
		return errors.New("autopilot config not initialized yet")
	}
	*reply = *conf
	return nil
}

// AutopilotSetConfiguration replaces autopilot's configuration, and replies whether it
// did. With CAS, it does so only if the current configuration has the ModifyIndex of the
// request.
func (c *Operator) AutopilotSetConfiguration(ctx context.Context, req *wire.AutopilotSetConfigRequest, reply *bool) error {
	switch conf := &req.Config; {
	case conf.LastContactThreshold < 0:
		return fmt.Errorf("LastContactThreshold is %s, must not be negative", conf.LastContactThreshold)
	case conf.ServerStabilizationTime < 0:
		return fmt.Errorf("ServerStabilizationTime is %s, must not be negative", conf.ServerStabilizationTime)
	}
	answer, err := c.raft.Apply(ctx, fsm.Autopilot, req)
	if err != nil {
		return err
	}
	casSucceeded, hasCASResult := answer.(bool)
	*reply = casSucceeded || !hasCASResult
	return nil
}

var serfStatus = map[autopilot.NodeStatus]serf.MemberStatus{
	autopilot.NodeAlive:  serf.StatusAlive,
	autopilot.NodeFailed: serf.StatusFailed,
	autopilot.NodeLeft:   serf.StatusLeft,
}

// ServerHealth returns the health of the servers, as autopilot on the leader sees it.
func (c *Operator) ServerHealth(ctx context.Context, _ *wire.DCSpecificRequest, reply *wire.AutopilotHealth) error {
	state, err := c.l.pilotState(ctx)
	if err != nil {
		return err
	}
	healthy, tolerance := c.l.lastPolls().clusterHealth(state)
	*reply = wire.AutopilotHealth{Healthy: healthy, FailureTolerance: tolerance, Servers: []wire.AutopilotServerHealth{}}
	for _, s := range state.Servers {
		diskFull := c.l.lastPolls().isFull(s.Server.ID)
		reply.Servers = append(reply.Servers, wire.AutopilotServerHealth{
			ID: string(s.Server.ID), Name: s.Server.Name, Address: string(s.Server.Address),
			SerfStatus: serfStatus[s.Server.NodeStatus], Version: s.Server.Version, Leader: s.State == autopilot.RaftLeader,
			LastContact: max(s.Stats.LastContact, 0), LastTerm: s.Stats.LastTerm, LastIndex: s.Stats.LastIndex,
			Healthy: s.Health.Healthy && !diskFull, Voter: s.HasVotingRights(),
			StableSince: s.Health.StableSince.UTC().Truncate(time.Second), DiskFull: diskFull,
		})
	}
	slices.SortFunc(reply.Servers, func(a, b wire.AutopilotServerHealth) int { return strings.Compare(a.ID, b.ID) })
	return nil
}

// AutopilotState returns everything that autopilot knows about the servers.
func (c *Operator) AutopilotState(ctx context.Context, _ *wire.DCSpecificRequest, reply *wire.AutopilotState) error {
	state, err := c.l.pilotState(ctx)
	if err != nil {
		return err
	}
	healthy, tolerance := c.l.lastPolls().clusterHealth(state)
	*reply = wire.AutopilotState{
		Healthy: healthy, FailureTolerance: tolerance, OptimisticFailureTolerance: tolerance,
		Servers: map[string]*wire.AutopilotServerState{}, Leader: string(state.Leader), Voters: []string{},
	}
	for _, id := range state.Voters {
		reply.Voters = append(reply.Voters, string(id))
	}
	for id, s := range state.Servers {
		meta := map[string]string{}
		if _, node := c.l.state().Node(nil, s.Server.Name); node != nil {
			maps.Copy(meta, node.Meta)
		}
		reply.Servers[string(id)] = &wire.AutopilotServerState{
			ID: string(id), Name: s.Server.Name, Address: string(s.Server.Address), NodeStatus: string(s.Server.NodeStatus),
			Version: s.Server.Version, LastContact: max(s.Stats.LastContact, 0), LastTerm: s.Stats.LastTerm, LastIndex: s.Stats.LastIndex,
			Healthy: s.Health.Healthy && !c.l.lastPolls().isFull(id), StableSince: s.Health.StableSince.UTC().Truncate(time.Second),
			Status: string(s.State), Meta: meta, NodeType: string(s.Server.NodeType), RaftVersion: s.Server.RaftVersion,
		}
	}
	return nil
}
