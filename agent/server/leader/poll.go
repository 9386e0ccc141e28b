package leader

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus/storage"
	"lictor/rpc/wire"
)

// This file has both ends of a poll. On the leader, autopilot polls all servers every two seconds, and all duties use that result.

// Special values of wire.RaftStats.LastContact: for a server that has not heard from a leader, and for the leader
// itself.
const (
	lastContactNever  = "never"
	lastContactLeader = "0"
)

// isFromLeader reports whether the server that has sent stats is the leader.
func isFromLeader(stats wire.RaftStats) bool { return stats.LastContact == lastContactLeader }

// raftStats returns the answer of this server to a poll.
func (l *Leader) raftStats() wire.RaftStats {
	n := l.cfg.Raft
	s := wire.RaftStats{
		LastContact: lastContactNever, LastTerm: n.LastTerm(), LastIndex: n.LastIndex(), Room: int(n.DiskPressure()),
		Reach: l.reachWithoutLeader(), RecentElections: l.elections.recent(),
	}
	switch d := n.LastContact(); {
	case n.IsLeader():
		s.LastContact = lastContactLeader
	case d < 1<<62: // LastContact returns math.MaxInt64 for "never"
		s.LastContact = d.String()
	}
	if leader, _ := n.Leader(); leader == "" {
		view := l.view()
		for _, p := range view.peers {
			s.Servers = append(s.Servers,
				wire.RaftServer{ID: string(p.ID), Node: view.nameOf(p), Address: string(p.Address), Voter: p.Suffrage == raft.Voter})
		}
	}
	s.Problems, s.Notices = l.Problems().Split()
	return s
}

// askRaftStats polls the server at addr.
func (l *Leader) askRaftStats(ctx context.Context, addr string) (wire.RaftStats, error) {
	var stats wire.RaftStats
	if err := l.cfg.Call(ctx, addr, wire.MethodStatusRaftStats, &wire.Empty{}, &stats); err != nil {
		return wire.RaftStats{}, err
	}
	if len(stats.RecentElections) > 0 && slices.Contains(l.cfg.Raft.Peers(), addr) { // another cluster has terms of its own
		l.elections.learn(stats.RecentElections...)
	}
	return stats, nil
}

// pollResult is the result of polling one server, once or several times.
type pollResult struct {
	stats      wire.RaftStats // the last answer
	answeredAt time.Time      // zero if the server has given none
	missed     int            // number of unanswered polls since then
	err        error          // why the last poll has failed
}

// polls has a result for each server. It is never changed.
type polls map[raft.ServerID]pollResult

func (p pollResult) everAnswered() bool { return !p.answeredAt.IsZero() }
func (p pollResult) answeredLast() bool { return p.everAnswered() && p.missed == 0 }

// silent reports whether the server has missed three polls in a row. A single answer can be late. Polls are counted
// instead of time, because the leader itself may have been stalled.
func (p pollResult) silent() bool { return p.missed >= 3 }

// pressure returns the pressure in the last answer.
func (p pollResult) pressure() storage.DiskPressure {
	return storage.DiskPressure(min(max(p.stats.Room, 0), int(storage.PressureCritical)))
}

// poll polls servers at the same time, until ctx ends. previous has the results of the poll before, and may be nil.
func (l *Leader) poll(ctx context.Context, servers []raft.Server, previous polls) polls {
	results := polls{}
	var mu sync.Mutex // guards results
	var calls sync.WaitGroup
	for _, s := range servers {
		calls.Go(func() {
			result := l.pollServer(ctx, s, previous[s.ID])
			mu.Lock()
			defer mu.Unlock()
			results[s.ID] = result
		})
	}
	calls.Wait()
	return results
}

func (l *Leader) pollServer(ctx context.Context, s raft.Server, previous pollResult) pollResult {
	if string(s.ID) == l.cfg.NodeID {
		return pollResult{stats: l.raftStats(), answeredAt: time.Now()}
	}
	stats, err := l.askRaftStats(ctx, string(s.Address))
	if err != nil {
		return pollResult{stats: previous.stats, answeredAt: previous.answeredAt, missed: previous.missed + 1, err: err}
	}
	return pollResult{stats: stats, answeredAt: time.Now()}
}

// lastPolls returns the results of autopilot's polls since this server became the leader, or nil.
func (l *Leader) lastPolls() polls {
	if last := l.polled.Load(); last != nil {
		return *last
	}
	return nil
}
