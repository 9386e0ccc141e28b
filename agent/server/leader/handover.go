package leader

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"
)

// successorTimeout is how long successor waits for the answers of the other servers. This
// server goes on leading meanwhile, so clients do not notice.
const successorTimeout = time.Second

// HandOver makes another server the leader, if this server leads. It returns when this server knows the new leader, or
// when ctx ends. HandOver does nothing if the other servers that answer are not a quorum without this server.
func (l *Leader) HandOver(ctx context.Context) error {
	if !l.cfg.Raft.IsLeader() {
		return nil
	}
	successorID := l.successor(ctx)
	if successorID == "" {
		return nil
	}
	begin := time.Now()
	if err := l.cfg.Raft.TransferLeadership(ctx, successorID); err != nil && l.cfg.Raft.IsLeader() {
		return err
	}
	if err := l.cfg.Raft.AwaitOtherLeader(ctx); err != nil {
		return err
	}
	l.log.Info("transferred leadership", "to", successorID, "took", time.Since(begin).Round(time.Millisecond))
	return nil
}

// successor returns the id of the best new leader among the other voters that answer: the voter with the least pressure on
// its disk, and among equals the voter with the longest log. It returns "" if the voters that answer are not a quorum.
func (l *Leader) successor(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, successorTimeout)
	defer cancel()
	view := l.view()
	knownServers := l.pilot.KnownServers()
	candidates := slices.DeleteFunc(view.others(), func(s raft.Server) bool {
		return s.Suffrage != raft.Voter || knownServers[s.ID] == nil || knownServers[s.ID].NodeStatus != autopilot.NodeAlive
	})
	results := l.poll(ctx, candidates, nil)
	candidates = slices.DeleteFunc(candidates, func(s raft.Server) bool { return !results[s.ID].answeredLast() })
	if len(candidates) < quorum(len(view.voters())) {
		return ""
	}
	best := slices.MinFunc(candidates, func(a, b raft.Server) int {
		x, y := results[a.ID], results[b.ID]
		return cmp.Or(cmp.Compare(x.pressure(), y.pressure()), cmp.Compare(y.stats.LastIndex, x.stats.LastIndex))
	})
	return string(best.ID)
}
