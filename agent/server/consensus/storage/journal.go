package storage

import (
	"errors"
	"math"
	"slices"
	"sync/atomic"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"

	"lictor/internal/sleep"
)

// journal is the layer between Raft and the files of the log. It has three jobs:
//   - It counts the bytes that Raft writes, so that a snapshot is taken after enough bytes, and not only after enough
//     entries (see compaction.go).
//   - It refuses writes before the disk is full, because a server that cannot create the next file of its log cannot
//     lead.
//   - It knows where the newest snapshot ends, and keeps the log consistent with that snapshot.
type journal struct {
	raft.LogStore
	disk        *disk
	damage      *damage
	snapshotDue chan struct{} // has one value while a snapshot is due

	bytesSinceSnapshot atomic.Int64
	snapshotSize       atomic.Int64 // bytes of the newest snapshot
	partialSnapshot    atomic.Int64 // bytes of the snapshot that is being written
	unmeasured         atomic.Int64 // bytes written since the free space of the disk was measured

	newestSnapshot atomic.Pointer[raft.Log] // last entry of the newest snapshot, with its index and term only
	justRestored   atomic.Bool              // the state machine has been restored, and Raft is about to clear the log
}

// This log is monotonic: it allows no gaps between indexes. Raft clears such a log completely after a restore. In this file, a
// restore is any snapshot that replaces the state of a running server: an operator's, or one that the leader has sent.
//
// Clearing the log causes two faults, which the journal prevents:
//   - The follower cannot look up the last entry of the snapshot. So it rejects a repeated message that follows this entry, and
//     gets the same snapshot again and again. See GetLog.
//   - The follower deletes entries after the snapshot, although it has acknowledged them. See DeleteRange.

// GetLog implements raft.LogStore. For an index before the start of the log it returns raft.ErrLogNotFound, with one exception:
// for the last entry of the newest snapshot it returns a placeholder that has only the index and the term. A follower needs that
// term to accept the entries after the snapshot.
//
// A leader must not send the placeholder. To send an entry, Raft first reads the entry before it. For the placeholder that read
// fails, so Raft sends the snapshot instead. See placeholderType for the one case in which the read succeeds.
func (j *journal) GetLog(index uint64, entry *raft.Log) error {
	gen := j.damage.generationOf(partLog)
	firstIndex, err := j.FirstIndex()
	if err != nil {
		return err
	}
	if firstIndex > 0 && index >= firstIndex {
		err := readEntry(j.LogStore, index, entry)
		if err != nil && err != raft.ErrLogNotFound {
			j.damage.report(gen, err)
		}
		return err
	}
	placeholder := j.newestSnapshot.Load()
	if placeholder == nil || placeholder.Index != index || index == 1 {
		// The files are not asked, because raft-wal may still find entries that were deleted. Index 1 gets no placeholder: it has no
		// entry before it, so a leader would send the placeholder.
		return raft.ErrLogNotFound
	}
	*entry = *placeholder
	return nil
}

// placeholderType is the type of the placeholder that GetLog returns for the last entry of a snapshot. A placeholder
// must not reach another server. A leader would send one if its log is compacted just after it has read the entry
// before, so the transport checks for this type.
const placeholderType raft.LogType = math.MaxUint8

// HasPlaceholder reports whether one of the entries stands for the last entry of a snapshot, and so must not be sent.
func HasPlaceholder(entries []*raft.Log) bool {
	return slices.ContainsFunc(entries, func(e *raft.Log) bool { return e.Type == placeholderType })
}

// reportDamage returns err, the result of a write, and reports damage if err says so. A write can find damage when the
// log first repairs what an earlier, failed write has left. gen must be from before the write, so that the report is about
// the data that the write has seen, even if that data was healed since (see heal.go).
func (j *journal) reportDamage(gen generation, err error) error {
	if errors.Is(err, wal.ErrCorrupt) {
		j.damage.report(gen, err)
	}
	return err
}

// DeleteRange implements raft.LogStore. Raft calls it for three purposes:
//   - To compact the log after a snapshot. The range begins inside the snapshot.
//   - To clear the log after a restore. justRestored is set.
//   - To remove entries that conflict with the leader's log. The range begins after the snapshot.
//
// In the first two cases, DeleteRange keeps the entries after the newest snapshot. This follower may have acknowledged them, so
// the leader may have counted them for a commit. If the leader does not have them, Raft removes them later as conflicts. In the third
// case, DeleteRange deletes the whole range.
func (j *journal) DeleteRange(first, last uint64) error {
	if first > last {
		return nil
	}
	snapshot := j.newestSnapshot.Load()
	clearsAfterRestore := j.justRestored.Swap(false)
	if snapshot != nil {
		isCompaction := first <= snapshot.Index
		if isCompaction || clearsAfterRestore {
			last = min(last, snapshot.Index)
		}
	}
	if first > last {
		return nil
	}
	gen := j.damage.generationOf(partLog)
	return j.reportDamage(gen, j.LogStore.DeleteRange(first, last))
}

// clearIfReplaced deletes the log if the log ends before the newest snapshot does, and the entry that is about to be stored
// (nextIndex) directly follows that snapshot. The log allows no gaps, and could not store that entry. Raft clears the log
// itself after it has restored a snapshot, but the server may have died before that step.
func (j *journal) clearIfReplaced(nextIndex uint64) error {
	snapshot := j.newestSnapshot.Load()
	if snapshot == nil || nextIndex != snapshot.Index+1 {
		return nil
	}
	last, err := j.LastIndex()
	if err != nil || last == 0 || last >= snapshot.Index {
		return err
	}
	return j.clear()
}

// dropConflicting deletes the log up to the newest snapshot, if the log has another term at the snapshot's last index.
// Raft does that after it has restored a leader's snapshot, but the server may have died before that step. Raft would
// then compare the leader's messages with entries that were never committed.
func (j *journal) dropConflicting() error {
	snapshot := j.newestSnapshot.Load()
	if snapshot == nil {
		return nil
	}
	var entry raft.Log
	err := j.GetLog(snapshot.Index, &entry)
	if errors.Is(err, raft.ErrLogNotFound) {
		return nil
	}
	if err != nil || entry.Term == snapshot.Term {
		return err
	}
	first, err := j.FirstIndex()
	if err != nil {
		return err
	}
	return j.LogStore.DeleteRange(first, snapshot.Index)
}

// clear deletes the log.
func (j *journal) clear() error {
	first, err := j.FirstIndex()
	if err != nil || first == 0 {
		return err
	}
	last, err := j.LastIndex()
	if err != nil {
		return err
	}
	return j.LogStore.DeleteRange(first, last)
}

// setNewestSnapshot records the last entry of a new snapshot, unless a known snapshot ends later.
func (j *journal) setNewestSnapshot(index, term uint64) {
	if previous := j.newestSnapshot.Load(); previous == nil || index >= previous.Index {
		j.newestSnapshot.Store(&raft.Log{Index: index, Term: term, Type: placeholderType})
	}
}

// newJournal returns the journal of the log in dir. snaps has the snapshots, the newest first.
func newJournal(dir string, log raft.LogStore, d *disk, damagedParts *damage, snaps []*raft.SnapshotMeta) (*journal, error) {
	j := &journal{LogStore: log, disk: d, damage: damagedParts, snapshotDue: make(chan struct{}, 1)}
	snapshotSize, snapshotIndex := int64(0), uint64(0)
	if len(snaps) > 0 {
		snapshotSize, snapshotIndex = snaps[0].Size, snaps[0].Index
		j.setNewestSnapshot(snapshotIndex, snaps[0].Term)
	}
	j.recordSnapshotSize(snapshotSize, 0)
	// Estimate the bytes that were written since the newest snapshot, from the files that begin after it.
	files, err := walFiles(dir)
	for _, f := range files[:max(len(files)-1, 0)] { // the last file may still be empty
		if f.first > snapshotIndex {
			j.bytesSinceSnapshot.Add(f.size)
		}
	}
	d.nextSnapshot = j.nextSnapshotBytes
	d.measure(0)
	return j, err
}

// IsMonotonic implements raft.MonotonicLogStore.
func (j *journal) IsMonotonic() bool { return true }

// StoreLog implements raft.LogStore.
func (j *journal) StoreLog(entry *raft.Log) error { return j.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (j *journal) StoreLogs(entries []*raft.Log) error {
	// Raft does not clear an empty log after a restore, so justRestored may still be set. The next deletion must not be
	// mistaken for that clearing: it deletes entries that conflict with the leader's.
	j.justRestored.Store(false)
	size := SizeOf(entries)
	if j.unmeasured.Add(size) >= measureEveryBytes {
		if err := j.disk.measure(size); err != nil {
			// These bytes were not written. If they counted, the next small entry would be
			// refused too. Raft's own entries are small, and measure keeps space for them.
			j.unmeasured.Add(-size)
			return err
		}
		j.unmeasured.Store(0)
	}
	if err := j.clearIfReplaced(entries[0].Index); err != nil {
		return err
	}
	gen := j.damage.generationOf(partLog)
	if err := j.LogStore.StoreLogs(entries); err != nil {
		return j.reportDamage(gen, err)
	}
	if j.bytesSinceSnapshot.Add(size) >= j.snapshotAfterBytes() {
		j.requestSnapshot()
	}
	return nil
}

// requestSnapshot makes ManageDiskSpace take a snapshot.
func (j *journal) requestSnapshot() {
	sleep.Wake(j.snapshotDue)
}

// SizeOf returns the bytes of data in the entries.
func SizeOf(entries []*raft.Log) (size int64) {
	for _, e := range entries {
		size += int64(len(e.Data))
	}
	return size
}

// recordSnapshotSize records a new snapshot, which replaces coveredBytes of the log.
func (j *journal) recordSnapshotSize(snapshotSize, coveredBytes int64) {
	j.snapshotSize.Store(snapshotSize)
	j.bytesSinceSnapshot.Add(-coveredBytes)
}

// snapshotAfterBytes returns by how much the log grows until a snapshot is due: the size of the newest snapshot, but at least
// disk.sizeUnit. So at most half of all written bytes are snapshots, and the log is never much larger than the state.
func (j *journal) snapshotAfterBytes() int64 {
	return max(j.snapshotSize.Load(), int64(j.disk.sizeUnit))
}

// nextSnapshotBytes estimates the bytes that the next snapshot has yet to write. It assumes that the state has kept its size: the
// length of the log says nothing about that, because entries may overwrite each other. The warning leaves space for twice the size.
func (j *journal) nextSnapshotBytes() uint64 {
	return uint64(max(j.snapshotSize.Load()-j.partialSnapshot.Load(), 0))
}
