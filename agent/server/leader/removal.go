package leader

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/telemetry/health"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file has the check that precedes each removal of a server. Raft uses a new configuration before it is committed. If the
// remaining voters cannot commit it, the cluster loses its leader, and nobody can undo the removal.

// quorumError refuses the removal of a voter.
type quorumError struct{ health.QuorumCheck }

func (e quorumError) Error() string {
	return fmt.Sprintf("%s. First start or repair %s, or remove a server that will not come back with: lictor operator raft remove-peer",
		e.Reason(), plural.Pick(len(e.Unable), "that server", "those servers"))
}

// MayLeave returns an error if the cluster would lose its quorum when this server leaves. It works on every server. A cluster that
// has no quorum even with this server has none to lose.
func (l *Leader) MayLeave(ctx context.Context) error {
	err := l.checkRemoval(ctx, raftID(l.cfg.NodeID))
	if e, ok := errors.AsType[quorumError](err); ok && e.Able+1 < quorum(e.Others+1) {
		return nil
	}
	return err
}

// checkRemoval returns a quorumError if the other voters could not commit without the server id. It asks them, because gossip and
// autopilot need seconds to notice a failure. It returns as soon as a quorum has answered.
func (l *Leader) checkRemoval(ctx context.Context, id raft.ServerID) error {
	voters := slices.DeleteFunc(slices.Clone(l.cfg.Raft.Servers()), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
	i := slices.IndexFunc(voters, func(s raft.Server) bool { return s.ID == id })
	if i < 0 || len(voters) == 1 { // Raft itself refuses to remove the only voter
		return nil
	}
	view := l.view()
	check := health.QuorumCheck{Server: view.nameOf(voters[i]), Others: len(voters) - 1}
	remaining := slices.Delete(voters, i, i+1)

	askCtx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	results := make(chan error, len(remaining))
	for _, voter := range remaining {
		go func() { results <- l.checkCanCommit(askCtx, voter, view.nameOf(voter)) }()
	}
	for range remaining {
		if err := <-results; err != nil {
			check.Unable = append(check.Unable, err.Error())
			continue
		}
		if check.Able++; check.Holds() {
			return nil
		}
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	slices.Sort(check.Unable)
	return quorumError{check}
}

// checkCanCommit asks a voter whether it would store the next entry of the leader. Servers of Consul answer, too.
func (l *Leader) checkCanCommit(ctx context.Context, voter raft.Server, name string) error {
	if string(voter.ID) == l.cfg.NodeID {
		return nil // this server is the leader, which sends no entry that it has not stored
	}
	stats, err := l.askRaftStats(ctx, string(voter.Address))
	if err != nil {
		return fmt.Errorf("%s does not answer", name)
	}
	isOwnBadDisk := func(p wire.Problem) bool { return p.Kind == wire.ProblemDisk && p.Node == name }
	leadsOtherCluster := isFromLeader(stats) && l.cfg.Raft.IsLeader()
	switch {
	case slices.ContainsFunc(stats.Problems, isOwnBadDisk):
		return fmt.Errorf("%s cannot write to its disk", name)
	case leadsOtherCluster || !hasLeader(stats):
		return fmt.Errorf("%s does not follow the leader", name)
	}
	return nil
}

// heartbeatGap is longer than the time between two heartbeats, with any raft_multiplier.
const heartbeatGap = 3 * time.Second

// hasLeader reports whether the server that has sent stats is a leader, or gets the heartbeats of one.
func hasLeader(stats wire.RaftStats) bool {
	silence, err := time.ParseDuration(stats.LastContact)
	return err == nil && silence < heartbeatGap
}
