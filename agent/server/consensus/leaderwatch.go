package consensus

import (
	"cmp"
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
// failure detector. It suspects the leader when the leader has been silent for too long (see patience), or when the
// leader's port refuses connections. Both are only hints: the leader is replaced only if a majority suspects it (see
// campaign.go).

// leaderWatch is the state of the failure detector. It records a suspected leader as the pointer to that leader's last
// message. Any newer message replaces Node.leaderContact, so the pointers differ, and the suspicion ends.
type leaderWatch struct {
	timeout        atomic.Int64            // this server's election timeout; 0 if it leaves elections to Raft's timers
	assumedTimeout atomic.Int64            // see Settings.assumedTimeout
	refusingLeader atomic.Pointer[contact] // the last message of a leader whose port has since refused a connection
	portRefused    sleep.Signal            // raised when refusingLeader is set
	lostLeader     atomic.Pointer[contact] // the last message of the leader that this server last gave up on
	// forgottenLeader is the last real message of the leader that giveUpLeader has made Raft forget. It is cleared when this
	// server leads. giveUpLeader uses a fake heartbeat, which Raft counts as contact with a leader. So lastContact returns the
	// time of this message instead, until a newer one arrives.
	forgottenLeader atomic.Pointer[contact]
}

func (w *leaderWatch) configure(cfg *Config) {
	w.timeout.Store(int64(cfg.ElectionTimeout()))
	w.assumedTimeout.Store(int64(cfg.Settings.assumedTimeout()))
}

// lastContact returns when this server last heard from a leader, granted a vote, or led.
func (n *Node) lastContact() time.Time {
	if lastMessage := n.leaderWatch.forgottenLeader.Load(); lastMessage != nil && lastMessage == n.leaderContact.Load() {
		return lastMessage.at
	}
	return n.raft.LastContact()
}

// ownElectionTimeout returns the election timeout that this server announces, or 0.
func (n *Node) ownElectionTimeout() time.Duration { return time.Duration(n.leaderWatch.timeout.Load()) }

// electionTimeout returns the longest election timeout among the voters, which is longer than the lease of any possible
// leader. It returns 0 if any voter leaves elections to Raft's timers.
func (n *Node) electionTimeout() time.Duration {
	timeout := n.ownElectionTimeout()
	if timeout == 0 || n.cfg.ElectionTimeoutOf == nil {
		return timeout
	}
	voters, _ := n.otherVoters()
	for _, s := range voters {
		voterTimeout := cmp.Or(n.cfg.ElectionTimeoutOf(string(s.ID)), time.Duration(n.leaderWatch.assumedTimeout.Load()))
		if voterTimeout == 0 {
			return 0
		}
		timeout = max(timeout, voterTimeout)
	}
	return timeout
}

// watchLeader starts a campaign each time the leader is gone, and also if no leader appears after the start. It returns
// when the node stops.
func (n *Node) watchLeader() {
	for n.awaitFollowing() {
		lastMessage, timeout := n.awaitLeaderLoss()
		// A timeout of 0 means that the leader is not lost, or that this cluster leaves elections to Raft's timers.
		if timeout == 0 || n.stopped() {
			continue
		}
		n.giveUpLeader(lastMessage)
		if n.canLead() {
			n.campaign(lastMessage, timeout)
		}
	}
}

// awaitFollowing waits until this server's Raft is not in the leader state. It returns false if the node stops.
func (n *Node) awaitFollowing() bool {
	for {
		changed := n.leaderChanges.Next()
		if n.raft.State() != raft.Leader {
			return !n.stopped()
		}
		n.leaderWatch.forgottenLeader.Store(nil)
		select {
		case <-changed:
		case <-n.runCtx.Done():
			return false
		}
	}
}

// awaitLeaderLoss waits until the leader is suspected to be gone. It returns the leader's last message, which may be nil, and the
// election timeout for the campaign. A timeout of 0 means that the caller must not start a campaign, for one of these reasons:
//   - A leader has appeared meanwhile, or this server leads.
//   - A voter leaves elections to Raft's timers.
//   - The node stops.
func (n *Node) awaitLeaderLoss() (lastMessage *contact, timeout time.Duration) {
	ownTimeout := n.ownElectionTimeout()
	silentSince := time.Now()
	// The wait has two parts, each with its own timer. If this process was paused, the first timer fires as soon as it resumes.
	// The last part then gives the process time to read the messages that have arrived meanwhile.
	lastPart := ownTimeout / 4
	var checkedFor time.Time // the value of silentSince at the last disk check
	for {
		portRefused, changed := n.leaderWatch.portRefused.Next(), n.leaderChanges.Next()
		lastMessage = n.leaderContact.Load()
		if lastMessage != nil && lastMessage.at.After(silentSince) {
			silentSince = lastMessage.at
		}
		if n.raft.State() == raft.Leader {
			return nil, 0
		}
		// If the leader's port has refused a connection since its last message, waiting cannot help.
		if lastMessage != nil && n.leaderWatch.refusingLeader.CompareAndSwap(lastMessage, nil) {
			return lastMessage, n.electionTimeout()
		}
		timeout = n.electionTimeout()
		silenceLimit := max(timeout, ownTimeout)
		needsDiskCheck := timeout > 0 && checkedFor != silentSince && n.canLead()
		if !needsDiskCheck {
			silenceLimit = n.patience(silenceLimit)
		}
		firstPartLeft := silenceLimit - lastPart - time.Since(silentSince)
		if firstPartLeft <= 0 && needsDiskCheck {
			// Whatever has silenced the leader may have hit all disks, and a follower that gets no entries would not know.
			_ = n.CheckDisk(n.runCtx) // the result reaches patience and canLead
			checkedFor = silentSince
			continue
		}
		if firstPartLeft <= 0 {
			break
		}
		select {
		case <-time.After(firstPartLeft):
		case <-portRefused:
		case <-changed:
		case <-n.runCtx.Done():
			return nil, 0
		}
	}
	if !sleep.For(n.runCtx, lastPart) || n.leaderContact.Load() != lastMessage || n.raft.State() == raft.Leader {
		return nil, 0
	}
	return lastMessage, timeout
}

// giveUpLeader makes Raft forget the leader that has sent lastMessage. As long as Raft knows a leader, it refuses all
// candidates.
func (n *Node) giveUpLeader(lastMessage *contact) {
	n.leaderWatch.lostLeader.Store(lastMessage)
	term := n.raft.CurrentTerm()
	leader, id := n.raft.LeaderWithID()
	if leader == "" || string(id) == n.cfg.NodeID {
		return
	}
	if lastMessage != nil {
		n.log.Info("lost the leader", "leader", leader, "silent_for", time.Since(lastMessage.at).Round(time.Millisecond))
	}
	n.leaderWatch.forgottenLeader.Store(lastMessage)
	_ = n.deliver(noLeaderHeartbeat(term)) // it fails only if the disk hangs, and such a server cannot vote
}

// noLeaderHeartbeat returns a heartbeat without a sender. It makes Raft a follower that knows no leader.
func noLeaderHeartbeat(term uint64) raft.RPC {
	return oneWayRPC(&raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}, Term: term})
}

// A process that exits closes its connections a moment before its listener, so the leader's port is dialled several
// times, with growing pauses.
const portDials = 3

var portDialBackoff = sleep.Backoff{First: 10 * time.Millisecond, Limit: 160 * time.Millisecond, Growth: 4}

// watchConnections dials the leader's port each time an incoming Raft connection has ended. It returns when the node
// stops.
func (n *Node) watchConnections() {
	for {
		select {
		case <-n.streams.hungUp:
		case <-n.runCtx.Done():
			return
		}
		if lastMessage := n.recentLeaderContact(); lastMessage != nil && n.leaderPortRefuses(lastMessage) {
			n.leaderWatch.refusingLeader.Store(lastMessage)
			n.leaderWatch.portRefused.Raise()
		}
	}
}

// leaderPortRefuses reports whether the leader's port refuses a connection. It returns false if a newer message than
// lastMessage arrives.
func (n *Node) leaderPortRefuses(lastMessage *contact) bool {
	for i := range portDials {
		pause := portDialBackoff.Nth(i + 1)
		if !sleep.For(n.runCtx, pause) || n.leaderContact.Load() != lastMessage {
			return false
		}
		ctx, cancel := context.WithTimeout(n.runCtx, n.ownElectionTimeout())
		conn, err := n.cfg.Dial(ctx, string(lastMessage.addr))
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
