package consensus

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// This file measures how stale the state of this server is.

// freshness tracks when a copy of the log last had all committed entries. Under load a copy is always a little behind,
// and may never have the current commit index. So freshness remembers one commit index that the copy lacked, and the
// time of that observation. When the copy reaches that index, it counts as up to date as of that time.
type freshness struct {
	upToDateAt time.Time

	missingIndex uint64    // a commit index that the copy has not reached yet; 0 if there is none
	missingSince time.Time // when missingIndex was the commit index
}

// recordCommit records an observation of the leader's commit index. copyHas reports whether the copy has
// all entries up to an index.
func (f *freshness) recordCommit(commitIndex uint64, observedAt time.Time, copyHas func(index uint64) bool) {
	switch {
	case copyHas(commitIndex):
		f.missingIndex = 0
		f.advanceTo(observedAt)
	case f.missingIndex == 0:
		f.missingIndex, f.missingSince = commitIndex, observedAt
	case copyHas(f.missingIndex):
		f.advanceTo(f.missingSince)
		f.missingIndex, f.missingSince = commitIndex, observedAt
	}
}

func (f *freshness) advanceTo(moment time.Time) {
	if moment.After(f.upToDateAt) {
		f.upToDateAt = moment
	}
}

// stateAge is the freshness of this server's state.
type stateAge struct {
	applied atomic.Uint64 // caches an index for which hasApplied has returned true

	mu sync.Mutex // guards freshness
	freshness
}

// recordUpToDate records that the state had all committed entries at the given moment.
func (s *stateAge) recordUpToDate(moment time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.advanceTo(moment)
}

func (s *stateAge) get() freshness {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.freshness
}

// recordLeaderCommit is called by receive with the commit index of the leader.
func (n *Node) recordLeaderCommit(index uint64) {
	f := n.age.get()
	f.recordCommit(index, time.Now(), n.hasApplied) // without the lock, because hasApplied may read from the disk
	n.age.mu.Lock()
	defer n.age.mu.Unlock()
	f.advanceTo(n.age.upToDateAt) // recordUpToDate may have recorded a later time meanwhile
	n.age.freshness = f
}

// hasApplied reports whether the state machine has applied the entries up to index. Raft's applied index is not enough:
// Raft counts an entry as applied when it hands the entry over, while the state machine may still be working on it.
func (n *Node) hasApplied(index uint64) bool {
	applied := max(n.applied(), n.age.applied.Load())
	switch {
	case applied >= index:
		return true
	case n.raft.AppliedIndex() < index:
		return false
	case n.hasCommand(applied+1, index): // Raft has handed the command over, but it is not applied yet
		return false
	}
	// The remaining entries are Raft's own, such as barriers. They do not change the state.
	n.age.applied.Store(index)
	return true
}

// hasCommand reports whether the log has a command between the indexes first and last. The state machine does not see
// the other types of entries.
func (n *Node) hasCommand(first, last uint64) bool {
	for i := last; i >= first; i-- {
		var entry raft.Log
		if err := n.store.Logs.GetLog(i, &entry); err != nil {
			return false // a snapshot has replaced this entry and the earlier ones
		}
		if entry.Type == raft.LogCommand {
			return true
		}
	}
	return false
}

// Age returns how stale the state of this server can be: the time since the state last had all entries that the leader
// had committed. That moment may be before the last restart. Contact with a leader is not enough to reset the age.
//
// Age is 0 on a leader that has applied the entries of earlier leaders. It is math.MaxInt64 if the state must not be
// used, because this server has just started and does not know yet which entries of its log are committed.
func (n *Node) Age() time.Duration {
	previous := &n.store.PreviousRun // saved at the last shutdown; zero after a crash
	switch {
	case n.CaughtUp() && n.ReadyForConsistentReads(): // this server leads
		return 0
	case n.CaughtUp(): // the state has been up to date at least once since this server started
		return time.Since(n.age.get().upToDateAt)
	case previous.Applied == 0 || n.applied() < previous.Applied: // the last run has crashed, or its entries are not applied again yet
		return math.MaxInt64
	}
	// The state is the same as at the end of the last run, so the age continues from that run (see catchup.go).
	return max(time.Since(previous.Contact), 0)
}

// behindAfter is the Age from which a follower counts as behind. A leader sends its commit index at least every 150 ms.
const behindAfter = 3 * time.Second

// Behind reports whether another server leads, and this server does not keep up with it or cannot write to its disk.
// Clients should then use another server. While there is no leader, Behind returns false.
func (n *Node) Behind() bool {
	lags := n.Age() > behindAfter || n.DiskFault() != nil
	return lags && n.recentLeaderContact() != nil
}
