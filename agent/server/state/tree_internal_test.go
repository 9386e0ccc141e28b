package state

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// randomKey returns one of some thousand keys, many of which are prefixes of others.
func randomKey(r *rand.Rand, maxLength int) string {
	k := make([]byte, r.IntN(maxLength+1))
	for i := range k {
		k[i] = "\x00a/\xff"[r.IntN(4)]
	}
	return string(k)
}

// checkShape checks the widths of the nodes below n, and returns their height.
func checkShape(t *testing.T, n *treeNode[uint64], isRoot bool) int {
	t.Helper()
	if n.width() > maxWidth || n.width() < minWidth && !isRoot {
		t.Fatalf("a node has the width %d", n.width())
	}
	height := 0
	for i, child := range n.children {
		h := checkShape(t, child, false)
		if i > 0 && h != height {
			t.Fatalf("siblings have the heights %d and %d", height, h)
		}
		height = h
	}
	return height + 1
}

// checkReads compares all kinds of reads of a tree with scans of a map.
func checkReads(t *testing.T, r *rand.Rand, got tree[uint64], want map[string]uint64) {
	t.Helper()
	all := slices.Sorted(maps.Keys(want))
	for _, prefix := range []string{"", randomKey(r, 1), randomKey(r, 3), randomKey(r, 7)} {
		var keys, groups, listed, skimmed []string
		var sum summary
		groupOf := func(k string) string { return k[:min(len(k), len(prefix)+2)] }
		for _, k := range all {
			if strings.HasPrefix(k, prefix) {
				keys, groups, sum = append(keys, k), append(groups, groupOf(k)), sum.plus(summary{1, want[k], want[k]})
			}
		}
		for k, v := range got.withPrefix(prefix) {
			if listed = append(listed, k); v != want[k] {
				t.Fatalf("%q has the value %d, want %d", k, v, want[k])
			}
		}
		got.skim(prefix, func(k string, _ uint64) string {
			if skimmed = append(skimmed, groupOf(k)); len(k) < len(prefix)+2 {
				return ""
			}
			return groupOf(k)
		})
		if !slices.Equal(listed, keys) || !slices.Equal(skimmed, slices.Compact(groups)) || got.get(prefix) != want[prefix] {
			t.Fatalf("%q: listed %d of %d keys, skimmed %q, value %d, want %d", prefix, len(listed), len(keys), skimmed, got.get(prefix), want[prefix])
		}
		if s := got.summarize(prefix, tombstoneIndex); s != sum {
			t.Fatalf("%q: summary %+v, want %+v", prefix, s, sum)
		}
	}
	upTo := r.Uint64N(1000)
	if old := slices.DeleteFunc(all, func(k string) bool { return want[k] > upTo }); !slices.Equal(got.keysUpTo(upTo, tombstoneIndex), old) {
		t.Fatalf("wrong keys up to %d", upTo)
	}
}

// A tree grows to three levels, and shrinks to nothing. It answers like a map, and so do its earlier revisions. Some forks are discarded.
func TestTreeIsAnOrderedMap(t *testing.T) {
	t.Parallel()
	for seed := range uint64(3) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			r := rand.New(rand.NewPCG(seed, 1))
			trees, models, highest := []tree[uint64]{{}}, []map[string]uint64{{}}, 0
			for round := 0; round < 60 || len(models[len(models)-1]) > 0; round++ {
				draft, want := trees[len(trees)-1].fork(), maps.Clone(models[len(models)-1])
				existing, putsInTen := slices.Sorted(maps.Keys(want)), 8
				if round >= 60 {
					putsInTen = 0
				}
				for i := range 1 + r.IntN(300) {
					k, v := randomKey(r, 8), 1+r.Uint64N(100_000)
					isPut := r.IntN(10) < putsInTen
					if !isPut && len(existing) > 0 && r.IntN(4) > 0 {
						k = existing[r.IntN(len(existing))]
					}
					wantOld, old := want[k], uint64(0)
					if isPut {
						old, want[k] = draft.put(k, v), v
					} else {
						old = draft.remove(k)
						delete(want, k)
					}
					if old != wantOld {
						t.Fatalf("%q had the value %d, want %d", k, old, wantOld)
					}
					if i%50 == 0 {
						draft.summarize("", tombstoneIndex) // the next change must discard the cached summaries
					}
				}
				highest = max(highest, checkShape(t, draft.root, true))
				checkReads(t, r, draft, want)
				earlier := r.IntN(len(trees))
				checkReads(t, r, trees[earlier], models[earlier])
				if r.IntN(5) > 0 {
					trees, models = append(trees, draft), append(models, want)
				}
			}
			if highest < 3 {
				t.Errorf("the tree had only %d levels", highest)
			}
		})
	}
}

// The summary of a prefix visits the entries of a few leaves, however many entries there are.
func TestSummaryVisitsFewEntries(t *testing.T) {
	t.Parallel()
	var all tree[uint64]
	for i := range uint64(20_000) {
		all.put(fmt.Sprintf("%d/%d", i%3, i), i+1)
	}
	visits := 0
	indexOf := func(v uint64) uint64 { visits++; return v }
	all.summarize("", indexOf)
	changed := all.fork()
	changed.put("1/7", 30_000)
	visits = 0
	if sum := changed.summarize("1/", indexOf); sum.newest != 30_000 || visits > 3*maxWidth {
		t.Errorf("%+v after %d visits", sum, visits)
	}
	visits = 0
	if keys := changed.keysUpTo(1, indexOf); len(keys) != 1 || visits > 3*maxWidth {
		t.Errorf("%q after %d visits", keys, visits)
	}
}
