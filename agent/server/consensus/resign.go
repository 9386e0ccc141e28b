package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"lictor/internal/sleep"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"
)

// This file makes a leader resign if it cannot commit writes, and the other servers could. Otherwise it stays, because reads and the
// renewals of sessions need a leader, but no disk.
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
	stallCheckEvery = 250 * time.Millisecond
	// resignGrace is how long a leader waits after the other servers have proved that their disks work. A stall of all disks may have
	// ended just then, or this process may have been paused.
	resignGrace = 2 * stallCheckEvery
	// slowestSuccession is the longest election that a leader resigns for. A longer one would fail the reads of programs that hold
	// locks, and they would give the locks up.
	slowestSuccession = 10 * time.Second
)

// errResigned is the error that the transport gives Raft for the messages of a term in which this server has resigned.
var errResigned = errors.New("this server has stepped down as leader")

// timeLimit returns limit, or restoreLimit during a restore.
func (n *Node) timeLimit(limit time.Duration) time.Duration {
	if n.store.IsRestoring() {
		return restoreLimit
	}
	return limit
}

// resignForBetterServer resigns when this server cannot commit, and the other servers could have elected a leader in half of the
// time that writes have waited. The election counts twice, because it stops the reads too. It returns when ctx ends.
func (n *Node) resignForBetterServer(ctx context.Context) {
	unhinderedAt := time.Now()
	for ctx.Err() == nil {
		term, hangChanged := n.raft.CurrentTerm(), n.diskWatch.hangChanged.Next()
		waited := max(n.WriteStall(), hangsAfter+time.Since(unhinderedAt))
		if n.commitObstacle(term) == nil {
			unhinderedAt = time.Now()
		} else if n.othersCanElectWithin(ctx, min(waited/2, slowestSuccession)) && sleep.For(ctx, resignGrace) {
			if reason := n.commitObstacle(term); reason != nil {
				n.resign(term, reason)
			}
		}
		select {
		case <-hangChanged:
		case <-time.After(sleep.Aligned(resignGrace)):
		case <-ctx.Done():
		}
	}
}

// commitObstacle returns why this leader cannot commit, or nil.
func (n *Node) commitObstacle(term uint64) error {
	if err := n.DiskFault(); err != nil {
		return err
	}
	if stall := n.WriteStall(); stall > n.timeLimit(stallLimit) && !n.isVoterCatchingUp(term, n.raft.CommitIndex()) {
		return fmt.Errorf("a majority of the servers has not stored its entries for %s", stall.Round(time.Second))
	}
	return nil
}

// othersCanElectWithin reports whether the other voters are a quorum whose disks are fast enough for an election in this time. Servers of
// Consul cannot be asked. They count if they answer heartbeats, and another server shows that not all disks stall.
func (n *Node) othersCanElectWithin(ctx context.Context, limit time.Duration) bool {
	voters, neededBesideSelf := n.otherVoters()
	quorum := neededBesideSelf + 1
	if n.cfg.CheckDisk == nil || n.cfg.Passive || len(voters) < quorum {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, limit*syncsPerValue/electionSyncs)
	defer cancel()
	oneDiskWorks := make(chan struct{})
	reportWorkingDisk := sync.OnceFunc(func() { close(oneDiskWorks) })
	return n.enoughAgree(ctx, voters, quorum, func(s raft.Server) bool {
		err := n.cfg.CheckDisk(ctx, n.currentAddress(s))
		if err == nil {
			reportWorkingDisk()
		}
		if !errors.Is(err, errors.ErrUnsupported) {
			return err == nil
		}
		select {
		case <-oneDiskWorks:
			return n.isResponsive(s, n.raft.CurrentTerm())
		case <-ctx.Done():
			return false
		}
	})
}

// isResponsive reports whether a follower has answered recently, and has accepted the last entries.
func (n *Node) isResponsive(s raft.Server, term uint64) bool {
	f := n.followers.get(s.ID, term)
	return f.err == nil && time.Since(f.answered.at) <= n.raft.ReloadableConfig().HeartbeatTimeout/2
}

// stepDown ends this server's leadership of term. It returns false if this server did not lead. It does not block.
func (n *Node) stepDown(term uint64) bool {
	if !n.leadsIn(term) || n.resignedTerm.Swap(term) == term {
		return false
	}
	n.resignation.Raise()
	n.leaderChanges.Raise()
	n.followers.changed.Raise()
	n.tasks.Go(func() { // as long as Raft leads, it refuses all candidates
		select {
		case n.received <- noLeaderHeartbeat(term):
		case <-n.runCtx.Done():
		}
	})
	return true
}

// resign steps down and nominates a successor, if this server leads in term and is not the only voter. It does not block.
func (n *Node) resign(term uint64, reason error) {
	if n.cfg.Passive || n.isOnlyVoter() || !n.stepDown(term) {
		return
	}
	n.tasks.Go(func() {
		successor := n.nominateSuccessor(term)
		metrics.IncrCounter([]string{"raft", "leader", "resigned"}, 1)
		// This comes last, because the log file may be on the disk that hangs.
		n.log.Error("this server has stepped down as leader", "reason", reason, "successor", successor)
	})
}

// nominateSuccessor tells a follower to start an election at once. Among the voters that answer, it prefers the one
// with the longest log. It returns the follower's address, or "none" if no follower accepts. In that case the followers
// start an election after their timeout.
func (n *Node) nominateSuccessor(term uint64) raft.ServerAddress {
	voters, _ := n.otherVoters()
	voters = slices.DeleteFunc(voters, func(s raft.Server) bool { return !n.isResponsive(s, term) })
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

// watchProgress measures how long entries wait for a commit (see WriteStall). It returns when ctx ends.
//
// Entries that a quorum has stored count as progress, even if Raft's commit index stands still. Raft's main loop chooses at
// random between advancing that index and storing new entries, so under load the index can lag by any number of disk writes.
func (n *Node) watchProgress(ctx context.Context) {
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
