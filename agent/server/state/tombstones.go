package state

import (
	"math/rand/v2"
	"strings"

	"github.com/hashicorp/go-memdb"
)

// tombstone remembers the index at which a key was deleted. Tombstones are a binary tree in the order of
// their keys. Each also knows the lowest and the highest index in the part of the tree that begins with
// it, so that nobody has to look at all of them to find the last deletion below a prefix.
//
// A tombstone does not change. A new tree shares with the old one what is the same.
type tombstone struct {
	Key           string
	Index         uint64
	before, after *tombstone // the tombstones with lower and with higher keys; may be nil
	first, last   uint64     // lowest and highest index of this one, before and after
	// rank is random, and at least that of before and after. This keeps the tree balanced (a treap).
	rank uint32
}

// put returns the tree with a tombstone for k. It replaces an older one.
func (t *tombstone) put(k string, idx uint64) *tombstone {
	if t == nil {
		return (&tombstone{Key: k, Index: idx, rank: rand.Uint32()}).summed()
	}
	n := *t
	switch {
	case k == t.Key:
		n.Index = idx
	case k < t.Key:
		if n.before = t.before.put(k, idx); n.before.rank > n.rank {
			top := n.before // made by put, so nobody else has it yet
			n.before, top.after = top.after, &n
			n.summed()
			return top.summed()
		}
	default:
		if n.after = t.after.put(k, idx); n.after.rank > n.rank {
			top := n.after
			n.after, top.before = top.before, &n
			n.summed()
			return top.summed()
		}
	}
	return n.summed()
}

// summed sets first and last from the tombstones around t.
func (t *tombstone) summed() *tombstone {
	t.first, t.last = t.Index, t.Index
	for _, part := range [...]*tombstone{t.before, t.after} {
		if part != nil {
			t.first, t.last = min(t.first, part.first), max(t.last, part.last)
		}
	}
	return t
}

// since returns the tree without the tombstones with an index up to and including upTo.
func (t *tombstone) since(upTo uint64) *tombstone {
	switch {
	case t == nil || t.first > upTo:
		return t
	case t.last <= upTo:
		return nil
	}
	n := *t
	n.before, n.after = t.before.since(upTo), t.after.since(upTo)
	if n.Index <= upTo {
		return joined(n.before, n.after)
	}
	return n.summed()
}

// joined returns a tree of two trees. All keys of the second one are higher.
func joined(a, b *tombstone) *tombstone {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	case a.rank > b.rank:
		n := *a
		n.after = joined(a.after, b)
		return n.summed()
	}
	n := *b
	n.before = joined(a, b.before)
	return n.summed()
}

// lastBelow returns the highest index of the keys that begin with prefix, or 0. noneBefore means that no
// key of t is lower than all keys with the prefix, and noneAfter that none is higher.
func (t *tombstone) lastBelow(prefix string, noneBefore, noneAfter bool) uint64 {
	switch {
	case t == nil:
		return 0
	case noneBefore && noneAfter:
		return t.last
	case strings.HasPrefix(t.Key, prefix):
		return max(t.Index, t.before.lastBelow(prefix, noneBefore, true), t.after.lastBelow(prefix, true, noneAfter))
	case t.Key < prefix:
		return t.after.lastBelow(prefix, noneBefore, noneAfter)
	}
	return t.before.lastBelow(prefix, noneBefore, noneAfter)
}

// each calls yield for all tombstones in the order of their keys. It stops and returns false when yield does.
func (t *tombstone) each(yield func(*tombstone) bool) bool {
	return t == nil || t.before.each(yield) && yield(t) && t.after.each(yield)
}

// tombstones returns the tree of all tombstones, or nil.
func tombstones(tx *memdb.Txn) *tombstone { return tableTombstones.get(tx, byID) }

// allTombstones returns the tombstones as w leaves them.
func (w *Write) allTombstones() *tombstone {
	if w.buried {
		return w.tombstones
	}
	return tombstones(w.Txn)
}

func (w *Write) setTombstones(t *tombstone) { w.tombstones, w.buried = t, true }

// writeTombstones writes what setTombstones was given last. One write can delete very many keys.
func (w *Write) writeTombstones() {
	if !w.buried {
		return
	}
	if w.tombstones != nil {
		tableTombstones.insert(w, w.tombstones)
	} else if old := tombstones(w.Txn); old != nil {
		tableTombstones.remove(w, old)
	}
}
