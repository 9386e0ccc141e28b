package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"lictor/internal/atomicfile"
)

// This file undoes a restore that was interrupted by a crash, or that the cluster has gone on without. The snapshot of
// such a restore is called abandoned.
//
// In a restore, Raft first writes the snapshot to the leader's disk, with an index after the end of the log. Then it restores
// the state, which can take minutes. Only then does it delete the log. If the server dies in between, it still has the old log
// and the old snapshot, and no server has an entry after the new snapshot. The other servers may elect a leader and go on
// without the restore. So at its next start, this server finds the marker file restoringFile, and undoes the restore.
//
// A follower that dies while it installs the leader's snapshot leaves the same files, except for restoringFile. It
// keeps the new snapshot: see journal.clearIfReplaced.
//
// If the leader loses contact with the other servers after it has deleted the log, package consensus detects that, and calls MarkContradicted.

// MarkRestoring creates restoringFile. It is called before a restore.
func (st *Storage) MarkRestoring() error {
	if st.Dir == "" {
		return nil
	}
	st.restoring.Store(true)
	return atomicfile.Write(filepath.Join(st.Dir, restoringFile), nil, 0o600)
}

// IsRestoring reports whether this server has begun a restore, and does not know yet that a majority has its snapshot.
func (st *Storage) IsRestoring() bool { return st.restoring.Load() }

// MarkContradicted makes the next start throw the newest snapshot away.
func (st *Storage) MarkContradicted() error {
	newest := st.SnapshotEnd()
	end := termAndIndex(&raft.SnapshotMeta{Index: newest.Index, Term: newest.Term})
	return atomicfile.Write(filepath.Join(st.Dir, contradictedFile), []byte(end), 0o600)
}

// CleanUpRestore deletes the marker files of a restore, and the abandoned snapshots. It is called when a majority has
// the snapshot of the restore, or when this server does not use that snapshot.
func (st *Storage) CleanUpRestore() {
	if st.Dir == "" {
		return
	}
	st.restoring.Store(false)
	var err error
	for _, name := range []string{restoringFile, contradictedFile} {
		if removeErr := os.Remove(filepath.Join(st.Dir, name)); !errors.Is(removeErr, fs.ErrNotExist) {
			err = errors.Join(err, removeErr)
		}
	}
	for _, folder := range st.abandoned {
		err = errors.Join(err, os.RemoveAll(folder+unfinishedSuffix))
	}
	if err != nil {
		st.log.Warn("could not clean up after a restore", "error", err)
	}
}

// findAbandoned returns the snapshots that may be used. metas describes all snapshots, the newest first. The newest snapshot is
// abandoned in two cases:
//   - Its restore was interrupted: restoringFile exists, and this server still has the data from before the restore.
//   - A leader has proved that it was never committed: contradictedFile names it.
//
// findAbandoned changes no file. It sets st.restoring, st.abandoned and st.discardLog, and prepareStart then changes the files.
func (st *Storage) findAbandoned(metas []*raft.SnapshotMeta, firstLogIndex, lastLogIndex uint64) ([]*raft.SnapshotMeta, error) {
	_, err := os.Stat(filepath.Join(st.Dir, restoringFile))
	st.restoring.Store(err == nil)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	contradictedSnapshot, readErr := os.ReadFile(filepath.Join(st.Dir, contradictedFile))
	if !errors.Is(readErr, fs.ErrNotExist) {
		err = errors.Join(err, readErr)
	}
	if err != nil || len(metas) == 0 {
		return metas, err
	}
	olderMetas := slices.Clone(metas) // without the newest snapshot, which may have been saved more than once
	olderMetas = slices.DeleteFunc(olderMetas, func(m *raft.SnapshotMeta) bool { return termAndIndex(m) == termAndIndex(metas[0]) })
	previousIndex := uint64(0)
	if len(olderMetas) > 0 {
		previousIndex = olderMetas[0].Index
	}
	// This server still has the data from before the restore if its log ends before the newest snapshot, and continues the
	// previous snapshot without a gap.
	hasOldData := lastLogIndex > 0 && lastLogIndex < metas[0].Index && firstLogIndex <= previousIndex+1
	wasInterrupted := st.restoring.Load() && hasOldData
	isContradicted := string(contradictedSnapshot) == termAndIndex(metas[0])
	if !wasInterrupted && !isContradicted {
		return metas, nil
	}
	copiesOfNewest := metas[:len(metas)-len(olderMetas)]
	for _, m := range copiesOfNewest {
		st.abandoned = append(st.abandoned, filepath.Join(st.Dir, snapshotDir, m.ID))
	}
	// Without the old data, the log continues the abandoned snapshot. So the log is deleted too, and a leader sends this server
	// the data again.
	if !hasOldData {
		st.discardLog = true
		st.PreviousRun = Progress{}
	}
	return olderMetas, nil
}

// termAndIndex identifies the last entry of a snapshot. contradictedFile contains this text.
func termAndIndex(m *raft.SnapshotMeta) string { return fmt.Sprintf("%d-%d", m.Term, m.Index) }

// hideAbandoned renames the abandoned snapshots so that Raft ignores them. The function unhide renames them back, and may
// be called after an error too.
func (st *Storage) hideAbandoned() (unhide func(), err error) {
	for _, folder := range st.abandoned {
		err = errors.Join(err, os.Rename(folder, folder+unfinishedSuffix))
	}
	if len(st.abandoned) > 0 {
		err = errors.Join(err, atomicfile.SyncDir(filepath.Join(st.Dir, snapshotDir)))
	}
	return func() {
		for _, folder := range st.abandoned {
			os.Rename(folder+unfinishedSuffix, folder)
		}
	}, err
}
