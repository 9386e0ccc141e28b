package consensus

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// This file has the rule behind all decisions to replace a leader: wait for as long as the election would take. A fault that has lasted
// for less time may well end before the election would. An election consists of disk syncs, so its cost is measured on the disks.
//
//   - A follower bears a silent leader for that much longer (see awaitLeaderLoss).
//   - A leader bears silent followers for that much longer (see keepLease).
//   - A leader that cannot commit resigns only if the others could elect a successor in less time than it has waited (see resign.go).
//   - An election that has begun gets the time that it needs (see election).

// electionSyncs is how many syncs follow each other from the loss of a leader to the first acknowledged write. There are four values: a
// disk check, the term, and the two parts of the vote. Then the new leader and a follower store four entries each: what the old leader has
// left, Raft's no-op, the barrier, and the write.
const electionSyncs = 4*syncsPerValue + 4*2

// patience returns timeout plus the cost of an election. The cost does not raise it above Raft's heartbeat timeout, after which Raft acts
// by itself.
func (n *Node) patience(timeout time.Duration) time.Duration {
	cost := electionSyncs * n.diskWatch.syncTime()
	return max(timeout, min(timeout+cost, n.raft.ReloadableConfig().HeartbeatTimeout))
}

// election is the latest election that this server takes part in, as a candidate or as a voter. It begins when the server stores a new
// term. It ends when a leader of that term sends a message, or when it has made no progress for too long.
type election struct {
	term    atomic.Uint64
	storing atomic.Bool               // the term or the vote is being written
	dueAt   atomic.Pointer[time.Time] // by then, the other servers should have stored their terms and votes

	supported atomic.Pointer[support] // see Node.supports
}

// support is a pre-vote that this server has given, perhaps to itself.
type support struct {
	candidate raft.ServerAddress
	at        time.Time
}

// supportLasts is the time in which a candidate that has got its last pre-vote announces the election.
const supportLasts = stagger / 3

// writesOfOthers is how many writes of other servers an election may need after a write of this server: three, on a disk that takes twice
// as long.
const writesOfOthers = 3 * 2

// begin records that an election for term has begun.
func (e *election) begin(term uint64) {
	e.dueAt.Store(new(time.Now()))
	e.term.Store(term)
}

// storeForElection calls write, which stores the term or a part of the vote. The duration of this very write sets the time for the next
// step, because the disks may have turned slow just now. No candidate waits longer than transportTimeout for a vote.
func (n *Node) storeForElection(write func() error) error {
	n.election.storing.Store(true)
	defer n.election.storing.Store(false)
	begun := time.Now()
	err := n.diskWatch.timed(syncsPerValue, hangsAfter, write)
	nextStep := min(writesOfOthers*time.Since(begun), transportTimeout)
	n.election.dueAt.Store(new(time.Now().Add(nextStep)))
	return err
}

// isElectionPending reports whether the latest election may still produce a leader. A later term would abort it, and with slow disks no
// election would ever finish.
func (n *Node) isElectionPending() bool {
	term, timeout := n.election.term.Load(), n.electionTimeout()
	if term == 0 || timeout == 0 {
		return false
	}
	if last := n.leaderContact.Load(); last != nil && last.term >= term {
		return false
	}
	timeForMessages := timeout / 2
	return n.election.storing.Load() || time.Since(*n.election.dueAt.Load()) < timeForMessages
}

// supports decides about this server's pre-vote for a candidate, which may be this server. For supportLasts, only one candidate gets it.
// Otherwise, all candidates that have waited for this server's disk would start at the same moment, and split the vote.
func (n *Node) supports(candidate raft.ServerAddress) bool {
	for !n.isElectionPending() {
		last := n.election.supported.Load()
		if last != nil && last.candidate != candidate && time.Since(last.at) < supportLasts && n.electionTimeout() > 0 {
			return false
		}
		if n.election.supported.CompareAndSwap(last, &support{candidate, time.Now()}) {
			return true
		}
	}
	return false
}
