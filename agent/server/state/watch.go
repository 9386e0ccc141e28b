package state

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/armon/go-radix"
	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// WatchSet collects watches for the data that reads have used, so that the reader can wait until that data changes.
// Reads with a nil WatchSet collect nothing. Only one goroutine may use a WatchSet.
type WatchSet = *watchSet

// watchSet has two kinds of watches.
//
// An object that exists has an exact watch: go-memdb closes the object's channel when the object changes.
//
// A missing object or a prefix has no channel of its own. go-memdb returns the channel of the nearest node of its radix
// tree, which changes of neighboring objects close too. That channel only tells whether something may have changed
// since the read. To be woken by relevant changes alone, the reader registers with the store's waiters. All readers of
// KV entries do the same, because a keyTree has one channel for all its entries.
type watchSet struct {
	exact    memdb.WatchSet // channels that only a relevant change closes
	byPath   []pathWatch
	registry *waiters // the waiters of the store that is being read; Store.read sets it
}

// pathWatch is a watch for an object that has no channel, or for all objects whose keys have a prefix.
type pathWatch struct {
	registry   *waiters
	path       string          // see waitPath
	nearby     <-chan struct{} // closed when the watched data or a neighbor changes
	sameResult func() bool     // reads again, and reports whether the result is the same; may be nil
}

// changed reports whether the watched data may have changed since it was read.
func (w pathWatch) changed() bool {
	if !isClosed(w.nearby) {
		return false
	}
	return w.sameResult == nil || !w.sameResult()
}

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// NewWatchSet returns an empty set.
func NewWatchSet() WatchSet { return &watchSet{exact: memdb.NewWatchSet()} }

// Add adds a channel that is closed when something changes.
func (w *watchSet) Add(ch <-chan struct{}) {
	if w != nil {
		w.exact.Add(ch)
	}
}

// AddAll adds everything that other has collected. Other must not change any more.
func (w *watchSet) AddAll(other WatchSet) {
	if w != nil {
		maps.Copy(w.exact, other.exact)
		w.byPath = append(w.byPath, other.byPath...)
	}
}

// addPath adds an object that does not exist, or a prefix if index ends in "_prefix". nearby is the
// channel that go-memdb gives for it.
func (w *watchSet) addPath(nearby <-chan struct{}, table, index string, args []any) {
	if w != nil {
		w.byPath = append(w.byPath, pathWatch{registry: w.registry, path: w.registry.pathOf(table, index, args), nearby: nearby})
	}
}

// addKeyPath adds a key or a prefix of the key-value store. A write to any key closes anyChange, so the function sameResult
// must tell whether the reader's result has changed.
func (w *watchSet) addKeyPath(path string, anyChange <-chan struct{}, sameResult func() bool) {
	w.byPath = append(w.byPath, pathWatch{registry: w.registry, path: path, nearby: anyChange, sameResult: sameResult})
}

// Channels returns the channels of all watches. At least one is closed when the watched data may have changed since it was read.
func (w *watchSet) Channels() []<-chan struct{} {
	all := make([]<-chan struct{}, 0, len(w.exact)+len(w.byPath))
	for ch := range w.exact {
		all = append(all, ch)
	}
	for _, watch := range w.byPath {
		all = append(all, watch.nearby)
	}
	return all
}

// Changed reports whether the watched data may have changed since it was read. For data without a channel of its own, a
// change of a neighbor also counts.
func (w *watchSet) Changed() bool { return slices.ContainsFunc(w.Channels(), isClosed) }

// WatchCtx waits until something has changed since it was read. It returns an error if ctx ends first.
func (w *watchSet) WatchCtx(ctx context.Context) error {
	all, unregister := w.register()
	defer unregister()
	return awaitAny(ctx, all)
}

// awaitAny is all.WatchCtx, with a third of its stack for the few channels that most readers have. A blocking query then fits in 8 KB.
func awaitAny(ctx context.Context, all memdb.WatchSet) error {
	var few [10]<-chan struct{}
	if len(all) > len(few) {
		return all.WatchCtx(ctx)
	}
	_ = slices.AppendSeq(few[:0], maps.Keys(all))
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-few[0]:
	case <-few[1]:
	case <-few[2]:
	case <-few[3]:
	case <-few[4]:
	case <-few[5]:
	case <-few[6]:
	case <-few[7]:
	case <-few[8]:
	case <-few[9]:
	}
	return nil
}

// Await evaluates condition on the current store, and again whenever the data that condition has read changes, until the result
// is true. Await returns false if ctx ends first.
func Await(ctx context.Context, currentStore func() *Store, condition func(*Store, WatchSet) bool) bool {
	for {
		ws := NewWatchSet()
		if condition(currentStore(), ws) {
			return true
		}
		if ws.WatchCtx(ctx) != nil || ctx.Err() != nil {
			return false
		}
	}
}

// WatchFor is like WatchCtx. It also returns an error when d has passed.
func (w *watchSet) WatchFor(ctx context.Context, d time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	return w.WatchCtx(ctx)
}

// register adds the reader to the store's waiters, and returns a set of channels. One of them is closed when the watched data
// has changed since it was read. The caller calls unregister when it has stopped waiting.
//
// No change is lost, because of the order of these steps:
//
//   - Write.Commit first closes the nearby channels, and then wakes the waiters.
//   - register first adds its waiter, and then checks for a change.
//
// So either the check sees a change, or Commit comes later and finds the waiter.
func (w *watchSet) register() (all memdb.WatchSet, unregister func()) {
	if len(w.byPath) == 0 {
		return w.exact, func() {}
	}
	all = maps.Clone(w.exact)
	registered := make([]*waiter, len(w.byPath))
	for i, watch := range w.byPath {
		registered[i] = watch.registry.register(watch.path)
		all.Add(registered[i].changed)
		if watch.changed() {
			all.Add(watch.nearby) // this channel is closed already, so the wait ends at once
		}
	}
	return all, func() {
		for i, watch := range w.byPath {
			watch.registry.unregister(watch.path, registered[i])
		}
	}
}

// waiters is the registry of readers that wait for objects without a channel, or for prefixes. It has entries only for
// paths on which a reader is waiting.
type waiters struct {
	tables map[string]*memdb.TableSchema

	mu     sync.Mutex  // guards the field below
	byPath *radix.Tree // of *waiter
}

// waiter is shared by all readers that wait on the same path.
type waiter struct {
	changed chan struct{}
	readers int // guarded by waiters.mu
}

func newWaiters(s *memdb.DBSchema) *waiters { return &waiters{tables: s.Tables, byPath: radix.New()} }

// waitPath returns the path of an object: the key under which readers wait for it in waiters.byPath. It consists of the table, the
// index and the object's key k in that index. It is never the beginning of another object's path.
func waitPath(table, index string, k []byte) string { return string(key(table, index, string(k))) }

// keyPath returns the path of an entry of the key-value store.
func keyPath(k string) string { return string(key(scopeKVS, "entry", k)) }

// prefixPath returns the beginning of the paths of all entries whose keys have a prefix.
func prefixPath(prefix string) string { return strings.TrimSuffix(keyPath(prefix), endOfPart) }

// pathOf returns the path of an object that does not exist. For a prefix, it returns the beginning of
// the paths of all objects that have it.
func (w *waiters) pathOf(table, index string, args []any) string {
	index, isPrefix := strings.CutSuffix(index, "_prefix")
	k, err := w.tables[table].Indexes[index].Indexer.FromArgs(args...)
	if err != nil {
		panic(fmt.Sprintf("state: wait for %s by %s: %v", table, index, err)) // the lookup succeeded with the same arguments
	}
	path := waitPath(table, index, k)
	if isPrefix {
		return strings.TrimSuffix(path, endOfPart)
	}
	return path
}

func (w *waiters) register(path string) *waiter {
	w.mu.Lock()
	defer w.mu.Unlock()
	known, ok := w.byPath.Get(path)
	if !ok {
		known = &waiter{changed: make(chan struct{})}
		w.byPath.Insert(path, known)
	}
	shared := known.(*waiter)
	shared.readers++
	return shared
}

func (w *waiters) unregister(path string, shared *waiter) {
	w.mu.Lock()
	defer w.mu.Unlock()
	shared.readers--
	if current, _ := w.byPath.Get(path); shared.readers == 0 && current == shared { // wake may have removed the waiter already
		w.byPath.Delete(path)
	}
}

// wake wakes the readers that wait for obj, or for a prefix of its key in one of the indexes of the table.
func (w *waiters) wake(table string, obj any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byPath.Len() == 0 {
		return
	}
	for name, index := range w.tables[table].Indexes {
		if !index.Unique { // only unique indexes have waiters
			continue
		}
		ok, k, err := index.Indexer.(memdb.SingleIndexer).FromObject(obj)
		if !ok || err != nil {
			continue
		}
		w.wakeLocked(waitPath(table, name, k))
	}
}

// wakeKeys wakes the readers that wait for one of these entries, or for a prefix of its key.
func (w *waiters) wakeKeys(entries []*wire.DirEntry) {
	for _, e := range entries {
		w.mu.Lock() // for each entry, so that readers need not wait for the deletion of a large tree
		if w.byPath.Len() > 0 {
			w.wakeLocked(keyPath(e.Key))
		}
		w.mu.Unlock()
	}
}

// wakeLocked wakes the readers that wait on changedPath, or on a prefix of that path.
func (w *waiters) wakeLocked(changedPath string) {
	var woken []string
	w.byPath.WalkPath(changedPath, func(path string, shared any) bool {
		close(shared.(*waiter).changed)
		woken = append(woken, path)
		return false
	})
	for _, path := range woken {
		w.byPath.Delete(path)
	}
}
