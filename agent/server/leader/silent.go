package leader

import (
	"context"
	"slices"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// A server can be alive in gossip and still be useless to the cluster, for example if a firewall blocks its RPC port.
// While a voter does not answer the leader's polls, the leader adds a critical check to the voter's service "consul".
// So every view of health shows the voter, and DNS leaves it out. The other services of its node are not affected.

// markSilentVoters adds and removes these checks until ctx ends.
func (l *Leader) markSilentVoters(ctx context.Context) {
	for sleep.Tick(ctx, l.cfg.Times.AutopilotHealth) {
		if l.state().MayRollBack() {
			continue // a leader of Consul would never remove the check
		}
		_, servers := l.state().CheckServiceNodes(nil, wire.ConsulService, nil, nil)
		var err error
		for i := 0; err == nil && i < len(servers); i++ {
			err = l.updateVoterCheck(ctx, servers[i])
		}
		if err != nil && ctx.Err() == nil {
			l.log.Warn("could not record which servers do not answer, will try again", "error", err)
		}
	}
}

// updateVoterCheck adds or removes the check of one server.
func (l *Leader) updateVoterCheck(ctx context.Context, s wire.CheckServiceNode) error {
	peer, inRaftConfig := l.cfg.Raft.Server(s.Node.ID)
	isVoter := inRaftConfig && peer.Suffrage == raft.Voter
	hasCheck := slices.ContainsFunc(s.Checks, func(c *wire.HealthCheck) bool { return c.CheckID == wire.VoterHealth })
	poll := l.lastPolls()[raftID(s.Node.ID)]
	silent := isVoter && poll.silent()
	mayClear := !isVoter || poll.everAnswered() // a new leader keeps a voter's check until the voter has answered
	switch {
	case silent && !hasCheck:
		l.log.Warn("a voting server is not responding", "server", s.Node.Node, "addr", peer.Address)
		return l.apply(ctx, fsm.Register, &wire.RegisterRequest{
			Datacenter: l.cfg.Datacenter, Node: s.Node.Node, Address: s.Node.Address, SkipNodeUpdate: true,
			Check: &wire.HealthCheck{
				Node: s.Node.Node, CheckID: wire.VoterHealth, Name: "Vote", ServiceID: s.Service.ID, Status: wire.HealthCritical,
				Output: "the server does not answer the leader at " + string(peer.Address),
			},
		})
	case !silent && hasCheck && mayClear:
		return l.apply(ctx, fsm.Deregister, &wire.DeregisterRequest{
			Datacenter: l.cfg.Datacenter, Node: s.Node.Node, CheckID: wire.VoterHealth,
		})
	}
	return nil
}
