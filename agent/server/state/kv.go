package state

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// This file has the operations of the key-value store. The index of a list of keys must not fall when its newest key is deleted,
// or blocking queries would miss the deletion. So a deletion leaves a tombstone, which holds the index of the deletion until the
// leader reaps it.

// ChangesKeys reports whether op is a write operation, which Write.KVS accepts.
func ChangesKeys(op wire.KVOp) bool {
	switch op {
	case wire.KVSet, wire.KVCAS, wire.KVLock, wire.KVUnlock, wire.KVDelete, wire.KVDeleteCAS, wire.KVDeleteTree:
		return true
	}
	return false
}

// KVS applies op to the key e.Key, and reports whether the condition of the operation held.
//
//   - "set" writes the value and the flags. The session that has locked the key stays. The LockIndex becomes that of e, which
//     is 0 in most requests.
//   - "cas" does so only if e has the key's ModifyIndex, or 0 if there is no such key. If nothing changes, the key keeps its
//     ModifyIndex, and a second "cas" with the same index succeeds, too.
//   - "lock" writes the key and locks it for e.Session, unless another session holds the lock. Each new lock raises the
//     LockIndex by one. An unknown session is an error. Lock delays are not checked here: see KVSLockDelay.
//   - "unlock" writes the key and releases its lock, if e.Session holds it.
//   - "delete" deletes the key, and "delete-cas" does so if e has its ModifyIndex. Both succeed if there is no such key.
//   - "delete-tree" deletes all keys that begin with that of e.
func (w *Write) KVS(idx uint64, op wire.KVOp, e *wire.DirEntry) (bool, error) {
	_, succeeded, err := w.rules.changeKey(idx, op, e)
	return succeeded, err
}

// changeKey implements KVS by Consul's rules (format1.go has those of format 1). It also returns the entry that is in the
// store after an operation that writes one.
func (w format2) changeKey(idx uint64, op wire.KVOp, e *wire.DirEntry) (written *wire.DirEntry, succeeded bool, err error) {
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

// nextEntry returns the entry that results from writing e with op. cur is the stored entry, or nil for a new key.
// nextEntry returns nil if the condition of the operation does not hold.
func (w *Write) nextEntry(op wire.KVOp, cur, e *wire.DirEntry) (*wire.DirEntry, error) {
	var old wire.DirEntry
	if cur != nil {
		old = *cur
	}
	next := &wire.DirEntry{Key: e.Key, Flags: e.Flags, Value: e.Value, LockIndex: old.LockIndex}
	switch {
	case e.Key == "":
		return nil, ErrMissingKey
	case op == wire.KVCAS && !isCurrent(cur, e.ModifyIndex):
		return nil, nil
	case op == wire.KVSet || op == wire.KVCAS:
		next.Session, next.LockIndex = old.Session, e.LockIndex
	case e.Session == "":
		return nil, ErrMissingSession
	case op == wire.KVUnlock:
		if old.Session != e.Session {
			return nil, nil
		}
		// next has no session, so writing it releases the lock.
	default:
		return w.withLock(next, old.Session, e.Session)
	}
	return next, nil
}

// withLock is the operation "lock": it returns next, locked for session. holder is the session that has the lock now, or "". The result
// is nil if that is another session.
func (w *Write) withLock(next *wire.DirEntry, holder, session string) (*wire.DirEntry, error) {
	switch {
	case w.session(session) == nil:
		return nil, fmt.Errorf("%w %q", ErrInvalidSession, session)
	case holder == "":
		next.LockIndex++
		w.delays = append(w.delays, func() { w.store.delays.end(next.Key) })
	case holder != session:
		return nil, nil
	}
	next.Session = session
	return next, nil
}

func (w *Write) entry(key string) *wire.DirEntry { return w.keys().entries.get(key) }

// putEntry replaces cur by next unless they are equal. It returns the entry that is in the
// store afterwards.
func (w *Write) putEntry(idx uint64, cur, next *wire.DirEntry) *wire.DirEntry {
	if cur != nil && cur.Flags == next.Flags && cur.Session == next.Session && cur.LockIndex == next.LockIndex &&
		bytes.Equal(cur.Value, next.Value) {
		return cur
	}
	w.writeEntry(idx, cur, next)
	return next
}

// deleteEntry deletes e and leaves a tombstone, so that the index of a prefix does not fall
// when its newest key is deleted.
func (w *Write) deleteEntry(idx uint64, e *wire.DirEntry) {
	w.removeEntry(idx, e)
	w.addTombstone(idx, e.Key)
}

// deleteTree deletes all keys that begin with prefix, and leaves one tombstone for them.
func (w *Write) deleteTree(idx uint64, prefix string) {
	deleted := slices.Collect(w.keys().entries.valuesWithPrefix(prefix))
	for _, e := range deleted {
		w.removeEntry(idx, e)
	}
	if len(deleted) > 0 && prefix != "" { // a list of all keys has the index of scopeKVS, and needs no tombstone
		w.addTombstone(idx, prefix)
	}
}

// addTombstone leaves a tombstone for a key, or for all keys that begin with it.
func (w *Write) addTombstone(idx uint64, key string) {
	w.writableTombstones().put(key, idx)
}

// KVSGet returns the entry of a key. If there is none, it returns nil and the index of the
// last write to any key.
func (s *Store) KVSGet(ws WatchSet, key string) (uint64, *wire.DirEntry) {
	tx := s.read(ws)
	keys, anyChange := watchKeysIn(tx)
	e := keys.entries.get(key)
	if ws != nil {
		sameResult := func() bool { return keysIn(s.read(nil)).entries.get(key) == e }
		ws.addKeyPath(keyPath(key), anyChange, sameResult)
	}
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
	listed := s.watchTree(tx, ws, prefix)
	return listed.index, slices.AppendSeq(make([]*wire.DirEntry, 0, listed.count), keysIn(tx).entries.valuesWithPrefix(prefix))
}

// treeVersion detects changes of the keys with a prefix. A write raises the index. A deletion raises the index only
// until its tombstone is reaped, so the count of keys is compared too.
type treeVersion struct {
	count int
	index uint64 // the index that KVSList returns
}

// watchTree adds the keys with a prefix to ws, and returns their version.
func (s *Store) watchTree(tx *memdb.Txn, ws WatchSet, prefix string) treeVersion {
	keys, anyChange := watchKeysIn(tx)
	entries := keys.entriesBelow(prefix)
	seen := treeVersion{entries.count, treeIndex(tx, prefix, entries.newest)}
	if ws != nil {
		ws.addKeyPath(prefixPath(prefix), anyChange, func() bool {
			current := s.watchTree(s.read(nil), nil, prefix)
			// An empty list has the index of the last write to any key, so a change of that index does not count.
			stillEmpty := seen.count == 0 && current.count == 0
			return current == seen || stillEmpty
		})
	}
	return seen
}

// KVSCount returns the number of keys that begin with prefix.
func (s *Store) KVSCount(prefix string) int { return keysIn(s.read(nil)).entriesBelow(prefix).count }

// KeyFilter says which keys a list may show.
type KeyFilter interface {
	Keeps(key string) bool
	// TreatsAlike reports whether Keeps has the same result for all keys with a prefix, so that asking for one of them is enough.
	TreatsAlike(prefix string) bool
}

// KVSListKeys is like KVSList, but returns only the keys that filter keeps, or all if filter is
// nil. If separator is not empty, each key is cut after the first separator that follows the
// prefix, and equal results are listed once. Such a result is called a folder.
func (s *Store) KVSListKeys(ws WatchSet, prefix, separator string, filter KeyFilter) (uint64, []string) {
	tx := s.read(ws)
	out := []string{}
	keysIn(tx).entries.skim(prefix, func(k string, _ *wire.DirEntry) (skip string) {
		name, isFolder := k, false
		if i := strings.Index(k[len(prefix):], separator); i >= 0 && separator != "" {
			name, isFolder = k[:len(prefix)+i+len(separator)], true
		}
		if (filter == nil || filter.Keeps(k)) && (len(out) == 0 || out[len(out)-1] != name) {
			out = append(out, name)
		}
		for n := len(name); isFolder && n < len(k); n++ {
			if filter == nil || filter.TreatsAlike(k[:n]) {
				return k[:n]
			}
		}
		return ""
	})
	return s.watchTree(tx, ws, prefix).index, out
}

// treeIndex returns the index of the last write or deletion among the keys that begin with prefix. newestIndex is the highest
// ModifyIndex among these keys. If there are no such keys, newestIndex is 0, and the result is the index of the last change of
// any key.
func treeIndex(tx *memdb.Txn, prefix string, newestIndex uint64) uint64 {
	if newestIndex == 0 {
		return lastIndex(tx, nil, scopeKVS, scopeTombstones)
	}
	if prefix == "" {
		return lastIndex(tx, nil, scopeKVS)
	}
	return max(newestIndex, tombstones(tx).below(prefix).newest)
}

// ReapTombstones removes the tombstones with an index up to and including upTo. It also ends the lock delays of those entries.
func (w *Write) ReapTombstones(idx, upTo uint64) {
	w.rules.reapTombstones(idx, upTo)
	w.delays = append(w.delays, func() { w.store.delays.endUpTo(upTo) })
}

// NewestToReap returns the index of the last entry that has left a tombstone or started a lock delay, or 0.
func (s *Store) NewestToReap() uint64 {
	newestDelay, _ := s.delays.indexes()
	return max(newestDelay, tombstones(s.read(nil)).below("").newest)
}

// NeedsReap reports whether ReapTombstones would remove a tombstone, or may keep a server from starting a lock delay again.
func (s *Store) NeedsReap(upTo uint64) bool {
	newestDelay, reaped := s.delays.indexes()
	all := tombstones(s.read(nil)).below("")
	return all.count > 0 && all.oldest <= upTo || reaped < min(newestDelay, upTo)
}

// reapTombstones implements ReapTombstones by Consul's rules. It reports whether it has removed a tombstone.
func (w format2) reapTombstones(_, upTo uint64) bool {
	due := tombstones(w.Txn).keysUpTo(upTo, tombstoneIndex)
	for _, key := range due {
		w.writableTombstones().remove(key)
	}
	return len(due) > 0
}
