package state

import (
	"bytes"
	"fmt"
	"strings"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// KVSSet writes the value and flags of a key. The session that has locked it stays. The LockIndex becomes
// that of e, which is 0 in most requests.
func (s *Store) KVSSet(idx uint64, e *wire.DirEntry) error {
	return s.Write(func(w *Write) error { return w.KVSSet(idx, e) })
}

// KVSSet is Store.KVSSet as part of w.
func (w *Write) KVSSet(idx uint64, e *wire.DirEntry) error {
	_, err := w.kvsSet(idx, e)
	return err
}

func (w *Write) kvsSet(idx uint64, e *wire.DirEntry) (*wire.DirEntry, error) {
	if e.Key == "" {
		return nil, ErrMissingKey
	}
	cur := w.entry(e.Key)
	return w.replaceEntry(idx, cur, e), nil
}

// replaceEntry gives cur, which is nil for a new key, the value and flags of e.
func (w *Write) replaceEntry(idx uint64, cur, e *wire.DirEntry) *wire.DirEntry {
	n := &wire.DirEntry{Key: e.Key, Flags: e.Flags, Value: e.Value}
	if !w.format1 {
		n.LockIndex = e.LockIndex
	}
	if cur != nil {
		n.Session = cur.Session
		if w.format1 {
			n.LockIndex = cur.LockIndex
		}
	}
	return w.putEntry(idx, cur, n)
}

// KVSSetCAS is like KVSSet, but writes only if e.ModifyIndex is the key's ModifyIndex, and
// reports whether it did. An e.ModifyIndex of 0 means that the key must not exist. If nothing
// changes, the key keeps its ModifyIndex, and a second writer that knows it succeeds, too.
func (s *Store) KVSSetCAS(idx uint64, e *wire.DirEntry) (bool, error) {
	return s.writeIf(func(w *Write) (bool, error) { return w.KVSSetCAS(idx, e) })
}

// KVSSetCAS is Store.KVSSetCAS as part of w.
func (w *Write) KVSSetCAS(idx uint64, e *wire.DirEntry) (bool, error) {
	n, err := w.kvsSetCAS(idx, e)
	return n != nil, err
}

func (w *Write) kvsSetCAS(idx uint64, e *wire.DirEntry) (*wire.DirEntry, error) {
	if e.Key == "" {
		return nil, ErrMissingKey
	}
	cur := w.entry(e.Key)
	if cur == nil {
		if e.ModifyIndex != 0 {
			return nil, nil
		}
		return w.replaceEntry(idx, nil, e), nil
	}
	if e.ModifyIndex == 0 || e.ModifyIndex != cur.ModifyIndex {
		return nil, nil
	}
	if !w.format1 {
		return w.replaceEntry(idx, cur, e), nil
	}
	n := &wire.DirEntry{Key: e.Key, Flags: e.Flags, Value: e.Value, LockIndex: cur.LockIndex, Session: cur.Session}
	stamp(&n.RaftIndex, cur.CreateIndex, idx)
	w.insert(tableKVS, n)
	w.touch(idx, scopeKVS)
	return n, nil
}

func (w *Write) entry(key string) *wire.DirEntry {
	return get[wire.DirEntry](w.Txn, tableKVS, byID, key)
}

// putEntry replaces cur by n unless they are equal. It returns the entry that is in the
// store afterwards.
func (w *Write) putEntry(idx uint64, cur, n *wire.DirEntry) *wire.DirEntry {
	var created uint64
	if cur != nil {
		if cur.Flags == n.Flags && cur.Session == n.Session && cur.LockIndex == n.LockIndex && bytes.Equal(cur.Value, n.Value) {
			return cur
		}
		created = cur.CreateIndex
	}
	stamp(&n.RaftIndex, created, idx)
	w.insert(tableKVS, n)
	w.touch(idx, scopeKVS)
	return n
}

// KVSDelete deletes a key. It does nothing if there is no such key.
func (s *Store) KVSDelete(idx uint64, key string) error {
	return s.Write(func(w *Write) error { return w.KVSDelete(idx, key) })
}

// KVSDelete is Store.KVSDelete as part of w.
func (w *Write) KVSDelete(idx uint64, key string) error {
	if e := w.entry(key); e != nil {
		w.deleteEntry(idx, e)
	}
	return nil
}

// deleteEntry deletes e and leaves a tombstone, so that the index of a prefix does not fall
// when its newest key is deleted.
func (w *Write) deleteEntry(idx uint64, e *wire.DirEntry) {
	w.remove(tableKVS, e)
	w.touch(idx, scopeKVS)
	w.bury(idx, e.Key)
}

// bury leaves a tombstone for a key, or for all keys that begin with it.
func (w *Write) bury(idx uint64, key string) {
	w.setTombstones(w.allTombstones().put(key, idx))
	w.lastTombstone = idx
}

// KVSDeleteCAS deletes a key if its ModifyIndex is cidx. It reports whether there is no such key
// afterwards.
func (s *Store) KVSDeleteCAS(idx, cidx uint64, key string) (bool, error) {
	return s.writeIf(func(w *Write) (bool, error) { return w.KVSDeleteCAS(idx, cidx, key) })
}

// KVSDeleteCAS is Store.KVSDeleteCAS as part of w.
func (w *Write) KVSDeleteCAS(idx, cidx uint64, key string) (bool, error) {
	e := w.entry(key)
	if e == nil {
		return !w.format1, nil
	}
	if cidx == 0 || e.ModifyIndex != cidx {
		return false, nil
	}
	w.deleteEntry(idx, e)
	return true, nil
}

// KVSDeleteTree deletes all keys that begin with prefix.
func (s *Store) KVSDeleteTree(idx uint64, prefix string) error {
	return s.Write(func(w *Write) error { return w.KVSDeleteTree(idx, prefix) })
}

// KVSDeleteTree is Store.KVSDeleteTree as part of w.
func (w *Write) KVSDeleteTree(idx uint64, prefix string) error {
	deleted := false
	for e := range list[wire.DirEntry](w.Txn, tableKVS, byPrefix, prefix) {
		if w.format1 {
			w.deleteEntry(idx, e)
			continue
		}
		w.remove(tableKVS, e)
		w.touch(idx, scopeKVS)
		deleted = true
	}
	if deleted && prefix != "" { // without a prefix, the index of all keys is enough
		w.bury(idx, prefix)
	}
	return nil
}

// KVSLock writes a key and locks it for e.Session, unless another session holds the lock.
// It reports whether e.Session holds the lock now. Each new lock raises the key's LockIndex
// by one. An unknown session is an error. KVSLock ignores lock delays: see KVSLockDelay.
func (s *Store) KVSLock(idx uint64, e *wire.DirEntry) (bool, error) {
	return s.writeIf(func(w *Write) (bool, error) { return w.KVSLock(idx, e) })
}

// KVSLock is Store.KVSLock as part of w.
func (w *Write) KVSLock(idx uint64, e *wire.DirEntry) (bool, error) {
	n, err := w.kvsLock(idx, e)
	return n != nil, err
}

func (w *Write) kvsLock(idx uint64, e *wire.DirEntry) (*wire.DirEntry, error) {
	if err := w.checkHolder(e); err != nil {
		return nil, err
	}
	cur := w.entry(e.Key)
	n := &wire.DirEntry{Key: e.Key, Flags: e.Flags, Value: e.Value, Session: e.Session, LockIndex: 1}
	switch {
	case cur == nil:
	case cur.Session == e.Session:
		n.LockIndex = cur.LockIndex
	case cur.Session == "":
		n.LockIndex = cur.LockIndex + 1
	default:
		return nil, nil
	}
	return w.putEntry(idx, cur, n), nil
}

// checkHolder checks the key and the session of a lock or unlock.
func (w *Write) checkHolder(e *wire.DirEntry) error {
	if e.Key == "" {
		return ErrMissingKey
	}
	if e.Session == "" {
		return ErrMissingSession
	}
	if w.session(e.Session) == nil {
		return fmt.Errorf("%w %q", ErrInvalidSession, e.Session)
	}
	return nil
}

// KVSUnlock writes a key and releases its lock, if e.Session holds the lock. It reports
// whether it did.
func (s *Store) KVSUnlock(idx uint64, e *wire.DirEntry) (bool, error) {
	return s.writeIf(func(w *Write) (bool, error) { return w.KVSUnlock(idx, e) })
}

// KVSUnlock is Store.KVSUnlock as part of w.
func (w *Write) KVSUnlock(idx uint64, e *wire.DirEntry) (bool, error) {
	n, err := w.kvsUnlock(idx, e)
	return n != nil, err
}

func (w *Write) kvsUnlock(idx uint64, e *wire.DirEntry) (*wire.DirEntry, error) {
	if e.Key == "" {
		return nil, ErrMissingKey
	}
	if e.Session == "" {
		return nil, ErrMissingSession
	}
	cur := w.entry(e.Key)
	if cur == nil || cur.Session != e.Session {
		return nil, nil
	}
	n := &wire.DirEntry{Key: e.Key, Flags: e.Flags, Value: e.Value, LockIndex: cur.LockIndex}
	return w.putEntry(idx, cur, n), nil
}

// KVSGet returns the entry of a key. If there is none, it returns nil and the index of the
// last write to any key.
func (s *Store) KVSGet(ws WatchSet, key string) (uint64, *wire.DirEntry) {
	tx := s.read(ws)
	e := watch[wire.DirEntry](tx, ws, tableKVS, byID, key)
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
	for e := range watchList[wire.DirEntry](tx, ws, tableKVS, byPrefix, prefix) {
		idx = max(idx, e.ModifyIndex)
		out = append(out, e)
	}
	return treeIndex(tx, prefix, idx), out
}

// KVSCount returns the number of keys that begin with prefix. It stops above most.
func (s *Store) KVSCount(prefix string, most int) (n int) {
	for range list[wire.DirEntry](s.read(nil), tableKVS, byPrefix, prefix) {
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
	for e := range watchList[wire.DirEntry](tx, ws, tableKVS, byPrefix, prefix) {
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
func (s *Store) ReapTombstones(idx, upTo uint64) error {
	return s.Write(func(w *Write) error { return w.ReapTombstones(idx, upTo) })
}

// ReapTombstones is Store.ReapTombstones as part of w.
func (w *Write) ReapTombstones(idx, upTo uint64) error {
	if old := w.allTombstones(); old.since(upTo) != old {
		w.setTombstones(old.since(upTo))
		if w.format1 {
			w.touch(idx, scopeTombstones)
		}
	}
	return nil
}
