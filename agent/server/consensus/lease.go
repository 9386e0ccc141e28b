package consensus

import (
	"context"
	"sync/atomic"
	"time"

	"lictor/internal/sleep"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"
)

// This file implements the leader's lease.
//
// After a message from its leader, a follower helps no other candidate to win for one election timeout. So once a majority has
// answered a message, no other leader can be elected for a known time, counted from when the message was sent. That time is the
// lease. Without its lease, a leader accepts no writes and answers no reads on its own. It does not step down yet, because the
// responses may only be late. It steps down when its patience ends (see keepLease).

// leaseOf returns the length of the lease. The rest of the election timeout is a margin for clock drift.
func leaseOf(electionTimeout time.Duration) time.Duration { return electionTimeout * 4 / 5 }

// HoldsLease reports whether this server leads, and no other leader can have been elected.
func (n *Node) HoldsLease() bool {
	term := n.raft.CurrentTerm()
	return n.leadsIn(term) && n.holdsLeaseIn(term)
}

// holdsLeaseIn reports whether a quorum has answered a message of this term that was sent less than one lease ago.
func (n *Node) holdsLeaseIn(term uint64) bool {
	timeout := n.ownElectionTimeout()
	if timeout == 0 { // this server leaves elections to Raft's timers, so Raft's own lease is enough
		return true
	}
	grantsLease := func(m *sentMessage) bool { return m != nil && m.term == term && time.Since(m.at) < leaseOf(timeout) }
	if grantsLease(n.leaseMessage.Load()) {
		return true
	}
	confirmed := n.quorumConfirmed(term)
	n.leaseMessage.Store(&confirmed)
	return grantsLease(&confirmed)
}

// mayOweLease reports whether this server must refuse pre-votes because it has just started. Before the restart, it may have
// answered a leader, whose lease relies on this server helping no other candidate. That is not stored on disk, so the server
// waits for the length of one lease. There are two exceptions:
//   - There are at most two voters. No candidate can then win without the vote of that leader.
//   - A message from a leader has arrived since the start.
func (n *Node) mayOweLease() bool {
	if others, _ := n.otherVoters(); len(others) < 2 || n.leaderContact.Load() != nil {
		return false
	}
	timeout := max(n.ownElectionTimeout(), n.electionTimeout()) // gossip may not have brought the other servers' timeouts yet
	return time.Since(n.created) < leaseOf(timeout)
}

// awaitLease waits until this server holds its lease. If a round trip takes longer than the lease lasts, it is enough
// that a majority answers a message that was sent after the call began. awaitLease returns wire.ErrNoLeader if this
// server does not lead.
func (n *Node) awaitLease(ctx context.Context) error {
	if n.HoldsLease() {
		return nil
	}
	term, lastBeforeCall := n.raft.CurrentTerm(), n.followers.lastSentNumber()
	return n.awaitFollowers(ctx, term, func() bool { return n.holdsLeaseIn(term) || n.quorumConfirmed(term).number > lastBeforeCall })
}

// The lease needs frequent responses. A leader sends its commit index to each follower at least every 150 ms, and Raft's
// heartbeats are far rarer. But while one AppendEntries request waits for a slow disk or for a lost packet, Raft
// sends no further one to that follower. The leader fills such gaps with extra heartbeats, which use another
// connection, and which a follower answers without its disk.
const (
	heartbeatsPerTimeout  = 4 // per election timeout, to a follower that answers nothing else
	maxHeartbeatsInFlight = 3 // for each follower
)

// extraHeartbeats tracks the extra heartbeats to one follower.
type extraHeartbeats struct {
	lastSent time.Time
	inFlight atomic.Int32
}

// keepLease sends the extra heartbeats, and steps down if no quorum answers for too long. It returns when ctx ends.
//
// It counts the silence in its own rounds, and not by the clock. So a leader that was paused hears its followers before it judges them.
func (n *Node) keepLease(ctx context.Context) {
	byFollower := map[raft.ServerID]*extraHeartbeats{}
	var lastConfirmed sentMessage
	var silence time.Duration
	for n.ownElectionTimeout() > 0 {
		interval := n.ownElectionTimeout() / heartbeatsPerTimeout
		round := interval / 2
		if !sleep.Tick(ctx, round) {
			return
		}
		term := n.raft.CurrentTerm()
		n.sendExtraHeartbeats(term, interval, byFollower)
		if confirmed := n.quorumConfirmed(term); confirmed != lastConfirmed {
			lastConfirmed, silence = confirmed, 0
			continue
		}
		silence += round
		leaseOfConsul := n.raft.ReloadableConfig().HeartbeatTimeout / 2
		if silence >= n.patience(leaseOfConsul) && n.stepDown(term) {
			metrics.IncrCounter([]string{"raft", "transition", "leader_lease_timeout"}, 1) // as Raft does, and with Raft's words
			n.log.Warn("failed to contact quorum of nodes, stepping down")
		}
	}
}

// sendExtraHeartbeats sends a heartbeat to each follower that has not answered for interval.
func (n *Node) sendExtraHeartbeats(term uint64, interval time.Duration, byFollower map[raft.ServerID]*extraHeartbeats) {
	for _, s := range n.Servers() {
		if string(s.ID) == n.cfg.NodeID || !n.leadsIn(term) {
			continue
		}
		if byFollower[s.ID] == nil {
			byFollower[s.ID] = &extraHeartbeats{}
		}
		extra := byFollower[s.ID]
		lastAnswered := n.followers.get(s.ID, term).answered
		isDue := time.Since(lastAnswered.at) >= interval && time.Since(extra.lastSent) >= interval
		if !isDue || extra.inFlight.Load() >= maxHeartbeatsInFlight {
			continue
		}
		extra.lastSent = time.Now()
		extra.inFlight.Add(1)
		n.tasks.Go(func() {
			defer extra.inFlight.Add(-1)
			// The result can be dropped: Raft learns of a later term, and logs failures, through its own messages.
			_ = n.outgoing.AppendEntries(s.ID, s.Address, n.heartbeat(term), &raft.AppendEntriesResponse{})
		})
	}
}

// heartbeat returns a heartbeat of this server. Old releases of Consul read the sender from the field Leader.
func (n *Node) heartbeat(term uint64) *raft.AppendEntriesRequest {
	//lint:ignore SA1019 old releases of Consul use this field
	return &raft.AppendEntriesRequest{RPCHeader: n.header(), Term: term, Leader: []byte(n.cfg.Address)}
}
