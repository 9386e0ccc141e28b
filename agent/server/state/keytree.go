package state

import (
	"cmp"
	"strings"

	"github.com/google/btree"
	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// keyTree holds the entries of the key-value store. A go-memdb table would take 400 bytes for each entry, and a tree takes 30.
//
// The tree is the only object of tableKVS, so it is committed together with all other tables. A committed tree is
// immutable. A write changes a copy, which shares the unchanged nodes with the original (copy-on-write).
type keyTree struct {
	entries tree[*wire.DirEntry]
	locks   *btree.BTreeG[lockedKey]
}

// lockedKey is a key that a session holds.
type lockedKey struct {
	session string // in lower case
	key     string
}

// keyTreeDegree is half the width of a node in the tree of locks. A write copies one node of each level.
const keyTreeDegree = 16

// noKeys is the tree of a store that never had a key.
var noKeys = &keyTree{
	locks: btree.NewG(keyTreeDegree, func(a, b lockedKey) bool {
		return cmp.Or(strings.Compare(a.session, b.session), strings.Compare(a.key, b.key)) < 0
	}),
}

// keysIn returns the tree of a transaction.
func keysIn(tx *memdb.Txn) *keyTree {
	t, _ := watchKeysIn(tx)
	return t
}

// watchKeysIn is like keysIn. It also returns a channel that is closed when any key changes.
func watchKeysIn(tx *memdb.Txn) (*keyTree, <-chan struct{}) {
	t, changed := tableKVS.first(tx, byID)
	return cmp.Or(t, noKeys), changed
}

// writable returns a copy of a committed tree, which the caller may change.
func (t *keyTree) writable() *keyTree {
	locks := *t.locks // Clone writes to its receiver, and other goroutines are reading t
	return &keyTree{t.entries.fork(), locks.Clone()}
}

// entriesBelow summarizes the entries whose keys begin with prefix.
func (t *keyTree) entriesBelow(prefix string) summary {
	return t.entries.summarize(prefix, func(e *wire.DirEntry) uint64 { return e.ModifyIndex })
}

// heldBy returns the keys that a session has locked, in their order.
func (t *keyTree) heldBy(session string) (keys []string) {
	session = fold(session)
	t.locks.AscendGreaterOrEqual(lockedKey{session: session}, func(l lockedKey) bool {
		if l.session != session {
			return false
		}
		keys = append(keys, l.key)
		return true
	})
	return keys
}

// put adds an entry, or replaces the one with the same key.
func (t *keyTree) put(e *wire.DirEntry) {
	t.forgetLock(t.entries.put(e.Key, e))
	if e.Session != "" {
		t.locks.ReplaceOrInsert(lockedKey{fold(e.Session), e.Key})
	}
}

// remove removes the entry with the key of e.
func (t *keyTree) remove(e *wire.DirEntry) { t.forgetLock(t.entries.remove(e.Key)) }

// forgetLock removes the lock of an entry that has left the tree. old may be nil.
func (t *keyTree) forgetLock(old *wire.DirEntry) {
	if old != nil && old.Session != "" {
		t.locks.Delete(lockedKey{fold(old.Session), old.Key})
	}
}

// keys returns the tree with the uncommitted changes of w.
func (w *Write) keys() *keyTree {
	if w.changedKeys != nil {
		return w.changedKeys
	}
	return keysIn(w.Txn)
}

// beginKeyChange records that the log entry at idx changes e, and returns the writable tree in which the caller puts or removes e.
func (w *Write) beginKeyChange(idx uint64, e *wire.DirEntry) *keyTree {
	if w.changedKeys == nil {
		w.changedKeys = keysIn(w.Txn).writable()
		tableKVS.insert(w, w.changedKeys)
	}
	w.changedEntries = append(w.changedEntries, e)
	w.touch(idx, scopeKVS)
	return w.changedKeys
}

// writeEntry writes e with the log entry at idx. It replaces old, which is nil for a new key.
func (w *Write) writeEntry(idx uint64, old, e *wire.DirEntry) {
	if old != nil {
		e.Key = old.Key // the tree keeps that string, so an equal one would take memory twice
	}
	setRaftIndexes(&e.RaftIndex, indexesOf(old).CreateIndex, idx)
	w.beginKeyChange(idx, e).put(e)
}

// removeEntry deletes e with the log entry at idx. It leaves no tombstone.
func (w *Write) removeEntry(idx uint64, e *wire.DirEntry) { w.beginKeyChange(idx, e).remove(e) }
