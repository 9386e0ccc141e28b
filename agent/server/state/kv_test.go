package state_test

import (
	"fmt"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

func keyOf(e *wire.DirEntry) string { return e.Key }

func TestSetAndCheckAndSet(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	cas := func(idx, want uint64, value string) bool {
		t.Helper()
		e := kv("k", value)
		e.Flags, e.ModifyIndex = 7, want
		ok, err := s.KVSSetCAS(idx, e)
		must(t, err)
		return ok
	}
	tests := []struct {
		want uint64
		ok   bool
	}{{9, false}, {0, true}, {0, false}, {10, false}, {11, true}, {11, false}}
	for i, test := range tests {
		if got := cas(uint64(10+i), test.want, fmt.Sprint(i)); got != test.ok {
			t.Errorf("cas with %d at %d: %t", test.want, 10+i, got)
		}
	}
	idx, e := s.KVSGet(nil, "k")
	if idx != 14 || e.CreateIndex != 11 || e.ModifyIndex != 14 || string(e.Value) != "4" || e.Flags != 7 || e.LockIndex != 0 {
		t.Errorf("%d, %+v", idx, e)
	}
	// A write of the same value changes nothing.
	same := kv("k", "4")
	same.Flags = 7
	must(t, s.KVSSet(20, same))
	if idx, _ := s.KVSGet(nil, "k"); idx != 14 {
		t.Errorf("index %d after the same value", idx)
	}
	if !cas(21, 14, "4") || !cas(22, 14, "4") {
		t.Error("the index has changed with the same value")
	}
	for _, test := range []struct {
		cidx uint64
		ok   bool
	}{{0, false}, {13, false}, {14, true}, {14, true}} {
		if ok, err := s.KVSDeleteCAS(30, test.cidx, "k"); ok != test.ok || err != nil {
			t.Errorf("delete-cas %d: %t, %v", test.cidx, ok, err)
		}
	}
	if idx, e := s.KVSGet(nil, "k"); idx != 30 || e != nil {
		t.Errorf("after the delete: %d, %+v", idx, e)
	}
}

func TestLockAndUnlock(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	idx := with(t, s, 1, reg("a"))
	for _, id := range []string{"s1", "s2"} {
		must(t, s.SessionCreate(idx, &wire.Session{ID: id, Node: "a"}))
		idx++
	}
	lock, unlock := s.KVSLock, s.KVSUnlock
	tests := []struct {
		name  string
		op    func(uint64, *wire.DirEntry) (bool, error)
		e     *wire.DirEntry
		ok    bool
		lock  uint64 // LockIndex afterwards
		sess  string
		value string
	}{
		{"unlock what is not there", unlock, held("k", "0", "s1"), false, 0, "", ""},
		{"lock a new key", lock, held("k", "1", "s1"), true, 1, "s1", "1"},
		{"another", lock, held("k", "2", "s2"), false, 1, "s1", "1"},
		{"the holder again", lock, held("k", "3", "s1"), true, 1, "s1", "3"},
		{"unlock by another", unlock, held("k", "4", "s2"), false, 1, "s1", "3"},
		{"unlock", unlock, held("k", "5", "s1"), true, 1, "", "5"},
		{"unlock again", unlock, held("k", "6", "s1"), false, 1, "", "5"},
		{"lock by another", lock, held("k", "7", "s2"), true, 2, "s2", "7"},
	}
	for _, test := range tests {
		ok, err := test.op(idx, test.e)
		if ok != test.ok || err != nil {
			t.Errorf("%s: %t, %v", test.name, ok, err)
		}
		_, e := s.KVSGet(nil, "k")
		if e == nil {
			e = &wire.DirEntry{}
		}
		if e.LockIndex != test.lock || e.Session != test.sess || string(e.Value) != test.value {
			t.Errorf("%s: %+v", test.name, e)
		}
		if ok != (e.ModifyIndex == idx) {
			t.Errorf("%s: index %d at %d", test.name, e.ModifyIndex, idx)
		}
		idx++
	}
	// A plain write does not release the lock, and sets LockIndex to 0.
	must(t, s.KVSSet(idx, kv("k", "w")))
	if _, e := s.KVSGet(nil, "k"); e.Session != "s2" || e.LockIndex != 0 || string(e.Value) != "w" {
		t.Errorf("%+v", e)
	}
	if ok, err := lock(idx, held("k", "", "gone")); ok || err == nil {
		t.Errorf("a session that is not there: %t, %v", ok, err)
	}
	if ok, err := lock(idx, held("k", "", "")); ok || err == nil {
		t.Errorf("no session: %t, %v", ok, err)
	}
}

func TestTreesAndTheirIndexes(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	for i, k := range []string{"a", "d/1", "d/2", "d/e/3", "d2", "x/1"} {
		must(t, s.KVSSet(uint64(i+1), kv(k, "v")))
	}
	list := func(prefix string, want uint64, keys ...string) {
		t.Helper()
		idx, got := s.KVSList(nil, prefix)
		if idx != want || !slices.Equal(keysOf(got, keyOf), keys) {
			t.Errorf("%q: index %d, %v; want %d, %v", prefix, idx, keysOf(got, keyOf), want, keys)
		}
		if k, names := s.KVSListKeys(nil, prefix, "", nil); k != want || !slices.Equal(names, keys) {
			t.Errorf("keys of %q: index %d, %v; want %d, %v", prefix, k, names, want, keys)
		}
	}
	list("d/", 4, "d/1", "d/2", "d/e/3")
	list("", 6, "a", "d/1", "d/2", "d/e/3", "d2", "x/1")
	list("none", 6)
	for sep, want := range map[string][]string{"/": {"d/1", "d/2", "d/e/"}, "": {"d/1", "d/2", "d/e/3"}, "e/": {"d/1", "d/2", "d/e/"}} {
		if _, keys := s.KVSListKeys(nil, "d/", sep, nil); !slices.Equal(keys, want) {
			t.Errorf("separator %q: %v", sep, keys)
		}
	}
	if _, keys := s.KVSListKeys(nil, "d", "/", nil); !slices.Equal(keys, []string{"d/", "d2"}) {
		t.Errorf("%v", keys)
	}

	must(t, s.KVSDelete(7, "d/e/3"))
	list("d/", 7, "d/1", "d/2") // not 3: a key was deleted at 7
	list("d/1", 2, "d/1")
	must(t, s.KVSDeleteTree(8, "d/"))
	list("d/", 8)
	list("d", 8, "d2")
	list("x", 6, "x/1")
	list("", 8, "a", "d2", "x/1")
	must(t, s.KVSDeleteTree(9, "none"))
	list("", 8, "a", "d2", "x/1")
	must(t, s.KVSSet(10, kv("y", "v")))
	list("d/", 10) // the list is empty: the index is that of the whole table
	must(t, s.KVSSet(11, kv("d/1", "v")))
	list("d/", 11, "d/1")

	if got := s.LastTombstone(); got != 8 {
		t.Errorf("last tombstone %d", got)
	}
	must(t, s.ReapTombstones(12, 7))
	list("d", 11, "d/1", "d2")
	if got := s.LastTombstone(); got != 8 {
		t.Errorf("last tombstone %d after collecting up to 7", got)
	}
	must(t, s.ReapTombstones(13, 8))
	if got := s.LastTombstone(); got != 0 {
		t.Errorf("last tombstone %d after collecting all", got)
	}
	list("none", 11)
}

func TestLeaderLearnsOfTombstones(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	must(t, s.KVSSet(1, kv("a", "")))
	must(t, s.KVSDelete(2, "b"))
	must(t, s.KVSDeleteTree(3, "a"))
	restored := s.Successor()
	r := restored.Restore()
	must(t, r.Put(&state.Tombstone{Name: "a", Index: 3}))
	must(t, r.Commit())
	for _, s := range []*state.Store{s, restored} {
		if s.NewestToReap() != 3 || s.NeedsReap(2) || !s.NeedsReap(3) {
			t.Errorf("the newest is %d; needs a reap up to 2: %t, up to 3: %t", s.NewestToReap(), s.NeedsReap(2), s.NeedsReap(3))
		}
	}
}

// TestSessionInvalidation ends a session in every possible way and checks its keys.
func TestSessionInvalidation(t *testing.T) {
	t.Parallel()
	ends := map[string]func(s *state.Store, idx uint64) error{
		"destroyed": func(s *state.Store, idx uint64) error { return s.SessionDestroy(idx, "s") },
		"node check critical": func(s *state.Store, idx uint64) error {
			return s.EnsureRegistration(idx, check("A", "n", "", "critical"))
		},
		"service check": func(s *state.Store, idx uint64) error {
			return s.EnsureRegistration(idx, check("a", "c", "i", "critical"))
		},
		"check deleted":         func(s *state.Store, idx uint64) error { return s.DeleteCheck(idx, "a", "n") },
		"service deleted":       func(s *state.Store, idx uint64) error { return s.DeleteService(idx, "a", "i") },
		"node deleted":          func(s *state.Store, idx uint64) error { return s.DeleteNode(idx, "A") },
		"critical in a txn":     txn(wire.TxnOp{Check: &wire.TxnCheckOp{Verb: "set", Check: wire.HealthCheck{Node: "a", CheckID: "n", Status: "critical"}}}),
		"node deleted in a txn": txn(wire.TxnOp{Node: &wire.TxnNodeOp{Verb: "delete", Node: wire.Node{Node: "a"}}}),
	}
	for name, end := range ends {
		for _, behavior := range []string{"release", "delete"} {
			t.Run(name+" "+behavior, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					s := newStore(t)
					with(t, s, 1, svc("a", "i", "web"), check("a", "n", "", "passing"), check("a", "c", "i", "warning"), reg("b"))
					must(t, s.SessionCreate(5, &wire.Session{
						ID: "s", Node: "A", Behavior: behavior, LockDelay: 15 * time.Second,
						NodeChecks: []string{"n"}, ServiceChecks: []wire.ServiceCheckID{{ID: "c"}},
					}))
					must(t, s.SessionCreate(6, &wire.Session{ID: "other", Node: "b"}))
					for i, e := range []*wire.DirEntry{held("k/1", "v", "s"), held("k/2", "v", "s"), held("k/3", "v", "other")} {
						if ok, err := s.KVSLock(uint64(7+i), e); !ok || err != nil {
							t.Fatal(ok, err)
						}
					}
					must(t, s.EnsureRegistration(10, check("a", "n", "", "warning"))) // not critical
					if _, sess := s.SessionGet(nil, "s"); sess == nil || sess.Node != "a" {
						t.Fatalf("%+v", sess)
					}
					must(t, end(s, 11))
					if idx, sess := s.SessionGet(nil, "s"); sess != nil || idx != 11 {
						t.Errorf("the session is there: %d, %+v", idx, sess)
					}
					idx, entries := s.KVSList(nil, "k/")
					if idx != 11 {
						t.Errorf("index %d", idx)
					}
					want := []string{"k/1", "k/2", "k/3"}
					if behavior == "delete" {
						want = want[2:]
					}
					if got := keysOf(entries, keyOf); !slices.Equal(got, want) {
						t.Fatalf("%v", got)
					}
					for _, e := range entries {
						if mine := e.Key != "k/3"; mine != (e.Session == "") || e.LockIndex != 1 || mine != (e.ModifyIndex == 11) {
							t.Errorf("%+v", e)
						}
					}
					for _, k := range []string{"k/1", "k/2"} {
						if d := time.Until(s.KVSLockDelay(k)); d != 15*time.Second {
							t.Errorf("lock delay of %s: %v", k, d)
						}
					}
					if !s.KVSLockDelay("k/3").IsZero() || !s.KVSLockDelay("k").IsZero() {
						t.Error("a lock delay of other keys")
					}
					time.Sleep(15 * time.Second)
					if !s.KVSLockDelay("k/1").IsZero() {
						t.Error("the lock delay does not end")
					}
				})
			})
		}
	}
}

func txn(ops ...wire.TxnOp) func(*state.Store, uint64) error {
	return func(s *state.Store, idx uint64) error {
		var list []*wire.TxnOp
		for _, op := range ops {
			list = append(list, &op)
		}
		if _, errs := s.TxnRW(idx, list); len(errs) > 0 {
			return fmt.Errorf("%+v", errs[0])
		}
		return nil
	}
}

func TestLockDelayIsCappedAndNotOfACleanRelease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newStore(t)
		with(t, s, 1, reg("a"))
		for i, d := range []time.Duration{time.Hour, 0} {
			id := fmt.Sprint("s", i)
			must(t, s.SessionCreate(2, &wire.Session{ID: id, Node: "a", LockDelay: d}))
			s.KVSLock(3, held("held"+id, "", id))
			s.KVSLock(3, held("released"+id, "", id))
			if ok, err := s.KVSUnlock(4, held("released"+id, "", id)); !ok || err != nil {
				t.Fatal(ok, err)
			}
			must(t, s.SessionDestroy(5, id))
		}
		if d := time.Until(s.KVSLockDelay("helds0")); d != time.Minute {
			t.Errorf("a delay of an hour is %v", d)
		}
		for _, k := range []string{"releaseds0", "helds1", "releaseds1"} {
			if !s.KVSLockDelay(k).IsZero() {
				t.Errorf("%s has a lock delay", k)
			}
		}
		next := s.Successor()
		if next.KVSLockDelay("helds0").IsZero() {
			t.Error("a restore has ended the lock delay")
		}
	})
}

// loseLock lets a session lock a key, and ends that session. It uses three indexes.
func loseLock(t *testing.T, s *state.Store, idx uint64, key string) {
	t.Helper()
	id := fmt.Sprint("s", idx)
	must(t, s.SessionCreate(idx, &wire.Session{ID: id, Node: "a", LockDelay: 15 * time.Second}))
	if ok, err := s.KVSLock(idx+1, held(key, "", id)); !ok || err != nil {
		t.Fatal(ok, err)
	}
	must(t, s.SessionDestroy(idx+2, id))
}

// The leader's clock, which gives the log entries their times, may be wrong and may jump.
func TestLockDelayIgnoresTheLeadersClock(t *testing.T) {
	t.Parallel()
	offsets := []time.Duration{0, -3 * time.Minute, 3 * time.Minute, -48 * time.Hour, 48 * time.Hour}
	for _, before := range offsets {
		for _, after := range offsets {
			synctest.Test(t, func(t *testing.T) {
				s := newStore(t)
				with(t, s, 1, reg("a"))
				s.At(time.Now().Add(before))
				loseLock(t, s, 10, "k")
				s.At(time.Now().Add(after))
				loseLock(t, s, 20, "other")
				if left := time.Until(s.KVSLockDelay("k")); left != 15*time.Second {
					t.Errorf("the clock is off by %s, and then by %s: the delay is %s", before, after, left)
				}
			})
		}
	}
}

// A server that starts applies the log again. A lock delay does not begin anew if a later entry shows that it has ended.
func TestLockDelayOfAnOldEntry(t *testing.T) {
	t.Parallel()
	reap := func(upTo uint64) func(*state.Write) error {
		return func(w *state.Write) error { w.ReapTombstones(30, upTo); return nil }
	}
	lock := func(key string, result error) func(*state.Write) error {
		return func(w *state.Write) error {
			_, err := w.KVS(30, wire.KVLock, held(key, "", "next"))
			must(t, err)
			return result
		}
	}
	for name, row := range map[string]struct {
		later             func(*state.Write) error
		delayed, needReap bool
	}{
		"locked again":          {lock("k", nil), false, true},
		"another key is locked": {lock("other", nil), true, true},
		"the lock is aborted":   {lock("k", io.EOF), true, true},
		"reaped":                {reap(12), false, false},
		"older ones are reaped": {reap(11), true, true},
	} {
		s := newStore(t)
		with(t, s, 1, reg("a"))
		loseLock(t, s, 10, "k")
		must(t, s.SessionCreate(20, &wire.Session{ID: "next", Node: "a"}))
		s.Write(row.later)
		if delayed := !s.KVSLockDelay("k").IsZero(); delayed != row.delayed || s.NeedsReap(s.NewestToReap()) != row.needReap {
			t.Errorf("%s: delayed is %t, and a reap is needed: %t", name, delayed, s.NeedsReap(s.NewestToReap()))
		}
	}
}
