package storage

import (
	"cmp"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/internal/atomicfile"
)

// openSnapshotStore opens the snapshots in dir (DATA/raft).
func openSnapshotStore(dir string, log hclog.Logger) (raft.SnapshotStore, error) {
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, snapshotsKept, log)
	if err != nil && isDiskFull(filepath.Join(dir, snapshotDir)) {
		return snapshotFolder{dir, log}, nil
	}
	return store, err
}

// isDiskFull reports whether a file cannot be created in dir for lack of room. The library's error does not wrap its cause.
func isDiskFull(dir string) bool {
	f, err := os.CreateTemp(dir, "")
	if err == nil {
		f.Close()
		os.Remove(f.Name())
	}
	return atomicfile.IsDiskFull(err)
}

// snapshotFolder stands in for the library's snapshot store, which cannot be opened on a disk without free inodes, because it creates a
// test file. snapshotFolder reads snapshots itself, and opens the library's store only to create one.
type snapshotFolder struct {
	dir string // DATA/raft
	log hclog.Logger
}

// Create implements raft.SnapshotStore.
func (f snapshotFolder) Create(
	version raft.SnapshotVersion, index, term uint64, servers raft.Configuration, serversIndex uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	store, err := raft.NewFileSnapshotStoreWithLogger(f.dir, snapshotsKept, f.log)
	if err != nil {
		return nil, err
	}
	return store.Create(version, index, term, servers, serversIndex, trans)
}

// List implements raft.SnapshotStore. Like the library, it skips a snapshot whose meta.json cannot be read.
func (f snapshotFolder) List() ([]*raft.SnapshotMeta, error) {
	entries, err := os.ReadDir(filepath.Join(f.dir, snapshotDir))
	if err != nil {
		return nil, err
	}
	var list []*raft.SnapshotMeta
	for _, e := range entries {
		if k, err := f.readMeta(e.Name()); err == nil && e.IsDir() && filepath.Ext(e.Name()) != unfinishedSuffix {
			list = append(list, &k.SnapshotMeta)
		}
	}
	slices.SortFunc(list, func(a, b *raft.SnapshotMeta) int {
		return cmp.Or(cmp.Compare(b.Term, a.Term), cmp.Compare(b.Index, a.Index), cmp.Compare(b.ID, a.ID))
	})
	return list[:min(len(list), snapshotsKept)], nil
}

// Open implements raft.SnapshotStore.
func (f snapshotFolder) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	k, err := f.readMeta(id)
	if err != nil {
		return nil, nil, err
	}
	stateFile := filepath.Join(f.dir, snapshotDir, id, "state.bin")
	if err := k.verifyState(stateFile); err != nil {
		return nil, nil, err
	}
	state, err := os.Open(stateFile)
	if err != nil {
		return nil, nil, err
	}
	return &k.SnapshotMeta, state, nil
}

func (f snapshotFolder) readMeta(id string) (*knownSnapshot, error) {
	text, err := os.ReadFile(filepath.Join(f.dir, snapshotDir, id, snapshotMetaFile))
	if err != nil {
		return nil, err
	}
	k := &knownSnapshot{}
	return k, json.Unmarshal(text, k)
}
