package state

import "github.com/hashicorp/go-memdb"

// tombstoneTree has, for each deleted KV key or prefix, the index of its deletion. It is the only object of tableTombstones, and
// is copied on write like a keyTree.
type tombstoneTree struct{ tree[uint64] }

func tombstoneIndex(idx uint64) uint64 { return idx }

// below summarizes the tombstones whose keys begin with prefix.
func (t tombstoneTree) below(prefix string) summary { return t.summarize(prefix, tombstoneIndex) }

// tombstones returns the tombstones of a transaction.
func tombstones(tx *memdb.Txn) tombstoneTree {
	if t := tableTombstones.get(tx, byID); t != nil {
		return *t
	}
	return tombstoneTree{}
}

// writableTombstones returns the write's own copy of the tombstones.
func (w *Write) writableTombstones() *tombstoneTree {
	if w.changedTombstones == nil {
		w.changedTombstones = &tombstoneTree{tombstones(w.Txn).fork()}
		tableTombstones.insert(w, w.changedTombstones)
	}
	return w.changedTombstones
}
