package state

import (
	"bytes"
	"fmt"
	"strings"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// ChangesKeys reports whether KVS knows an operation.
func ChangesKeys(op wire.KVOp) bool {
	switch op {
	case wire.KVSet, wire.KVCAS, wire.KVLock, wire.KVUnlock, wire.KVDelete, wire.KVDeleteCAS, wire.KVDeleteTree:
		return true
	}
	return false
}

// KVS changes the key of e, and reports whether the condition of the operation held.
//
//   - "set" writes the value and the flags. The session that has locked the key stays. The LockIndex becomes that of e, which
//     is 0 in most requests.
//   - "cas" does so only if e has the key's ModifyIndex, or 0 if there is no such key. If nothing changes, the key keeps its
//     ModifyIndex, and a second writer that knows it succeeds, too.
//   - "lock" writes the key and locks it for e.Session, unless another session holds the lock. Each new lock raises the
//     LockIndex by one. An unknown session is an error. Lock delays do not count here: see KVSLockDelay.
//   - "unlock" writes the key and releases its lock, if e.Session holds it.
//   - "delete" deletes the key, and "delete-cas" does so if e has its ModifyIndex. Both succeed if there is no such key.
//   - "delete-tree" deletes all keys that begin with that of e.
func (w *Write) KVS(idx uint64, op wire.KVOp, e *wire.DirEntry) (bool, error) {
	_, done, err := w.rules.changeKey(idx, op, e)
	return done, err
}

// changeKey is KVS. It also returns the entry that is in the store after an operation that writes one.
func (w format2) changeKey(idx uint64, op wire.KVOp, e *wire.DirEntry) (written *wire.DirEntry, done bool, err error) {
	cur := w.entry(e.Key)
	switch op {
	case wire.KVDelete, wire.KVDeleteCAS:
		if cur == nil {
			return nil, true, nil
		}
		if op == wire.KVDeleteCAS && !isCurrent(cur, e.ModifyIndex) {
			return nil, false, nil
		}
		w.deleteEntry(idx, cur)
		return nil, true, nil
	case wire.KVDeleteTree:
		w.deleteTree(idx, e.Key)
		return nil, true, nil
	}
	next, err := w.nextEntry(op, cur, e)
	if next == nil {
		return nil, false, err
	}
	return w.putEntry(idx, cur, next), true, nil
}

// isCurrent reports whether obj has the ModifyIndex that an operation expects. With 0, it expects that obj is nil.
func isCurrent[T any](obj *T, expected uint64) bool {
	return (obj == nil) == (expected == 0) && indexesOf(obj).ModifyIndex == expected
}

// nextEntry returns what an operation that writes e makes of cur, which is nil for a new key. It returns nil if the condition
// of the operation does not hold.
func (w *Write) nextEntry(op wire.KVOp, cur, e *wire.DirEntry) (*wire.DirEntry, error) {
	var old wire.DirEntry
	if cur != nil {
		old = *cur
	}
	n := &wire.DirEntry{Key: e.Key, Flags: e.Flags, Value: e.Value, LockIndex: old.LockIndex}
	switch {
	case e.Key == "":
		return nil, ErrMissingKey
	case op == wire.KVCAS && !isCurrent(cur, e.ModifyIndex):
		return nil, nil
	case op == wire.KVSet || op == wire.KVCAS:
		n.Session, n.LockIndex = old.Session, e.LockIndex
	case e.Session == "":
		return nil, ErrMissingSession
	case op == wire.KVUnlock:
		if old.Session != e.Session {
			return nil, nil
		}
	case w.session(e.Session) == nil: // this and the rest is "lock"
		return nil, fmt.Errorf("%w %q", ErrInvalidSession, e.Session)
	case old.Session == "":
		n.Session, n.LockIndex = e.Session, old.LockIndex+1
	case old.Session == e.Session:
		n.Session = e.Session
	default:
		return nil, nil
	}
	return n, nil
}

func (w *Write) entry(key string) *wire.DirEntry { return tableKVS.get(w.Txn, byID, key) }

// putEntry replaces cur by n unless they are equal. It returns the entry that is in the
// store afterwards.
func (w *Write) putEntry(idx uint64, cur, n *wire.DirEntry) *wire.DirEntry {
	if cur != nil && cur.Flags == n.Flags && cur.Session == n.Session && cur.LockIndex == n.LockIndex && bytes.Equal(cur.Value, n.Value) {
		return cur
	}
	tableKVS.put(w, idx, cur, n)
	return n
}

// deleteEntry deletes e and leaves a tombstone, so that the index of a prefix does not fall
// when its newest key is deleted.
func (w *Write) deleteEntry(idx uint64, e *wire.DirEntry) {
	tableKVS.delete(w, idx, e)
	w.bury(idx, e.Key)
}

// deleteTree deletes all keys that begin with prefix, and leaves one tombstone for them.
func (w *Write) deleteTree(idx uint64, prefix string) {
	deleted := false
	for e := range tableKVS.list(w.Txn, byPrefix, prefix) {
		tableKVS.delete(w, idx, e)
		deleted = true
	}
	if deleted && prefix != "" { // without a prefix, the index of all keys is enough
		w.bury(idx, prefix)
	}
}

// bury leaves a tombstone for a key, or for all keys that begin with it.
func (w *Write) bury(idx uint64, key string) {
	w.setTombstones(w.allTombstones().put(key, idx))
	w.lastTombstone = idx
}

// KVSGet returns the entry of a key. If there is none, it returns nil and the index of the
// last write to any key.
func (s *Store) KVSGet(ws WatchSet, key string) (uint64, *wire.DirEntry) {
	tx := s.read(ws)
	e := tableKVS.watch(tx, ws, byID, key)
	if e == nil {
		return lastIndex(tx, nil, scopeKVS, scopeTombstones), nil
	}
	return e.ModifyIndex, e
}

// KVSList returns the entries whose keys begin with prefix, ordered by key. The index is
// that of the last write or deletion among them; deletions count until their tombstones are
// reaped. For an empty list it is the index of the last write to any key.
func (s *Store) KVSList(ws WatchSet, prefix string) (uint64, []*wire.DirEntry) {
	tx := s.read(ws)
	var idx uint64
	out := []*wire.DirEntry{}
	for e := range tableKVS.watchList(tx, ws, byPrefix, prefix) {
		idx = max(idx, e.ModifyIndex)
		out = append(out, e)
	}
	return treeIndex(tx, prefix, idx), out
}

// KVSCount returns the number of keys that begin with prefix. It stops above most.
func (s *Store) KVSCount(prefix string, most int) (n int) {
	for range tableKVS.list(s.read(nil), byPrefix, prefix) {
		if n++; n > most {
			break
		}
	}
	return n
}

// KVSListKeys is like KVSList, but returns only the keys that keep permits, or all if keep is
// nil. If separator is not empty, each key is cut after the first separator that follows the
// prefix, and equal results are listed once.
func (s *Store) KVSListKeys(ws WatchSet, prefix, separator string, keep func(key string) bool) (uint64, []string) {
	tx := s.read(ws)
	var idx uint64
	out := []string{}
	for e := range tableKVS.watchList(tx, ws, byPrefix, prefix) {
		idx = max(idx, e.ModifyIndex)
		k := e.Key
		if keep != nil && !keep(k) {
			continue
		}
		if separator != "" {
			if i := strings.Index(k[len(prefix):], separator); i >= 0 {
				k = k[:len(prefix)+i+len(separator)]
				if n := len(out); n > 0 && out[n-1] == k {
					continue
				}
			}
		}
		out = append(out, k)
	}
	return treeIndex(tx, prefix, idx), out
}

// treeIndex returns the index of all keys that begin with prefix. Idx is the highest
// ModifyIndex among them, or 0 if there are none.
func treeIndex(tx *memdb.Txn, prefix string, idx uint64) uint64 {
	if idx == 0 {
		return lastIndex(tx, nil, scopeKVS, scopeTombstones)
	}
	if prefix == "" {
		return lastIndex(tx, nil, scopeKVS)
	}
	return max(idx, tombstones(tx).lastBelow(prefix, false, false))
}

// ReapTombstones removes the tombstones with an index up to and including upTo.
func (w *Write) ReapTombstones(idx, upTo uint64) { w.rules.reapTombstones(idx, upTo) }

// reapTombstones is ReapTombstones. It reports whether there were any.
func (w format2) reapTombstones(_, upTo uint64) bool {
	old := w.allTombstones()
	left := old.since(upTo)
	if left != old {
		w.setTombstones(left)
	}
	return left != old
}
