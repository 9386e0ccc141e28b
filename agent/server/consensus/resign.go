package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"
)

// This file makes a leader resign if it cannot commit writes.
//
// Raft keeps a leader as long as its heartbeats are answered, and heartbeats need no disk:
// github.com/hashicorp/raft/issues/503. Resigning does not involve Raft's main loop, which may be blocked on the disk.
// Instead, the transport stops sending the messages of this term, and a follower is told to start an election. Raft
// steps down when its main loop runs again.

const (
	// stallLimit is how long entries may wait for a commit. It is longer than the pause of up to 10 s that Raft makes after a
	// server has refused entries.
	stallLimit = 15 * time.Second
	// restoreLimit replaces shorter limits during a restore, in which the disks write the whole state.
	restoreLimit = 10 * time.Minute
	// stallCheckEvery is how often a leader checks that it makes progress.
	stallCheckEvery = 500 * time.Millisecond
)

// errResigned is the error that the transport gives Raft for the messages of a term in which this server has resigned.
var errResigned = errors.New("this server has given up the leadership")

// timeLimit returns limit, or restoreLimit during a restore.
func (n *Node) timeLimit(limit time.Duration) time.Duration {
	if n.store.restoring.Load() {
		return restoreLimit
	}
	return limit
}

// resign gives up the leadership, if this server leads and is not the only voter. It does not block.
func (n *Node) resign(reason error) {
	if n.startedRaft.Load() == nil {
		return
	}
	term := n.raft.CurrentTerm()
	if !n.leadsIn(term) || n.isOnlyVoter() {
		return
	}
	alreadyResigned := n.resignedTerm.Swap(term) == term
	if alreadyResigned {
		return
	}
	n.resignation.raise()
	n.leaderChanges.raise()
	n.followers.changed.raise()
	go func() {
		successor := n.nominateSuccessor(term)
		metrics.IncrCounter([]string{"raft", "leader", "resigned"}, 1)
		// This comes last, because the log file may be on the disk that hangs.
		n.log.Error("this server has given up the leadership", "reason", reason, "successor", successor)
	}()
}

// nominateSuccessor tells a follower to start an election at once. Among the voters that answer, it prefers the one
// with the longest log. It returns the follower's address, or "none" if no follower accepts. In that case the followers
// start an election after their timeout.
func (n *Node) nominateSuccessor(term uint64) raft.ServerAddress {
	voters, _ := n.otherVoters()
	maxSilence := n.raft.ReloadableConfig().HeartbeatTimeout / 2
	voters = slices.DeleteFunc(voters, func(s raft.Server) bool {
		f := n.followers.get(s.ID, term)
		return f.err != nil || time.Since(f.answered.at) > maxSilence
	})
	slices.SortFunc(voters, func(a, b raft.Server) int {
		fa, fb := n.followers.get(a.ID, term), n.followers.get(b.ID, term)
		return cmp.Or(cmp.Compare(fb.match, fa.match), cmp.Compare(fb.accepted.number, fa.accepted.number))
	})
	for _, s := range voters {
		if !n.stopped() && n.sendTimeoutNow(s) == nil {
			return s.Address
		}
	}
	return "none"
}

// resignOnStall resigns if entries wait too long for a commit, whatever the reason is. It returns when ctx ends.
//
// Entries that a quorum has stored count as progress, even if Raft's commit index stands still. Raft's main loop chooses at
// random between advancing that index and storing new entries, so under load the index can lag by any number of disk writes.
func (n *Node) resignOnStall(ctx context.Context) {
	defer n.stalledSince.Store(nil)
	storedIndex := n.raft.CommitIndex() // the highest index that a quorum is known to have stored
	n.pollUntil(ctx, stallCheckEvery, func() bool {
		term := n.raft.CurrentTerm()
		now := time.Now()
		if n.ReadyForConsistentReads() {
			// A second job of this loop: record when a quorum last confirmed this leader. If this server loses the
			// leadership, Age measures the staleness of its state from that moment.
			n.age.recordUpToDate(n.quorumConfirmed(term).at)
		}
		commitIndex := n.raft.CommitIndex()
		previousIndex := storedIndex
		storedIndex = max(previousIndex, commitIndex, n.quorumStored(term))
		isStalled := storedIndex == previousIndex && commitIndex < n.raft.LastIndex()
		if !isStalled {
			n.stalledSince.Store(nil)
			return false
		}
		n.stalledSince.CompareAndSwap(nil, &now)
		if stall := n.WriteStall(); stall > n.timeLimit(stallLimit) && !n.isVoterCatchingUp(term, commitIndex) {
			n.resign(fmt.Errorf("a majority of the servers has not stored its entries for %s", stall.Round(time.Second)))
		}
		return false
	})
}

// isVoterCatchingUp reports whether a voter that lacks the uncommitted entries is making progress toward them. Resigning
// would not help then: a new leader would have to start the same replication again.
func (n *Node) isVoterCatchingUp(term, commitIndex uint64) bool {
	voters, _ := n.otherVoters()
	return slices.ContainsFunc(voters, func(s raft.Server) bool {
		f := n.followers.get(s.ID, term)
		progresses := f.installing || time.Since(f.advancedAt) < stallLimit
		return progresses && f.err == nil && f.match <= commitIndex
	})
}

// WriteStall returns how long this leader has had uncommitted entries while a quorum has stored no more. It is 0 on other servers.
func (n *Node) WriteStall() time.Duration {
	if since := n.stalledSince.Load(); since != nil {
		return time.Since(*since)
	}
	return 0
}
