package leader

import (
	"context"
	"slices"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// A server can be alive in gossip and still be of no use to the cluster, for example behind a firewall that has
// closed its RPC port. While a voter does not answer the leader, its service "consul" has a critical check. So all
// that shows health names it, and DNS leaves it out. The other services of its node do not change.

// nameSilentVoters adds and removes these checks until ctx ends.
func (l *Leader) nameSilentVoters(ctx context.Context) {
	for pause(ctx, l.cfg.Times.AutopilotHealth) {
		if l.state().MayGoBack() {
			continue // a leader of Consul would never remove the check
		}
		_, servers := l.state().CheckServiceNodes(nil, wire.ConsulService, nil, nil)
		var err error
		for i := 0; err == nil && i < len(servers); i++ {
			err = l.judgeVoter(ctx, servers[i])
		}
		if err != nil && ctx.Err() == nil {
			l.log.Warn("could not note which servers do not answer, will try again", "error", err)
		}
	}
}

// judgeVoter adds or removes the check of one server.
func (l *Leader) judgeVoter(ctx context.Context, s wire.CheckServiceNode) error {
	peer, listed := l.cfg.Raft.Server(s.Node.ID)
	votes := listed && peer.Suffrage == raft.Voter
	named := slices.ContainsFunc(s.Checks, func(c *wire.HealthCheck) bool { return c.CheckID == wire.VoterHealth })
	h := l.pilot.hearing(raftID(s.Node.ID))
	switch silent := votes && h.silent(); {
	case silent && !named:
		l.log.Warn("a server has a vote and does not answer", "server", s.Node.Node, "addr", peer.Address)
		return l.apply(ctx, fsm.Register, &wire.RegisterRequest{
			Datacenter: l.cfg.Datacenter, Node: s.Node.Node, Address: s.Node.Address, SkipNodeUpdate: true,
			Check: &wire.HealthCheck{
				Node: s.Node.Node, CheckID: wire.VoterHealth, Name: "Vote", ServiceID: s.Service.ID, Status: wire.HealthCritical,
				Output: "the server does not answer the leader at " + string(peer.Address),
			},
		})
	case !silent && named && (!votes || h.stats != nil): // a new leader keeps the check until it has an answer
		return l.apply(ctx, fsm.Deregister, &wire.DeregisterRequest{Datacenter: l.cfg.Datacenter, Node: s.Node.Node, CheckID: wire.VoterHealth})
	}
	return nil
}
