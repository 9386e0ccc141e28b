package state

import "lictor/rpc/wire"

// keyTree holds the key-value store. Its entries are far more numerous than the objects of any table, so they have no rows, and no
// signals of their own.
type keyTree struct {
	entries    tree[*wire.DirEntry]
	locks      tree[string] // the locked keys, by the ID of their session in lower case, and then by key
	tombstones tree[uint64] // the index at which a key, or all keys with a prefix, were deleted
	changed    *signal      // fires when an entry changes
}

func entryIndex(e *wire.DirEntry) uint64 { return e.ModifyIndex }
func tombstoneIndex(idx uint64) uint64   { return idx }

// entriesBelow summarizes the entries whose keys begin with prefix.
func (t *keyTree) entriesBelow(prefix string) summary { return t.entries.summarize(prefix, entryIndex) }

// tombstonesBelow summarizes the tombstones whose keys begin with prefix.
func (t *keyTree) tombstonesBelow(prefix string) summary {
	return t.tombstones.summarize(prefix, tombstoneIndex)
}

// heldBy returns the keys that a session has locked, in their order.
func (t *keyTree) heldBy(session string) (keys []string) {
	for _, k := range t.locks.withPrefix(key(fold(session))) {
		keys = append(keys, k)
	}
	return keys
}

func lockKey(e *wire.DirEntry) string { return key(fold(e.Session), e.Key) }

// put adds an entry, or replaces the one with the same key.
func (t *keyTree) put(e *wire.DirEntry) {
	t.forgetLock(t.entries.put(e.Key, e))
	if e.Session != "" {
		t.locks.put(lockKey(e), e.Key)
	}
}

// remove removes the entry with the key of e.
func (t *keyTree) remove(e *wire.DirEntry) { t.forgetLock(t.entries.remove(e.Key)) }

// forgetLock removes the lock of an entry that has left the tree. old may be nil.
func (t *keyTree) forgetLock(old *wire.DirEntry) {
	if old != nil && old.Session != "" {
		t.locks.remove(lockKey(old))
	}
}

// writableKeys returns the draft's own copy of the key-value store.
func (v *revision) writableKeys() *keyTree {
	if shared := v.draft.base.keys; v.keys == shared {
		v.keys = &keyTree{shared.entries.fork(), shared.locks.fork(), shared.tombstones.fork(), shared.changed}
	}
	return v.keys
}

// beginKeyChange records that the log entry at idx changes e, and returns the writable tree in which the caller puts or removes e.
func (w *Write) beginKeyChange(idx uint64, e *wire.DirEntry) *keyTree {
	keys := w.tx.writableKeys()
	if len(w.changedEntries) == 0 {
		w.tx.draft.fireOnCommit(keys.changed)
		keys.changed = new(signal)
	}
	w.changedEntries = append(w.changedEntries, e)
	w.touch(idx, scopeKVS)
	return keys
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
