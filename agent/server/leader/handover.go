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
	l.log.Info("handed the leadership over", "to", successorID, "took", time.Since(begin).Round(time.Millisecond))
	return nil
}

// successor returns the id of the best new leader among the other voters that answer: the voter with the most room on
// its disk, and among equals the voter with the longest log. It returns "" if the voters that answer are not a quorum.
func (l *Leader) successor(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, successorTimeout)
	defer cancel()
	p := &pilot{l: l} // a new pilot, which has no results of earlier polls
	knownServers, voters := p.KnownServers(), 0
	otherVoters := map[raft.ServerID]*autopilot.Server{}
	for _, s := range l.cfg.Raft.Servers() {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if server := knownServers[s.ID]; server != nil && server.NodeStatus == autopilot.NodeAlive && string(s.ID) != l.cfg.NodeID {
			otherVoters[s.ID] = server
		}
	}
	var bestID raft.ServerID
	var bestIndex uint64
	answers := p.FetchServerStats(ctx, otherVoters)
	if len(answers) < quorum(voters) {
		return ""
	}
	for id, stats := range answers {
		room, bestRoom := l.rooms.get(id), l.rooms.get(bestID) // a lower value means more room
		winsTie := room == bestRoom && stats.LastIndex > bestIndex
		if bestID == "" || room < bestRoom || winsTie {
			bestID, bestIndex = id, stats.LastIndex
		}
	}
	return string(bestID)
}
