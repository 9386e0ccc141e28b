package leader

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"
)

// successorTimeout is how long successor waits for the answers of the other servers. This
// server goes on leading meanwhile, so clients do not notice.
const successorTimeout = time.Second

// HandOver makes another server the leader, if this one is the leader now. It returns when
// this server knows the new leader, or when ctx ends. HandOver does nothing if the other
// servers that answer are too few to elect a leader without this one.
func (l *Leader) HandOver(ctx context.Context) error {
	if !l.cfg.Raft.IsLeader() {
		return nil
	}
	next := l.successor(ctx)
	if next == "" {
		return nil
	}
	begin := time.Now()
	if err := l.cfg.Raft.TransferLeadership(ctx, next); err != nil && l.cfg.Raft.IsLeader() {
		return err
	}
	if err := l.cfg.Raft.AwaitOtherLeader(ctx); err != nil {
		return err
	}
	l.log.Info("handed the leadership over", "to", next, "took", time.Since(begin).Round(time.Millisecond))
	return nil
}

// successor returns the id of the best new leader among the other servers that answer: the
// one with the most room on its disk, and among equals the one with the longest log. It
// returns "" if too few of them answer to elect a leader.
func (l *Leader) successor(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, successorTimeout)
	defer cancel()
	p := &pilot{l: l} // a new one, which has no old answers
	known, voters := p.KnownServers(), 0
	others := map[raft.ServerID]*autopilot.Server{}
	for _, s := range l.cfg.Raft.Servers() {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if k := known[s.ID]; k != nil && k.NodeStatus == autopilot.NodeAlive && string(s.ID) != l.cfg.NodeID {
			others[s.ID] = k
		}
	}
	var next raft.ServerID
	var last uint64
	answers := p.FetchServerStats(ctx, others)
	if len(answers) < voters/2+1 {
		return ""
	}
	for id, stats := range answers {
		if next == "" || l.rooms.get(id) < l.rooms.get(next) || l.rooms.get(id) == l.rooms.get(next) && stats.LastIndex > last {
			next, last = id, stats.LastIndex
		}
	}
	return string(next)
}
