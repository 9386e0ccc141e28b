package consensus

import (
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"time"

	"lictor/internal/sleep"

	"github.com/hashicorp/raft"
)

// This file lets a follower notice quickly that its leader is gone.
//
// Raft checks for contact with the leader only once in one or two heartbeat timeouts. Its timers cannot be shorter than
// Consul's, or leaders would step down on a lossy network. So Raft keeps Consul's timers, and this file has its own
// failure detector. It suspects the leader when the leader has been silent for the election timeout, or when the
// leader's port refuses connections. Both are only hints: the leader is replaced only if a majority suspects it (see
// campaign.go).

// leaderWatch is the state of the failure detector. A leader is identified by its last message, so any newer message
// ends the suspicion.
type leaderWatch struct {
	timeout     atomic.Int64            // this server's election timeout; 0 if it leaves elections to Raft's timers
	refused     atomic.Pointer[contact] // the last message of a leader whose port has since refused a connection
	portRefused signal                  // raised when refused is set
	lost        atomic.Pointer[contact] // the last message of the leader that this server last gave up on
	// forgotten equals lost if giveUpLeader has made Raft forget that leader, and this server has not led since. Raft
	// counts the message that makes it forget as contact with a leader, and lastContact corrects that.
	forgotten atomic.Pointer[contact]
}

// lastContact returns when this server last heard from a leader, granted a vote, or led.
func (n *Node) lastContact() time.Time {
	if last := n.leaderWatch.forgotten.Load(); last != nil && last == n.leaderContact.Load() {
		return last.at
	}
	return n.raft.LastContact()
}

// ownTimeout returns the election timeout that this server announces, or 0.
func (n *Node) ownTimeout() time.Duration { return time.Duration(n.leaderWatch.timeout.Load()) }

// electionTimeout returns the longest election timeout among the voters, which is longer than the lease of any possible
// leader. It returns 0 if any voter leaves elections to Raft's timers.
func (n *Node) electionTimeout() time.Duration {
	timeout := n.ownTimeout()
	if timeout == 0 || n.cfg.ElectionTimeoutOf == nil {
		return timeout
	}
	voters, _ := n.otherVoters()
	for _, s := range voters {
		theirs := n.cfg.ElectionTimeoutOf(string(s.ID))
		if theirs == 0 {
			return 0
		}
		timeout = max(timeout, theirs)
	}
	return timeout
}

// watchLeader starts a campaign each time the leader is gone, and also if no leader appears after the start. It returns
// when the node stops.
func (n *Node) watchLeader() {
	for n.awaitFollowing() {
		last, timeout := n.awaitLeaderLoss()
		// A timeout of 0 means that the leader is not lost, or that this cluster leaves elections to Raft's timers.
		if timeout == 0 || n.stopped() {
			continue
		}
		n.giveUpLeader(last)
		if n.canLead() {
			n.campaign(last, timeout)
		}
	}
}

// awaitFollowing waits until this server's Raft is not in the leader state. It returns false if the node stops.
func (n *Node) awaitFollowing() bool {
	for {
		changed := n.leaderChanges.next()
		if n.raft.State() != raft.Leader {
			return !n.stopped()
		}
		n.leaderWatch.forgotten.Store(nil)
		select {
		case <-changed:
		case <-n.life.Done():
			return false
		}
	}
}

// awaitLeaderLoss waits until the leader is suspected to be gone. It returns the leader's last message, which may be nil, and the
// election timeout. The timeout is 0 if a leader has appeared meanwhile, if the node stops, or if a voter leaves elections to
// Raft's timers. The caller must then start no campaign, and calls awaitLeaderLoss again.
func (n *Node) awaitLeaderLoss() (last *contact, timeout time.Duration) {
	ownTimeout, silentSince := n.ownTimeout(), time.Now()
	// The last part of the wait has its own timer. If this process was paused, the first timer fires at once, and the last
	// part gives the process time to read the messages that have arrived meanwhile.
	lastPart := ownTimeout / 4
	for {
		refuses, changed := n.leaderWatch.portRefused.next(), n.leaderChanges.next()
		last = n.leaderContact.Load()
		if last != nil && last.at.After(silentSince) {
			silentSince = last.at
		}
		if n.raft.State() == raft.Leader {
			return nil, 0
		}
		// If the leader's port has refused a connection since its last message, there is no need to wait for the timeout.
		if last != nil && n.leaderWatch.refused.CompareAndSwap(last, nil) {
			return last, n.electionTimeout()
		}
		select {
		case <-time.After(time.Until(silentSince.Add(ownTimeout - lastPart))):
		case <-refuses:
			continue
		case <-changed:
			continue
		case <-n.life.Done():
			return nil, 0
		}
		if n.leaderContact.Load() != last {
			continue
		}
		// The leader is still silent. Wait for the last part, or longer if another voter has a longer election timeout.
		timeout = n.electionTimeout()
		if !sleep.For(n.life, max(lastPart, time.Until(silentSince.Add(timeout)))) {
			return nil, 0
		}
		hasLeader := n.leaderContact.Load() != last || n.raft.State() == raft.Leader
		if hasLeader {
			return nil, 0
		}
		return last, timeout
	}
}

// giveUpLeader makes Raft forget the leader whose last message was last. As long as Raft knows a leader, it refuses all
// candidates.
func (n *Node) giveUpLeader(last *contact) {
	n.leaderWatch.lost.Store(last)
	term := n.raft.CurrentTerm()
	leader, id := n.raft.LeaderWithID()
	if leader == "" || string(id) == n.cfg.NodeID {
		return
	}
	if last != nil {
		n.log.Info("lost the leader", "leader", leader, "silent_for", time.Since(last.at).Round(time.Millisecond))
	}
	n.leaderWatch.forgotten.Store(last)
	_ = n.deliver(noLeaderHeartbeat(term)) // it fails only if the disk hangs, and such a server cannot vote
}

// noLeaderHeartbeat returns a heartbeat without a sender. It makes Raft a follower that knows no leader.
func noLeaderHeartbeat(term uint64) raft.RPC {
	return oneWayRPC(&raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}, Term: term})
}

// A process that exits closes its connections a moment before its listener, so the leader's port is probed several
// times, with growing pauses.
const (
	firstPortProbeAfter = 10 * time.Millisecond
	portProbes          = 3
)

// watchConnections probes the leader's port each time an incoming Raft connection has ended. It returns when the node
// stops.
func (n *Node) watchConnections() {
	for {
		select {
		case <-n.streams.hungUp:
		case <-n.life.Done():
			return
		}
		if last := n.recentLeaderContact(); last != nil && n.leaderPortRefuses(last) {
			n.leaderWatch.refused.Store(last)
			n.leaderWatch.portRefused.raise()
		}
	}
}

// leaderPortRefuses reports whether the leader's port refuses a connection. It returns false if a newer message than
// last arrives.
func (n *Node) leaderPortRefuses(last *contact) bool {
	for i := range portProbes {
		if !sleep.For(n.life, firstPortProbeAfter<<(2*i)) || n.leaderContact.Load() != last {
			return false
		}
		ctx, cancel := context.WithTimeout(n.life, n.ownTimeout())
		conn, err := n.cfg.Dial(ctx, string(last.addr))
		cancel()
		if err == nil {
			conn.Close()
		}
		if errors.Is(err, syscall.ECONNREFUSED) {
			return true
		}
	}
	return false
}
