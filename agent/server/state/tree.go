package state

import (
	"iter"
	"math"
	"slices"
	"strings"
	"sync/atomic"
)

// tree is a map whose keys are ordered: a B+ tree with copy-on-write. It holds the KV entries and their tombstones. The zero
// value is an empty tree.
//
// Any number of goroutines may read a tree that nobody changes. A write changes a fork, which shares its unchanged nodes with the
// original.
//
// Each node can summarize the entries below it. So the Raft index of a prefix does not cost a visit of each entry with the prefix.
// The libraries for ordered maps offer no such summaries.
type tree[V any] struct {
	root       *treeNode[V]
	generation uint64 // nodes of this generation belong to this tree alone, and are changed in place
}

// A node is split if it has more than maxWidth values or children, and merged with a neighbor if it has fewer than minWidth.
const (
	maxWidth = 32
	minWidth = maxWidth / 4
)

// treeNode is a leaf, which has a value for each key, or an inner node, which has one more child than keys. In an inner node,
// keys[i] sorts after all keys below children[i], and after no key below children[i+1].
type treeNode[V any] struct {
	keys       []string // may be shared with other versions of the node, which then see no spare capacity
	values     []V
	children   []*treeNode[V]
	generation uint64
	summary    atomic.Pointer[summary] // nil until a reader needs it
}

func (n *treeNode[V]) isLeaf() bool { return n.children == nil }
func (n *treeNode[V]) width() int   { return len(n.values) + len(n.children) }

// childFor returns the position of the child below which key belongs.
func (n *treeNode[V]) childFor(key string) int {
	i, found := slices.BinarySearch(n.keys, key)
	if found {
		return i + 1
	}
	return i
}

// get returns the value of a key, or the zero value.
func (t tree[V]) get(key string) (value V) {
	n := t.root
	if n == nil {
		return value
	}
	for !n.isLeaf() {
		n = n.children[n.childFor(key)]
	}
	if i, found := slices.BinarySearch(n.keys, key); found {
		return n.values[i]
	}
	return value
}

// withPrefix returns the entries whose keys begin with prefix, ordered by key. The loop over its result must not change t.
func (t tree[V]) withPrefix(prefix string) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) { t.root.ascend(prefix, prefix, yield) }
}

// valuesWithPrefix is like withPrefix, without the keys.
func (t tree[V]) valuesWithPrefix(prefix string) iter.Seq[V] {
	return func(yield func(V) bool) { t.root.ascend(prefix, prefix, func(_ string, v V) bool { return yield(v) }) }
}

// ascend calls yield for the entries with a prefix, beginning at the key from. It returns false when it has stopped before the
// last entry of n.
func (n *treeNode[V]) ascend(prefix, from string, yield func(string, V) bool) bool {
	if n == nil {
		return true
	}
	if !n.isLeaf() {
		for _, child := range n.children[n.childFor(from):] {
			if !child.ascend(prefix, from, yield) {
				return false
			}
			from = ""
		}
		return true
	}
	i := 0
	if from != "" {
		i, _ = slices.BinarySearch(n.keys, from)
	}
	for ; i < len(n.keys); i++ {
		if !strings.HasPrefix(n.keys[i], prefix) || !yield(n.keys[i], n.values[i]) {
			return false
		}
	}
	return true
}

// skim calls visit for the entries whose keys begin with prefix, ordered by key. visit may return a beginning of its key. The
// remaining entries with that beginning are then skipped, at the cost of one lookup.
func (t tree[V]) skim(prefix string, visit func(key string, value V) (skip string)) {
	for from, more := prefix, true; more; {
		skip := ""
		more = false
		t.root.ascend(prefix, from, func(key string, value V) bool {
			if skip != "" && strings.HasPrefix(key, skip) {
				from = keyAfterAll(skip)
				more = from != ""
				return false
			}
			skip = visit(key, value)
			return true
		})
	}
}

// keyAfterAll returns the lowest key that sorts after all keys with a prefix, or "" if there is none.
func keyAfterAll(prefix string) string {
	for i := len(prefix) - 1; i >= 0; i-- {
		if prefix[i] != math.MaxUint8 {
			return prefix[:i] + string([]byte{prefix[i] + 1})
		}
	}
	return ""
}

// summary describes some entries of a tree: their number, and their lowest and highest Raft index. All are 0 without entries.
type summary struct {
	count          int
	oldest, newest uint64
}

func (s summary) plus(other summary) summary {
	switch {
	case s.count == 0:
		return other
	case other.count == 0:
		return s
	}
	return summary{s.count + other.count, min(s.oldest, other.oldest), max(s.newest, other.newest)}
}

// summarize returns the summary of the entries whose keys begin with prefix. The nodes cache their summaries, so indexOf must be
// the same for all calls on a tree and its forks.
func (t tree[V]) summarize(prefix string, indexOf func(V) uint64) summary {
	return t.root.summarize(prefix, keyAfterAll(prefix), indexOf)
}

// summarize returns the summary of the entries from the key from up to, but not including, the key to. "" means no limit.
func (n *treeNode[V]) summarize(from, to string, indexOf func(V) uint64) (sum summary) {
	if n == nil {
		return sum
	}
	isWhole := from == "" && to == ""
	if cached := n.summary.Load(); cached != nil && isWhole {
		return *cached
	}
	start, _ := slices.BinarySearch(n.keys, from)
	end := len(n.keys)
	if to != "" {
		end, _ = slices.BinarySearch(n.keys, to)
	}
	if n.isLeaf() {
		for _, v := range n.values[start:end] {
			idx := indexOf(v)
			sum = sum.plus(summary{1, idx, idx})
		}
	} else {
		for _, child := range n.children[start:end] {
			sum, from = sum.plus(child.summarize(from, "", indexOf)), ""
		}
		sum = sum.plus(n.children[end].summarize(from, to, indexOf))
	}
	if isWhole {
		n.summary.Store(new(sum))
	}
	return sum
}

// keysUpTo returns the keys of the entries whose Raft index is at most upTo. It does not visit nodes that have no such entry.
func (t tree[V]) keysUpTo(upTo uint64, indexOf func(V) uint64) (keys []string) {
	var visit func(*treeNode[V])
	visit = func(n *treeNode[V]) {
		if sum := n.summarize("", "", indexOf); sum.count == 0 || sum.oldest > upTo {
			return
		}
		for i, v := range n.values {
			if indexOf(v) <= upTo {
				keys = append(keys, n.keys[i])
			}
		}
		for _, child := range n.children {
			visit(child)
		}
	}
	visit(t.root)
	return keys
}

// fork returns a tree with the same entries, which the caller may change. t must not be changed any more.
func (t tree[V]) fork() tree[V] { return tree[V]{t.root, t.generation + 1} }

// writable returns n, or a copy of it if it is shared with another tree.
func (t *tree[V]) writable(n *treeNode[V]) *treeNode[V] {
	switch {
	case n == nil:
		return &treeNode[V]{generation: t.generation}
	case n.generation == t.generation:
		n.summary.Store(nil)
		return n
	}
	return &treeNode[V]{keys: slices.Clip(n.keys), values: slices.Clone(n.values), children: slices.Clone(n.children), generation: t.generation}
}

// put sets the value of a key. It returns the value that it has replaced, or the zero value.
func (t *tree[V]) put(key string, value V) (old V) {
	t.root = t.writable(t.root)
	old = t.putBelow(t.root, key, value)
	if t.root.width() > maxWidth {
		t.root = &treeNode[V]{children: []*treeNode[V]{t.root}, generation: t.generation}
		t.splitIfFull(t.root, 0)
	}
	return old
}

// putBelow is the recursion of put. n is writable.
func (t *tree[V]) putBelow(n *treeNode[V], key string, value V) (old V) {
	if !n.isLeaf() {
		i := n.childFor(key)
		n.children[i] = t.writable(n.children[i])
		old = t.putBelow(n.children[i], key, value)
		t.splitIfFull(n, i)
	} else if i, found := slices.BinarySearch(n.keys, key); found {
		old, n.values[i] = n.values[i], value
	} else {
		n.keys, n.values = inserted(n.keys, i, key), inserted(n.values, i, value)
	}
	return old
}

// inserted is like slices.Insert, but adds room for only a few more elements: most nodes never change again after their write.
func inserted[E any](s []E, i int, e E) []E {
	if len(s) == cap(s) {
		s = append(make([]E, 0, len(s)+4), s...)
	}
	return slices.Insert(s, i, e)
}

// splitIfFull splits child i of parent in halves if it is too wide. Both nodes are writable.
func (t *tree[V]) splitIfFull(parent *treeNode[V], i int) {
	left := parent.children[i]
	if left.width() <= maxWidth {
		return
	}
	half, right := len(left.keys)/2, t.writable(nil)
	parent.keys, parent.children = inserted(parent.keys, i, left.keys[half]), inserted(parent.children, i+1, right)
	if left.isLeaf() {
		left.keys, right.keys = slices.Clone(left.keys[:half]), slices.Clone(left.keys[half:])
		left.values, right.values = slices.Clone(left.values[:half]), slices.Clone(left.values[half:])
	} else {
		left.keys, right.keys = slices.Clone(left.keys[:half]), slices.Clone(left.keys[half+1:])
		left.children, right.children = slices.Clone(left.children[:half+1]), slices.Clone(left.children[half+1:])
	}
}

// remove removes a key. It returns the value that the key had, or the zero value.
func (t *tree[V]) remove(key string) (old V) {
	t.root = t.writable(t.root)
	old = t.removeBelow(t.root, key)
	if len(t.root.children) == 1 {
		t.root = t.root.children[0]
	}
	return old
}

// removeBelow is the recursion of remove. n is writable.
func (t *tree[V]) removeBelow(n *treeNode[V], key string) (old V) {
	if !n.isLeaf() {
		i := n.childFor(key)
		n.children[i] = t.writable(n.children[i])
		old = t.removeBelow(n.children[i], key)
		if n.children[i].width() < minWidth {
			t.merge(n, max(i-1, 0))
		}
	} else if i, found := slices.BinarySearch(n.keys, key); found {
		old = n.values[i]
		n.keys, n.values = slices.Concat(n.keys[:i], n.keys[i+1:]), slices.Delete(n.values, i, i+1)
	}
	return old
}

// merge joins the children i and i+1 of parent, which is writable. If the result is too wide, it is split again.
func (t *tree[V]) merge(parent *treeNode[V], i int) {
	left, right, both := parent.children[i], parent.children[i+1], t.writable(nil)
	if left.isLeaf() {
		both.keys, both.values = slices.Concat(left.keys, right.keys), slices.Concat(left.values, right.values)
	} else {
		both.keys, both.children = slices.Concat(left.keys, parent.keys[i:i+1], right.keys), slices.Concat(left.children, right.children)
	}
	parent.keys, parent.children = slices.Concat(parent.keys[:i], parent.keys[i+1:]), slices.Replace(parent.children, i, i+2, both)
	t.splitIfFull(parent, i)
}
