package state

import (
	"math/rand/v2"
	"strings"

	"github.com/hashicorp/go-memdb"
)

// tombstone records the index at which a KV key was deleted. Tombstones form a binary search tree, ordered by key. Each
// node also holds the lowest and the highest index in its subtree, so the last deletion below a prefix can be found
// without a full scan.
//
// Nodes are immutable. A new tree shares its unchanged nodes with the old tree.
type tombstone struct {
	Key                string
	Index              uint64
	left, right        *tombstone // the tombstones with lower and with higher keys; may be nil
	minIndex, maxIndex uint64     // lowest and highest index in this subtree
	// rank is random, and at least the rank of each child. This keeps the tree balanced (a treap).
	rank uint32
}

// put returns the tree with a tombstone for k. It replaces an older tombstone for k. If the changed child gets a higher rank than
// its parent, put rotates the child to the top.
func (t *tombstone) put(k string, idx uint64) *tombstone {
	if t == nil {
		return (&tombstone{Key: k, Index: idx, rank: rand.Uint32()}).updateIndexRange()
	}
	n := *t
	switch {
	case k == t.Key:
		n.Index = idx
	case k < t.Key:
		n.left = t.left.put(k, idx)
		if n.left.rank > n.rank {
			top := n.left // a new node from put, so it is not shared yet
			n.left, top.right = top.right, &n
			n.updateIndexRange()
			return top.updateIndexRange()
		}
	default:
		n.right = t.right.put(k, idx)
		if n.right.rank > n.rank {
			top := n.right
			n.right, top.left = top.left, &n
			n.updateIndexRange()
			return top.updateIndexRange()
		}
	}
	return n.updateIndexRange()
}

// updateIndexRange recomputes minIndex and maxIndex from t and its children, and returns t.
func (t *tombstone) updateIndexRange() *tombstone {
	t.minIndex, t.maxIndex = t.Index, t.Index
	for _, child := range [...]*tombstone{t.left, t.right} {
		if child != nil {
			t.minIndex, t.maxIndex = min(t.minIndex, child.minIndex), max(t.maxIndex, child.maxIndex)
		}
	}
	return t
}

// newerThan returns the tree without the tombstones with an index up to and including upTo.
func (t *tombstone) newerThan(upTo uint64) *tombstone {
	switch {
	case t == nil || t.minIndex > upTo:
		return t
	case t.maxIndex <= upTo:
		return nil
	}
	n := *t
	n.left, n.right = t.left.newerThan(upTo), t.right.newerThan(upTo)
	if n.Index <= upTo {
		return mergeTombstones(n.left, n.right)
	}
	return n.updateIndexRange()
}

// mergeTombstones merges two trees. All keys of b must be higher than those of a.
func mergeTombstones(a, b *tombstone) *tombstone {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	case a.rank > b.rank:
		n := *a
		n.right = mergeTombstones(a.right, b)
		return n.updateIndexRange()
	}
	n := *b
	n.left = mergeTombstones(a, b.left)
	return n.updateIndexRange()
}

// maxIndexWithPrefix returns the highest index of the keys that begin with prefix, or 0.
func (t *tombstone) maxIndexWithPrefix(prefix string) uint64 {
	return t.searchPrefix(prefix, knownBounds{})
}

// knownBounds says what is known about the keys of a subtree: that none sorts before the range of keys with a prefix, or none after it.
type knownBounds struct{ noneBefore, noneAfter bool }

// searchPrefix is the recursion of maxIndexWithPrefix.
func (t *tombstone) searchPrefix(prefix string, known knownBounds) uint64 {
	switch {
	case t == nil:
		return 0
	case known.noneBefore && known.noneAfter: // the whole subtree has the prefix
		return t.maxIndex
	case strings.HasPrefix(t.Key, prefix):
		left, right := known, known
		left.noneAfter, right.noneBefore = true, true
		return max(t.Index, t.left.searchPrefix(prefix, left), t.right.searchPrefix(prefix, right))
	case t.Key < prefix:
		return t.right.searchPrefix(prefix, known)
	}
	return t.left.searchPrefix(prefix, known)
}

// each calls yield for all tombstones in the order of their keys. It stops and returns false when yield does.
func (t *tombstone) each(yield func(*tombstone) bool) bool {
	if t == nil {
		return true
	}
	return t.left.each(yield) && yield(t) && t.right.each(yield)
}

// tombstones returns the tree of all tombstones, or nil.
func tombstones(tx *memdb.Txn) *tombstone { return tableTombstones.get(tx, byID) }

// allTombstones returns the tombstones with the uncommitted changes of w.
func (w *Write) allTombstones() *tombstone {
	if w.tombstonesChanged {
		return w.tombstones
	}
	return tombstones(w.Txn)
}

func (w *Write) setTombstones(t *tombstone) { w.tombstones, w.tombstonesChanged = t, true }

// writeTombstones stores the tree from the last call of setTombstones. It runs once, at Commit, because one write can
// delete very many keys.
func (w *Write) writeTombstones() {
	if !w.tombstonesChanged {
		return
	}
	if w.tombstones != nil {
		tableTombstones.insert(w, w.tombstones)
	} else if old := tombstones(w.Txn); old != nil {
		tableTombstones.remove(w, old)
	}
}
