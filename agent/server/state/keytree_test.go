package state_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// plainKeys is the oracle for the keys of a store: a map, and the rules of the operations in their simplest form.
type plainKeys struct {
	entries    map[string]wire.DirEntry
	tombstones map[string]uint64
	last       uint64   // index of the last change
	changed    []string // keys
}

func (p plainKeys) next() plainKeys {
	return plainKeys{entries: maps.Clone(p.entries), tombstones: maps.Clone(p.tombstones), last: p.last}
}

func (p *plainKeys) put(idx uint64, e wire.DirEntry) {
	old, exists := p.entries[e.Key]
	if e.RaftIndex = old.RaftIndex; reflect.DeepEqual(e, old) {
		return
	}
	if e.ModifyIndex = idx; !exists {
		e.CreateIndex = idx
	}
	p.entries[e.Key], p.last, p.changed = e, idx, append(p.changed, e.Key)
}

func (p *plainKeys) remove(idx uint64, key, tombstone string) {
	if _, exists := p.entries[key]; exists {
		delete(p.entries, key)
		p.tombstones[tombstone], p.last, p.changed = idx, idx, append(p.changed, key)
	}
}

// apply runs an operation, and reports whether its condition held.
func (p *plainKeys) apply(idx uint64, op *wire.TxnKVOp) bool {
	e, old := op.DirEnt, p.entries[op.DirEnt.Key]
	switch op.Verb {
	case wire.KVSet:
		e.Session = old.Session
		p.put(idx, e)
	case wire.KVLock:
		if old.Session != "" && old.Session != e.Session {
			return false
		}
		if e.LockIndex = old.LockIndex; old.Session == "" {
			e.LockIndex++
		}
		p.put(idx, e)
	case wire.KVUnlock:
		if old.Session != e.Session {
			return false
		}
		e.Session, e.LockIndex = "", old.LockIndex
		p.put(idx, e)
	case wire.KVDelete:
		p.remove(idx, e.Key, e.Key)
	case wire.KVDeleteTree:
		for key := range p.entries {
			if strings.HasPrefix(key, e.Key) {
				p.remove(idx, key, e.Key)
			}
		}
	}
	return true
}

func (p *plainKeys) endSession(idx uint64, sess *wire.Session) {
	for key, e := range p.entries {
		switch {
		case e.Session != sess.ID:
		case sess.Behavior == wire.SessionDelete:
			p.remove(idx, key, key)
		default:
			e.Session = ""
			p.put(idx, e)
		}
	}
}

func (p plainKeys) list(prefix string) (idx uint64, found []*wire.DirEntry) {
	found = []*wire.DirEntry{}
	for key, e := range p.entries {
		if strings.HasPrefix(key, prefix) {
			idx, found = max(idx, e.ModifyIndex), append(found, new(e))
		}
	}
	slices.SortFunc(found, func(a, b *wire.DirEntry) int { return strings.Compare(a.Key, b.Key) })
	if len(found) == 0 || prefix == "" {
		return p.last, found
	}
	for key, deleted := range p.tombstones {
		if strings.HasPrefix(key, prefix) {
			idx = max(idx, deleted)
		}
	}
	return idx, found
}

// keyReader has read a key or a prefix.
type keyReader struct {
	name     string
	isPrefix bool
	found    bool
	waiting  state.WatchSet // waits before the write
	late     state.WatchSet // begins to wait after the write
}

// read compares the answer of the store with that of the oracle.
func (k *keyReader) read(t *testing.T, s *state.Store, ws state.WatchSet, want plainKeys) {
	t.Helper()
	if k.isPrefix {
		idx, list := s.KVSList(ws, k.name)
		wantIdx, wantList := want.list(k.name)
		if k.found = len(list) > 0; idx != wantIdx || !reflect.DeepEqual(list, wantList) {
			t.Fatalf("below %q: %d entries at %d, want %d at %d", k.name, len(list), idx, len(wantList), wantIdx)
		}
		return
	}
	wantIdx, wantEntry := want.last, (*wire.DirEntry)(nil)
	if e, exists := want.entries[k.name]; exists {
		wantIdx, wantEntry = e.ModifyIndex, &e
	}
	idx, e := s.KVSGet(ws, k.name)
	if k.found = e != nil; idx != wantIdx || !reflect.DeepEqual(e, wantEntry) {
		t.Fatalf("%q: %+v at %d, want %+v at %d", k.name, e, idx, wantEntry, wantIdx)
	}
}

func (k *keyReader) concerns(key string) bool {
	if k.isPrefix {
		return strings.HasPrefix(key, k.name)
	}
	return key == k.name
}

// Random transactions, of which some fail, leave the entries and indexes of the oracle. They wake exactly the readers of the keys that
// they change, and do not change a snapshot.
//
// What we rely on in google/btree: Clone of a copy of a tree's struct leaves that tree as it is.
// Why: Clone writes to its receiver, and a committed tree has readers.
func TestKeysAreThoseOfAMap(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(1, 2))
	name := func(length int) (key string) {
		for range length {
			key += []string{"a", "b", "/", "\x00", "\x01", "\xff"}[r.IntN(6)]
		}
		return key
	}
	sessions := []*wire.Session{{ID: "s", Node: "n"}, {ID: "S2", Node: "n", Behavior: wire.SessionDelete}, {ID: "s22", Node: "n"}}
	randomOp := func() *wire.TxnKVOp {
		e := wire.DirEntry{Key: name(1 + r.IntN(3)), Value: []byte{byte(r.IntN(2))}}
		switch n := r.IntN(40); {
		case n < 1:
			return &wire.TxnKVOp{Verb: wire.KVDeleteTree, DirEnt: e}
		case n < 7:
			return &wire.TxnKVOp{Verb: wire.KVDelete, DirEnt: e}
		case n < 16:
			e.Session = sessions[r.IntN(len(sessions))].ID
			return &wire.TxnKVOp{Verb: []wire.KVOp{wire.KVUnlock, wire.KVLock}[min(n-7, 1)], DirEnt: e}
		}
		return &wire.TxnKVOp{Verb: wire.KVSet, DirEnt: e}
	}
	s, want := newStore(t), plainKeys{entries: map[string]wire.DirEntry{}, tombstones: map[string]uint64{}}
	with(t, s, 1, reg("n"))
	for _, sess := range sessions {
		must(t, s.SessionCreate(2, sess))
	}
	for idx := uint64(10); idx < 1200; idx += 2 {
		var readers []*keyReader
		for i := range 6 {
			k := &keyReader{name: name(r.IntN(3)), isPrefix: i < 3, waiting: state.NewWatchSet(), late: state.NewWatchSet()}
			k.read(t, s, k.waiting, want)
			k.read(t, s, k.late, want)
			state.Waits(k.waiting)
			readers = append(readers, k)
		}
		before, snapshot := want, s.Snapshot()
		want = before.next()
		if r.IntN(20) == 0 {
			sess := sessions[r.IntN(len(sessions))]
			must(t, s.SessionDestroy(idx, sess.ID))
			must(t, s.SessionCreate(idx+1, sess))
			want.endSession(idx, sess)
		} else {
			ops, held := make([]*wire.TxnOp, 1+r.IntN(6)), true
			for i := range ops {
				ops[i] = &wire.TxnOp{KV: randomOp()}
				held = want.apply(idx, ops[i].KV) && held
			}
			if _, errs := s.TxnRW(idx, ops); held != (errs == nil) {
				t.Fatalf("%d: errors %v, want success %t", idx, errs, held)
			}
			if !held {
				want = before.next()
			}
		}
		for _, k := range readers {
			foundBefore, concerned := k.found, slices.ContainsFunc(want.changed, k.concerns)
			k.read(t, s, nil, want)
			if fired(k.waiting) != concerned {
				t.Fatalf("%d: %+v is woken: %t, after changes of %q", idx, k, !concerned, want.changed)
			}
			state.Waits(k.late)
			cameAndWent := !foundBefore && !k.found // a reader that comes late need not notice that
			if fired(k.late) != (concerned && !cameAndWent) {
				t.Fatalf("%d: %+v comes late, and is woken: %t, after changes of %q", idx, k, fired(k.late), want.changed)
			}
		}
		if _, old := before.list(""); !reflect.DeepEqual(slices.AppendSeq([]*wire.DirEntry{}, snapshot.Entries()), old) {
			t.Fatalf("%d: the write has changed a snapshot", idx)
		}
	}
	if len(want.entries) < 64 {
		t.Errorf("%d keys do not fill several nodes of the tree", len(want.entries))
	}
}

// The end of a session finds its locks in a store that was restored.
func TestRestoredLocksAreReleased(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	to := s.Restore()
	must(t, to.Put(&wire.Node{Node: "n"}))
	must(t, to.Put(&wire.Session{ID: "s", Node: "n"}))
	for i := range 100 {
		must(t, to.Put(held(fmt.Sprint(i), "v", "s")))
	}
	must(t, to.Commit())
	must(t, s.SessionDestroy(5, "s"))
	_, all := s.KVSList(nil, "")
	if len(all) != 100 || slices.ContainsFunc(all, func(e *wire.DirEntry) bool { return e.Session != "" }) {
		t.Errorf("of %d keys, some are still locked", len(all))
	}
}
