package consensus

import (
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus/storage"
)

// raftWrites is the log store and the stable store that Raft writes to. It reports each write to the diskWatch. Raft
// does not survive the failure of three kinds of writes, so raftWrites retries them until they succeed:
//
//   - The term: Raft panics.
//   - A truncation of the log, and the entries that follow it: Raft believes that it still has the deleted entries,
//     and refuses all others.
//   - A configuration change: a leader goes on with the new configuration, although its log does not have it.
type raftWrites struct {
	raft.LogStore
	raft.StableStore
	n *Node

	truncated atomic.Bool // the end of the log was deleted, and nothing has been written since
	voteTerm  uint64      // the term of a vote, held back until Set has stored the candidate
}

// retryWrite is the pause before a write is repeated.
const retryWrite = 250 * time.Millisecond

// retryUntilStored repeats write until it succeeds. If the node stops first, it ends the calling goroutine, which
// belongs to Raft, so that Raft never sees the error.
func (w *raftWrites) retryUntilStored(write func() error) error {
	for {
		err := write()
		if err == nil || w.n.startedRaft.Load() == nil { // while Raft starts, an error only makes the start fail
			return err
		}
		select {
		case <-time.After(retryWrite):
		case <-w.n.runCtx.Done():
			runtime.Goexit()
		}
	}
}

// IsMonotonic implements raft.MonotonicLogStore.
func (w *raftWrites) IsMonotonic() bool {
	log, ok := w.LogStore.(raft.MonotonicLogStore)
	return ok && log.IsMonotonic()
}

// StoreLog implements raft.LogStore.
func (w *raftWrites) StoreLog(entry *raft.Log) error { return w.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (w *raftWrites) StoreLogs(entries []*raft.Log) error {
	disk := &w.n.diskWatch
	limit := hangsAfter + time.Duration(storage.SizeOf(entries))*time.Second/minDiskSpeed
	store := func() error {
		err := disk.recordResult(entriesWrite, w.LogStore.StoreLogs(entries))
		if startedRaft := w.n.startedRaft.Load(); err != nil && startedRaft != nil {
			// Raft steps down after this error, so waiting is no choice. A resignation spares the others their election timeout.
			w.n.resign(startedRaft.CurrentTerm(), cannotWrite(err))
		}
		if err == nil && len(entries) > 0 {
			w.n.lastStored.Store(entries[len(entries)-1].Index)
			w.n.idleEnded.Raise()
		}
		return err
	}
	changesServers := slices.ContainsFunc(entries, func(e *raft.Log) bool { return e.Type == raft.LogConfiguration })
	followsTruncation := w.truncated.Swap(false)
	if followsTruncation || changesServers {
		return disk.timed(1, limit, func() error { return w.retryUntilStored(store) })
	}
	return disk.timed(1, limit, store)
}

// DeleteRange implements raft.LogStore.
func (w *raftWrites) DeleteRange(first, last uint64) error {
	remove := func() error { return w.LogStore.DeleteRange(first, last) }
	if endOfLog, err := w.LastIndex(); err == nil && last < endOfLog {
		// This is the compaction after a snapshot. Nothing waits for it, and the next snapshot tries again.
		return remove()
	}
	// The end of the log is deleted. This truncation and the next write of entries must both succeed.
	w.truncated.Store(true)
	disk := &w.n.diskWatch
	return disk.timed(syncsPerValue, w.n.timeLimit(hangsAfter), func() error {
		return w.retryUntilStored(func() error { return disk.recordResult(otherWrite, remove()) })
	})
}

// SetUint64 implements raft.StableStore. Raft stores two numbers: the term of its vote, which is held back here until Set has
// stored the candidate, and its current term, whose write is retried until it succeeds.
func (w *raftWrites) SetUint64(key []byte, value uint64) error {
	if string(key) == storage.VoteTermKey {
		w.voteTerm = value
		return nil
	}
	if startedRaft := w.n.startedRaft.Load(); startedRaft != nil {
		if value == startedRaft.CurrentTerm() { // Raft stores its term again when a message makes it a follower
			return nil
		}
		w.n.election.begin(value)
	}
	return w.n.storeForElection(func() error {
		return w.retryUntilStored(func() error { return w.n.diskWatch.recordResult(otherWrite, w.StableStore.SetUint64(key, value)) })
	})
}

// Set implements raft.StableStore. Raft stores a vote in two writes: first the term, then the candidate. A crash between
// the two would leave the new term together with the candidate of an earlier vote. Raft would then grant its vote in the
// new term to that old candidate, without checking the candidate's log. So the order is reversed: SetUint64 keeps the
// term in memory, and Set stores it after the candidate.
func (w *raftWrites) Set(key, value []byte) error {
	disk := &w.n.diskWatch
	err := disk.recordResult(otherWrite, w.n.storeForElection(func() error { return w.StableStore.Set(key, value) }))
	if err != nil || string(key) != storage.VoteCandidateKey {
		return err
	}
	storeTerm := func() error { return w.StableStore.SetUint64([]byte(storage.VoteTermKey), w.voteTerm) }
	return disk.recordResult(otherWrite, w.n.storeForElection(storeTerm))
}
