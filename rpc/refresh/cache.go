// Package refresh has a cache whose entries can be kept up to date by blocking queries. DNS uses it, and so does the HTTP API for
// requests with ?cached.
//
// The cache limits the number and the size of its entries, and repeats the query of each entry until that entry is dropped. It does not
// look into the values. So its owner decides whether a value may still be served, and drops an entry whose token has lost its permissions.
package refresh

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"lictor/internal/sleep"
)

// Pause is the pause after a response without changes, in case the server does not block. It is also the first pause after an error.
const Pause = time.Second

// protectedFor is how long after its last use an entry keeps its place among Config.MaxRefreshed.
const protectedFor = 15 * time.Second

// ErrDropped is the reason for which the cache itself drops an entry: it needs the room, the entry is unused, or the cache is cleared.
var ErrDropped = errors.New("the cache entry was dropped")

// Config has the limits of a Cache. Beyond MaxEntries or MaxSize, the cache drops the least recently used entries.
type Config struct {
	MaxEntries   int           // must be positive
	MaxSize      int           // of all entries together, in a unit of the owner's choice; a larger entry is cached by itself
	MaxRefreshed int           // how many entries may have a Query; 0 means all
	MaxPause     time.Duration // the longest pause after repeated errors
}

// Query sends one blocking query for an entry, and stores the response in the entry's value. ctx ends when the entry is dropped.
// hasChanged is false if the response has brought nothing new.
type Query[K comparable, V any] func(ctx context.Context, e *Entry[K, V]) (hasChanged bool, err error)

// Entry is a value in a Cache. Key and Value never change, so a value that is refreshed must be a pointer.
type Entry[K comparable, V any] struct {
	Key   K
	Value V

	ctx         context.Context // ends when the entry is dropped, with the reason as its cause
	cancel      context.CancelCauseFunc
	isRefreshed bool

	// Cache.mu guards these fields.
	size     int
	lastUsed time.Time
}

// IsRefreshed reports whether the entry has a Query.
func (e *Entry[K, V]) IsRefreshed() bool { return e.isRefreshed }

// Dropped returns a channel that is closed when the entry is dropped.
func (e *Entry[K, V]) Dropped() <-chan struct{} { return e.ctx.Done() }

// Err returns why the entry was dropped, or nil while it is in the cache.
func (e *Entry[K, V]) Err() error { return context.Cause(e.ctx) }

// Cache is safe for concurrent use. It never calls its owner while it holds its lock.
type Cache[K comparable, V any] struct {
	cfg Config

	mu        sync.Mutex // guards the fields below
	entries   *simplelru.LRU[K, *Entry[K, V]]
	size      int             // of all entries
	refreshed int             // the number of entries that have a Query
	users     int             // callers of Use that have not called done
	ctx       context.Context // ends with the last user
	stop      context.CancelFunc

	tasks sync.WaitGroup
}

// New returns an empty cache.
func New[K comparable, V any](cfg Config) *Cache[K, V] {
	c := &Cache[K, V]{cfg: cfg}
	c.entries, _ = simplelru.NewLRU(cfg.MaxEntries, c.noteDroppedLocked) // fails only if MaxEntries is not positive
	return c
}

// noteDroppedLocked is called for each entry that leaves c.entries.
func (c *Cache[K, V]) noteDroppedLocked(_ K, e *Entry[K, V]) {
	e.cancel(ErrDropped) // does nothing if Drop has given another reason
	c.size -= e.size
	if e.isRefreshed {
		c.refreshed--
	}
}

// Use permits work in the background until done is called. The last call of done clears the cache and waits for that work.
func (c *Cache[K, V]) Use() (done func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.users++
	if c.users == 1 {
		c.ctx, c.stop = context.WithCancel(context.Background())
	}
	return func() {
		c.mu.Lock()
		c.users--
		isLast := c.users == 0
		if isLast {
			c.entries.Purge()
			c.stop()
		}
		c.mu.Unlock()
		if isLast {
			c.tasks.Wait()
		}
	}
}

// InUse reports whether a caller of Use has not called done yet.
func (c *Cache[K, V]) InUse() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.users > 0
}

// Go runs task in the background, with a context that ends with the last user. If the cache is not in use, it only returns false.
func (c *Cache[K, V]) Go(task func(context.Context)) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.users == 0 {
		return false
	}
	ctx := c.ctx
	c.tasks.Go(func() { task(ctx) })
	return true
}

// Get returns the entry of key, or nil, and records that it is used now.
func (c *Cache[K, V]) Get(key K, now time.Time) *Entry[K, V] {
	c.mu.Lock()
	defer c.mu.Unlock()
	e, found := c.entries.Get(key)
	if found {
		e.lastUsed = now
	}
	return e
}

// Add drops the entry of key, and adds a new one. If query is not nil, the cache repeats it until the new entry is dropped. If that is
// not possible, because the cache is not in use or has reached MaxRefreshed, Add adds nothing and returns nil.
func (c *Cache[K, V]) Add(key K, value V, size int, now time.Time, query Query[K, V]) *Entry[K, V] {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries.Remove(key)
	if query != nil && (c.users == 0 || !c.makeRoomForQueryLocked(now)) {
		return nil
	}
	e := &Entry[K, V]{Key: key, Value: value, isRefreshed: query != nil, lastUsed: now}
	e.ctx, e.cancel = context.WithCancelCause(context.Background())
	c.entries.Add(key, e)
	if e.isRefreshed {
		c.refreshed++
		c.tasks.Go(func() { c.repeat(query, e) })
	}
	c.setSizeLocked(e, size)
	return e
}

// makeRoomForQueryLocked reports whether one more entry may have a Query. At MaxRefreshed, it drops one that was not used lately.
func (c *Cache[K, V]) makeRoomForQueryLocked(now time.Time) bool {
	if c.cfg.MaxRefreshed == 0 || c.refreshed < c.cfg.MaxRefreshed {
		return true
	}
	for _, e := range c.entries.Values() { // the least recently used one first
		if e.isRefreshed && now.Sub(e.lastUsed) > protectedFor {
			c.entries.Remove(e.Key)
			return true
		}
	}
	return false
}

// repeat runs the query of an entry until the entry is dropped. After errors it backs off.
func (c *Cache[K, V]) repeat(query Query[K, V], e *Entry[K, V]) {
	backoff, failures := sleep.Backoff{First: Pause, Limit: c.cfg.MaxPause}, 0
	for e.Err() == nil {
		hasChanged, err := query(e.ctx, e)
		if err != nil {
			failures++
			sleep.For(e.ctx, sleep.Jitter(backoff.Nth(failures), 0.5, 1))
			continue
		}
		failures = 0
		if !hasChanged {
			sleep.For(e.ctx, Pause)
		}
	}
}

// SetSize records the new size of an entry, and drops entries until the cache is within MaxSize. It ignores a dropped entry.
func (c *Cache[K, V]) SetSize(e *Entry[K, V], size int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e.Err() == nil {
		c.setSizeLocked(e, size)
	}
}

func (c *Cache[K, V]) setSizeLocked(e *Entry[K, V], size int) {
	c.size += size - e.size
	e.size = size
	for c.size > c.cfg.MaxSize && c.entries.Len() > 1 {
		c.entries.RemoveOldest()
	}
}

// Drop removes an entry, unless it was dropped before. e.Err then returns reason.
func (c *Cache[K, V]) Drop(e *Entry[K, V], reason error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e.Err() == nil {
		e.cancel(reason)
		c.entries.Remove(e.Key)
	}
}

// DropUnused drops the entries that were not used since the given time, and returns their number.
func (c *Cache[K, V]) DropUnused(since time.Time) (dropped int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		_, oldest, found := c.entries.GetOldest()
		if !found || !oldest.lastUsed.Before(since) {
			return dropped
		}
		c.entries.RemoveOldest()
		dropped++
	}
}

// Clear drops all entries.
func (c *Cache[K, V]) Clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries.Purge()
}

// Size returns the number of entries, and their size.
func (c *Cache[K, V]) Size() (entries, size int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.entries.Len(), c.size
}
