package state

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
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
// An object that exists has an exact watch: the signal of its row fires when the object changes.
//
// A missing object or a prefix has no signal of its own. The signal of its index fires when any key is added, so it only
// tells whether something may have changed since the read. To be woken by relevant changes alone, the reader registers with
// the store's waiters. All readers of KV entries do the same, because a keyTree has one signal for all its entries.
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

// signal closes a channel when some data changes. The channel is made for the first reader that asks, because most data has none.
type signal struct{ ch atomic.Pointer[chan struct{}] }

// fired is the channel of all signals that have fired.
var fired = func() *chan struct{} {
	ch := make(chan struct{})
	close(ch)
	return &ch
}()

func (s *signal) channel() <-chan struct{} {
	if s.ch.Load() == nil {
		s.ch.CompareAndSwap(nil, new(make(chan struct{})))
	}
	return *s.ch.Load()
}

func (s *signal) fire() {
	if ch := s.ch.Swap(fired); ch != nil && ch != fired {
		close(*ch)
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

// addRow adds an object that exists.
func (w *watchSet) addRow(r *row) {
	if w != nil {
		w.exact.Add(r.changed.channel())
	}
}

// addMissing adds a key that an index does not have.
func (w *watchSet) addMissing(tx *revision, x *indexSchema, k string) {
	if w != nil {
		w.addPath(waitPath(x, k), tx.indexes[x.position].grown, nil)
	}
}

// addPrefix adds the keys with a prefix that an index does not have.
func (w *watchSet) addPrefix(tx *revision, x *indexSchema, prefix string) {
	switch {
	case w == nil:
	case prefix == "":
		w.exact.Add(tx.indexes[x.position].grown.channel())
	default:
		w.addPath(keyPrefix(x.table, x.name, prefix), tx.indexes[x.position].grown, nil)
	}
}

// addPath adds a pathWatch.
func (w *watchSet) addPath(path string, nearby *signal, sameResult func() bool) {
	w.byPath = append(w.byPath, pathWatch{registry: w.registry, path: path, nearby: nearby.channel(), sameResult: sameResult})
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
	return all.WatchCtx(ctx)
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
	mu     sync.Mutex  // guards the field below
	byPath *radix.Tree // of *waiter
}

// waiter is shared by all readers that wait on the same path.
type waiter struct {
	changed chan struct{}
	readers int // guarded by waiters.mu
}

func newWaiters() *waiters { return &waiters{byPath: radix.New()} }

// waitPath returns the path of an object: the key under which readers wait for it in waiters.byPath. It consists of the table, the
// index and the object's key k in that index. It is never the beginning of another object's path.
func waitPath(x *indexSchema, k string) string { return key(x.table, x.name, k) }

// keyPath returns the path of an entry of the key-value store.
func keyPath(k string) string { return key(scopeKVS, "entry", k) }

// prefixPath returns the beginning of the paths of all entries whose keys have a prefix.
func prefixPath(prefix string) string { return keyPrefix(scopeKVS, "entry", prefix) }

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
	if current, _ := w.byPath.Get(path); shared.readers == 0 && current == shared { // wakeLocked may have removed the waiter already
		w.byPath.Delete(path)
	}
}

// wakeAdded wakes the readers that wait for one of these keys, or for a prefix of it.
func (w *waiters) wakeAdded(added []addedKey) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, a := range added {
		if a.index.unique && w.byPath.Len() > 0 { // only unique indexes have waiters
			w.wakeLocked(waitPath(a.index, a.key))
		}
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
