package state_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// The index of a prefix is that of the last write or deletion below it. The test keeps a list of both, and
// looks at all of it.
func TestIndexOfAPrefixAfterDeletions(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(1, 2))
	s := newStore(t)
	written, deleted := map[string]uint64{}, map[string]uint64{}
	last := func(of map[string]uint64, prefix string) (idx uint64) {
		for k, i := range of {
			if strings.HasPrefix(k, prefix) {
				idx = max(idx, i)
			}
		}
		return idx
	}
	for idx := uint64(1); idx < 2000; idx++ {
		k := strings.Repeat("a/", r.IntN(3)) + fmt.Sprint(r.IntN(200))
		switch _, there := written[k]; {
		case r.IntN(200) == 0:
			upTo := idx - uint64(r.IntN(500))
			must(t, s.ReapTombstones(idx, upTo))
			maps.DeleteFunc(deleted, func(_ string, i uint64) bool { return i <= upTo })
		case there:
			must(t, s.KVSDelete(idx, k))
			delete(written, k)
			deleted[k] = idx
		default:
			must(t, s.KVSSet(idx, kv(k, "v")))
			written[k] = idx
		}
		for _, prefix := range []string{"a", "a/", "a/a/1", "1", "19", "2"} {
			want := last(written, prefix)
			if want == 0 {
				continue // the index is that of the table
			}
			if got, _ := s.KVSList(nil, prefix); got != max(want, last(deleted, prefix)) {
				t.Fatalf("%d: %q has the index %d, want %d", idx, prefix, got, max(want, last(deleted, prefix)))
			}
		}
	}
	snap := s.Snapshot()
	defer snap.Close()
	var keys []string
	for obj := range snap.All() {
		stone, is := obj.(*state.Tombstone)
		if !is {
			continue
		}
		k, idx := stone.Name, stone.Index
		if keys = append(keys, k); deleted[k] != idx {
			t.Errorf("the snapshot has %q with %d, want %d", k, idx, deleted[k])
		}
	}
	if !slices.Equal(keys, slices.Sorted(maps.Keys(deleted))) {
		t.Errorf("the snapshot has %d tombstones, want %d, in order", len(keys), len(deleted))
	}
}

// One write can delete keys and remove tombstones, also those that it has made.
func TestTombstonesWithinOneWrite(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	must(t, s.KVSSet(1, kv("a", "")))
	must(t, s.KVSSet(2, kv("b", "")))
	must(t, s.KVSDelete(3, "a"))
	w := s.Begin()
	must(t, changeKey(w, 4, wire.KVDelete, "b"))
	w.ReapTombstones(4, 3)
	w.Commit()
	if got := s.LastTombstone(); got != 4 {
		t.Errorf("last tombstone %d, want that of b", got)
	}
	w = s.Begin()
	must(t, changeKey(w, 5, wire.KVSet, "c"))
	must(t, changeKey(w, 5, wire.KVDelete, "c"))
	w.ReapTombstones(5, 5)
	w.Commit()
	if got := s.LastTombstone(); got != 0 {
		t.Errorf("last tombstone %d, want none", got)
	}
}

// deletions returns a store with 5 keys below "jobs/", where n others were deleted.
func deletions(t testing.TB, n int) *state.Store {
	s := newStore(t)
	for i := range n {
		must(t, s.KVSSet(uint64(i+1), kv(fmt.Sprintf("jobs/%06d", i), "v")))
	}
	must(t, s.KVSDeleteTree(uint64(n+1), "jobs/"))
	for i := range 5 {
		must(t, s.KVSSet(uint64(n+2+i), kv(fmt.Sprintf("jobs/%06d", i*n/5), "v")))
	}
	return s
}

func BenchmarkKVSListAfterDeletions(b *testing.B) {
	s := deletions(b, 100_000)
	b.ReportAllocs()
	for b.Loop() {
		if _, found := s.KVSList(nil, "jobs/"); len(found) != 5 {
			b.Fatal(len(found))
		}
	}
}

func BenchmarkKVSDeleteTree(b *testing.B) {
	for b.Loop() {
		b.StopTimer()
		s := newStore(b)
		for i := range 10_000 {
			must(b, s.KVSSet(uint64(i+1), kv(fmt.Sprintf("jobs/%06d", i), "v")))
		}
		b.StartTimer()
		must(b, s.KVSDeleteTree(10_001, "jobs/"))
	}
}

func changeKey(w *state.Write, idx uint64, op wire.KVOp, key string) error {
	_, err := w.KVS(idx, op, kv(key, ""))
	return err
}
