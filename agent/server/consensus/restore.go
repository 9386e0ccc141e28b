package consensus

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/atomicfile"
)

// Restore replaces the state of the whole cluster by a snapshot. It works only on the
// leader, and returns when a majority has the snapshot. It may go on after ctx has ended, and calls restored when the state is
// that of the snapshot.
//
// The function merge returns the snapshot and its size. It may read from the current state
// who belongs to the cluster (see fsm.Merge): until the restore has ended, no entry can
// change that. The state machine must accept the snapshot, because Raft cannot undo a restore
// that fails.
func (n *Node) Restore(ctx context.Context, meta *raft.SnapshotMeta, merge func() (io.Reader, int64, error), restored func()) error {
	n.restoring.Lock()
	term := n.raft.CurrentTerm()
	// merge needs everything that was committed. Raft also refuses a restore while a change of the servers is not committed.
	err := n.Barrier(ctx)
	merged, r := *meta, io.Reader(nil)
	if err == nil {
		r, merged.Size, err = merge()
	}
	if err != nil {
		n.restoring.Unlock()
		return err
	}
	done := make(chan error, 1)
	go func() {
		defer n.restoring.Unlock()
		err := n.restore(&merged, &termReader{r, n.raft, term})
		if err == nil {
			restored()
		}
		done <- err
	}()
	select {
	case err := <-done:
		return leaderError(err)
	case <-ctx.Done():
		return leaderError(ctx.Err())
	case <-n.life.Done():
		return ErrShutdown
	}
}

// restore returns when a majority has the snapshot, or when this server no longer leads.
func (n *Node) restore(meta *raft.SnapshotMeta, r io.Reader) error {
	before := n.store.newest()
	if err := n.store.noteRestore(); err != nil {
		return err
	}
	err := n.raft.Restore(meta, r, 0)
	if err == nil || n.store.newest() == before { // otherwise this server has the snapshot, and the others may not get it
		n.store.forgetRestore(n.log)
	}
	return err
}

// termReader is the snapshot of a restore. Raft reads it while nothing else can happen. If
// this server has not led all the time since the snapshot was merged, another leader may
// have changed who belongs to the cluster, and termReader returns an error. Raft then
// changes nothing.
type termReader struct {
	io.Reader
	raft *raft.Raft
	term uint64
}

func (r *termReader) Read(p []byte) (int, error) {
	if r.raft.CurrentTerm() != r.term {
		return 0, errors.New("the leader has changed meanwhile: try again")
	}
	return r.Reader.Read(p)
}

// In a restore, Raft writes the snapshot to the leader's disk, with an index after the end of the log. Then it restores the state,
// which can take minutes, and only then it deletes the log. If the server dies in between, it still has the log and the snapshot
// from before, and no server has an entry after the new snapshot. The others may elect a leader, and go on without the restore.
// So this server undoes it at its next start. It finds the file restoringFile.
//
// A follower that dies while it restores a snapshot of the leader leaves the same files, but not this one. It goes on with the new
// snapshot: see journal.makeWay.
//
// If the leader is cut off from the others after it has deleted the log, see contradiction.go.

// noteRestore is called before a restore.
func (st *storage) noteRestore() error {
	if st.dir == "" {
		return nil
	}
	st.restoring.Store(true)
	return atomicfile.Write(filepath.Join(st.dir, restoringFile), nil, 0o600)
}

// forgetRestore is called when a majority has the snapshot of a restore, or when this server does not use it.
func (st *storage) forgetRestore(log hclog.Logger) {
	if st.dir == "" {
		return
	}
	st.restoring.Store(false)
	var err error
	for _, name := range []string{restoringFile, contradictedFile} {
		if e := os.Remove(filepath.Join(st.dir, name)); !errors.Is(e, fs.ErrNotExist) {
			err = errors.Join(err, e)
		}
	}
	for _, folder := range st.cutOff {
		err = errors.Join(err, os.RemoveAll(folder+unfinished))
	}
	if err != nil {
		log.Warn("could not delete what is left of a restore", "error", err)
	}
}

// newest returns the last entry of the newest snapshot, or nil.
func (st *storage) newest() *raft.Log {
	if st.journal == nil {
		return nil
	}
	return st.journal.newest.Load()
}

// dropCutOff sets cutOff if the newest snapshot is from a restore that was cut off. list has the snapshots, the newest first, and
// dropCutOff returns the others. The log has the entries from first to last.
func (st *storage) dropCutOff(list []*raft.SnapshotMeta, first, last uint64) ([]*raft.SnapshotMeta, error) {
	_, err := os.Stat(filepath.Join(st.dir, restoringFile))
	st.restoring.Store(err == nil)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	contradicted, e := os.ReadFile(filepath.Join(st.dir, contradictedFile))
	if !errors.Is(e, fs.ErrNotExist) {
		err = errors.Join(err, e)
	}
	if err != nil || len(list) == 0 {
		return list, err
	}
	others := slices.Clone(list) // the same state may have been saved again
	others = slices.DeleteFunc(others, func(m *raft.SnapshotMeta) bool { return endOf(m) == endOf(list[0]) })
	before := uint64(0)
	if len(others) > 0 {
		before = others[0].Index
	}
	// Does this server still have the data from before the restore?
	whole := last > 0 && last < list[0].Index && first <= before+1
	if !(st.restoring.Load() && whole) && string(contradicted) != endOf(list[0]) {
		return list, nil
	}
	for _, m := range list[:len(list)-len(others)] {
		st.cutOff = append(st.cutOff, filepath.Join(st.dir, snapshotDir, m.ID))
	}
	if !whole {
		st.empty, st.before = true, progress{}
	}
	return others, nil
}

// endOf returns the content of contradictedFile for a snapshot.
func endOf(m *raft.SnapshotMeta) string { return fmt.Sprintf("%d-%d", m.Term, m.Index) }

// undoRestore hides the snapshots of a restore that was cut off from Raft. The function redo brings them back, also after an error.
func (st *storage) undoRestore() (redo func(), err error) {
	for _, folder := range st.cutOff {
		err = errors.Join(err, os.Rename(folder, folder+unfinished))
	}
	if len(st.cutOff) > 0 {
		err = errors.Join(err, atomicfile.SyncDir(filepath.Join(st.dir, snapshotDir)))
	}
	return func() {
		for _, folder := range st.cutOff {
			os.Rename(folder+unfinished, folder)
		}
	}, err
}
