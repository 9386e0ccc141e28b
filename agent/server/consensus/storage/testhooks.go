package storage

import (
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"
)

// Wrappers put a simulated disk between a node and its files. Each function gets the real store, and returns the store
// that the node uses instead. A function that is nil changes nothing. Only tests set them.
type Wrappers struct {
	Files     func(types.VFS) types.VFS             // the files of raft-wal that have the entries
	Meta      func(types.MetaStore) types.MetaStore // raft-wal's list of these files, the term and the vote
	Log       func(Store) Store                     // the log as a whole, outside the locks of raft-wal
	Snapshots func(raft.SnapshotStore) raft.SnapshotStore

	// MoveStep is called between the steps in which the log moves from raft.db to the folder wal.
	MoveStep func(name string)
}

// Store has the log, the term and the vote.
type Store interface {
	raft.LogStore
	raft.StableStore
}

// wrapped returns wrap(v), or v if wrap is nil.
func wrapped[T any](wrap func(T) T, v T) T {
	if wrap == nil {
		return v
	}
	return wrap(v)
}
