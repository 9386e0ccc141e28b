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
)

// WatchSet collects what reads depend on, so that the reader can wait until that changes. Reads
// with a nil WatchSet collect nothing. Only one goroutine may use a WatchSet.
type WatchSet = *watchSet

// watchSet waits for two kinds of things. go-memdb closes the channel of an object when the object
// changes. But an object that does not exist has no channel, and a prefix has none either. For them,
// go-memdb gives the channel of the nearest part of its tree, which is also closed by each change
// beside them. That channel tells whether something may have changed since the read. To be woken by
// the change alone, the reader joins the waiters of the store.
type watchSet struct {
	exact  memdb.WatchSet // channels that are closed by the change alone
	wanted []wanted
	from   *waiters // of the store that is read at present
}

// wanted is an object that does not exist, or all objects whose keys have a prefix.
type wanted struct {
	from   *waiters
	path   string          // see waitPath
	nearby <-chan struct{} // closed by a change of what is wanted, or of something beside it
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
		w.wanted = append(w.wanted, other.wanted...)
	}
}

// want adds an object that does not exist, or a prefix if index ends in "_prefix". nearby is the
// channel that go-memdb gives for it.
func (w *watchSet) want(nearby <-chan struct{}, table, index string, args []any) {
	if w != nil {
		w.wanted = append(w.wanted, wanted{w.from, w.from.pathOf(table, index, args), nearby})
	}
}

// Channels returns channels of which one is closed when something may have changed since it was read.
func (w *watchSet) Channels() []<-chan struct{} {
	all := make([]<-chan struct{}, 0, len(w.exact)+len(w.wanted))
	for ch := range w.exact {
		all = append(all, ch)
	}
	for _, want := range w.wanted {
		all = append(all, want.nearby)
	}
	return all
}

// Changed reports whether something may have changed since it was read. If it does not exist, or is a
// prefix, that is also true after changes beside it.
func (w *watchSet) Changed() bool {
	return slices.ContainsFunc(w.Channels(), func(ch <-chan struct{}) bool {
		select {
		case <-ch:
			return true
		default:
			return false
		}
	})
}

// WatchCtx waits until something has changed since it was read. It returns an error if ctx ends first.
func (w *watchSet) WatchCtx(ctx context.Context) error {
	all, leave := w.join()
	defer leave()
	return all.WatchCtx(ctx)
}

// Await calls done with the current store, and again after each change of what it has read, until it returns true. It returns
// false if ctx ends before.
func Await(ctx context.Context, current func() *Store, done func(*Store, WatchSet) bool) bool {
	for {
		ws := NewWatchSet()
		if done(current(), ws) {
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

// join returns channels of which one is closed when something has changed since it was read. The
// caller calls leave when it has stopped waiting.
//
// No change is lost: Write.Commit closes the channels nearby before it wakes the waiters. If join
// finds such a channel open, the change is yet to come, and will find the waiter that join has added
// before it looked.
func (w *watchSet) join() (all memdb.WatchSet, leave func()) {
	if len(w.wanted) == 0 {
		return w.exact, func() {}
	}
	all = maps.Clone(w.exact)
	joined := make([]*waiter, len(w.wanted))
	for i, want := range w.wanted {
		joined[i] = want.from.join(want.path)
		all.Add(joined[i].changed)
		select {
		case <-want.nearby:
			all.Add(want.nearby)
		default:
		}
	}
	return all, func() {
		for i, want := range w.wanted {
			want.from.leave(want.path, joined[i])
		}
	}
}

// waiters has the readers that wait for objects that do not exist, and for prefixes. It has nothing
// about those for which nobody waits.
type waiters struct {
	tables map[string]*memdb.TableSchema

	mu     sync.Mutex  // guards the field below
	byPath *radix.Tree // of *waiter
}

// waiter is shared by all readers that wait for the same.
type waiter struct {
	changed chan struct{}
	readers int // guarded by waiters.mu
}

func newWaiters(s *memdb.DBSchema) *waiters { return &waiters{tables: s.Tables, byPath: radix.New()} }

// waitPath returns the path of an object. It is never the beginning of another object's path.
func waitPath(table, index string, k []byte) string { return string(key(table, index, string(k))) }

// pathOf returns the path of an object that does not exist. For a prefix, it returns the beginning of
// the paths of all objects that have it.
func (w *waiters) pathOf(table, index string, args []any) string {
	index, prefix := strings.CutSuffix(index, "_prefix")
	k, err := w.tables[table].Indexes[index].Indexer.FromArgs(args...)
	if err != nil {
		panic(fmt.Sprintf("state: wait for %s by %s: %v", table, index, err)) // the lookup has worked
	}
	path := waitPath(table, index, k)
	if prefix {
		return strings.TrimSuffix(path, endOfPart)
	}
	return path
}

func (w *waiters) join(path string) *waiter {
	w.mu.Lock()
	defer w.mu.Unlock()
	known, ok := w.byPath.Get(path)
	if !ok {
		known = &waiter{changed: make(chan struct{})}
		w.byPath.Insert(path, known)
	}
	one := known.(*waiter)
	one.readers++
	return one
}

func (w *waiters) leave(path string, one *waiter) {
	w.mu.Lock()
	defer w.mu.Unlock()
	one.readers--
	if now, _ := w.byPath.Get(path); one.readers == 0 && now == one { // otherwise wake has removed it
		w.byPath.Delete(path)
	}
}

// wake wakes those who wait for an object, or for a prefix of its keys.
func (w *waiters) wake(table string, obj any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byPath.Len() == 0 {
		return
	}
	for name, index := range w.tables[table].Indexes {
		if !index.Unique { // nobody looks for a single object in these
			continue
		}
		ok, k, err := index.Indexer.(memdb.SingleIndexer).FromObject(obj)
		if !ok || err != nil {
			continue
		}
		var woken []string
		w.byPath.WalkPath(waitPath(table, name, k), func(path string, one any) bool {
			close(one.(*waiter).changed)
			woken = append(woken, path)
			return false
		})
		for _, path := range woken {
			w.byPath.Delete(path)
		}
	}
}
