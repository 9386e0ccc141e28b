// Package refresh has the cache that carries an agent through an outage of its servers. DNS uses it, and so does the HTTP API.
//
// An entry is in one of two states:
//   - It is refreshed while a task in the background keeps it up to date, usually with blocking queries. Its owner serves it at once.
//   - Otherwise it is only kept. Its owner first asks the servers with Cache.TryLive, and serves the entry only if none answers.
//
// An entry that is not empty keeps its task for as long as it is in the cache. Otherwise a pause of the servers would bring back data that
// was replaced before it. Only an empty entry loses its task when it is idle, or when there are too many.
//
// The cache drops an entry only when it is out of memory, or after KeepFor without use. It does not look into the values, so its owner
// drops those that the token may not see any more.
package refresh

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"lictor/internal/sleep"
)

// KeepFor is how long an entry is kept after its last use.
const KeepFor = 72 * time.Hour

const (
	// entryBytes is the memory that the cache itself needs for an entry.
	entryBytes = 512
	// taskBytes is the memory of a task: its goroutine, and its call or stream.
	taskBytes = 16 << 10
	// protectedFor is how long after its last use an empty entry does not lose its task to another entry. Without it, a program that polls
	// more names than there are tasks would start and stop a task with each request.
	protectedFor = 15 * time.Second
	// sweepEvery is how often the cache looks for idle and expired entries.
	sweepEvery = time.Minute
)

// The reasons for which the cache itself drops an entry.
var (
	ErrDropped = errors.New("the cache entry was dropped")
	ErrNoRoom  = errors.New("the cache has no room for the entry")
)

// Config configures a Cache.
type Config struct {
	// Bytes is the memory of the cache. A quarter of it is for the tasks of empty entries, unless IdleAfter is 0.
	Bytes int
	// IdleAfter is how long an empty entry is refreshed after its last use. It is 0 for a cache that refreshes nothing.
	IdleAfter time.Duration
	// IsMemoryShort bounds the tasks of the other entries: while it returns true, a new entry evicts one, and idle entries give way to
	// the agent's other work. It may be nil.
	IsMemoryShort func() bool
	// OnFull is called when an entry that is not empty was dropped for lack of memory. It may be nil.
	OnFull func()
	// OnSweep is called every minute while the cache is in use, with the number of entries that have expired. It may be nil.
	OnSweep func(expired int)
}

// Size describes the key and the value of an entry.
type Size struct {
	Bytes int
	// Empty means that the value only says that nothing was found. Anyone can ask for any number of names that do not exist, so an
	// empty entry never takes memory from one that is not empty.
	Empty bool
}

// Entry is a value in a Cache. Key and Value never change, so a value that is refreshed must be a pointer.
type Entry[K comparable, V any] struct {
	Key   K
	Value V

	ctx         context.Context // ends when the entry is dropped, with the reason as its cause
	cancel      context.CancelCauseFunc
	isRefreshed atomic.Bool

	// Cache.mu guards these fields.
	size      Size // includes entryBytes
	lastUsed  time.Time
	holders   int
	stopTask  context.CancelFunc
	stoppedAt time.Time
	inQueue   *list.Element // in Cache.queueOf; nil while the entry is held
	inTasks   *list.Element // in Cache.emptyTasks; nil unless the entry is empty, has a task, and is not held
}

// IsRefreshed reports whether the entry has a task.
func (e *Entry[K, V]) IsRefreshed() bool { return e.isRefreshed.Load() }

// Dropped returns a channel that is closed when the entry is dropped.
func (e *Entry[K, V]) Dropped() <-chan struct{} { return e.ctx.Done() }

// Err returns why the entry was dropped, or nil while it is in the cache.
func (e *Entry[K, V]) Err() error { return context.Cause(e.ctx) }

// Cache is safe for concurrent use. It never calls its owner while it holds its lock.
type Cache[K comparable, V any] struct {
	cfg        Config
	entryLimit int // in bytes, for all entries
	taskLimit  int // the length of emptyTasks

	mu      sync.Mutex // guards the fields below
	entries map[K]*Entry[K, V]
	// The lists have the entries that nobody holds, the most recently used one first.
	filled, empty, emptyTasks list.List
	bytes, emptyBytes         int
	users                     int             // callers of Use that have not called done
	ctx                       context.Context // ends with the last user
	stop                      context.CancelFunc
	live                      liveReads

	tasks sync.WaitGroup
}

// New returns an empty cache.
func New[K comparable, V any](cfg Config) *Cache[K, V] {
	c := &Cache[K, V]{cfg: cfg, entryLimit: cfg.Bytes, entries: map[K]*Entry[K, V]{}}
	c.live.destinations = map[string]*destination{}
	if cfg.IdleAfter > 0 {
		c.entryLimit, c.taskLimit = cfg.Bytes-cfg.Bytes/4, cfg.Bytes/4/taskBytes
	}
	return c
}

// Use permits work in the background until done is called. The last call of done clears the cache and waits for that work.
func (c *Cache[K, V]) Use() (done func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.users++
	if c.users == 1 {
		ctx, stop := context.WithCancel(context.Background())
		c.ctx, c.stop = ctx, stop
		c.tasks.Go(func() {
			for sleep.Tick(ctx, sweepEvery) {
				c.sweep()
			}
		})
		if c.cfg.IsMemoryShort != nil {
			c.tasks.Go(func() { c.giveWay(ctx) })
		}
	}
	return func() {
		c.mu.Lock()
		c.users--
		isLast := c.users == 0
		if isLast {
			c.clearLocked()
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

// Get returns the entry of key, or nil, and records that it is used now.
func (c *Cache[K, V]) Get(key K, now time.Time) *Entry[K, V] {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[key]
	if e == nil {
		return nil
	}
	e.lastUsed = now
	if e.inQueue != nil {
		c.queueOf(e).MoveToFront(e.inQueue)
	}
	if e.inTasks != nil {
		c.emptyTasks.MoveToFront(e.inTasks)
	}
	return e
}

// Add drops the entry of key, and adds one that is not refreshed. If there is no room, the new entry is dropped with ErrNoRoom.
func (c *Cache[K, V]) Add(key K, value V, size Size) *Entry[K, V] {
	e := &Entry[K, V]{Key: key, Value: value, lastUsed: time.Now()}
	e.ctx, e.cancel = context.WithCancelCause(context.Background())
	c.mu.Lock()
	e.size.Empty = true
	if old := c.entries[key]; old != nil {
		e.size.Empty = old.size.Empty // an entry that replaces another is not new
		c.dropLocked(old, ErrDropped)
	}
	c.entries[key] = e
	e.inQueue = c.queueOf(e).PushFront(e)
	isFull := c.resizeLocked(e, size)
	c.mu.Unlock()
	c.reportIf(isFull)
	return e
}

// Resize records the new size of an entry, and drops entries until all fit. It ignores a dropped entry.
func (c *Cache[K, V]) Resize(e *Entry[K, V], size Size) {
	c.mu.Lock()
	isFull := e.Err() == nil && c.resizeLocked(e, size)
	c.mu.Unlock()
	c.reportIf(isFull)
}

func (c *Cache[K, V]) reportIf(isFull bool) {
	if isFull && c.cfg.OnFull != nil {
		c.cfg.OnFull()
	}
}

// resizeLocked is Resize. It reports whether it has evicted an entry that was not empty, and had not expired.
func (c *Cache[K, V]) resizeLocked(e *Entry[K, V], size Size) (isFull bool) {
	size.Bytes += entryBytes
	if size.Bytes > c.entryLimit {
		c.dropLocked(e, ErrNoRoom)
		return !size.Empty
	}
	isNew := e.size.Empty && !size.Empty
	changesQueue := e.inQueue != nil && size.Empty != e.size.Empty
	if changesQueue {
		c.queueOf(e).Remove(e.inQueue)
	}
	c.setSizeLocked(e, size)
	if changesQueue {
		e.inQueue = c.queueOf(e).PushFront(e)
		c.countTaskLocked(e)
	}
	if isNew && c.surplusLocked() > 0 {
		c.dropLocked(leastRecent(&c.filled, e), ErrDropped)
		isFull = true
	}
	for c.bytes > c.entryLimit || c.emptyBytes > c.entryLimit/4 {
		victim := leastRecent(&c.empty, e)
		if victim == nil && (size.Empty || c.bytes <= c.entryLimit) {
			break // e stays until another entry needs the room
		}
		if victim == nil {
			victim = leastRecent(&c.filled, e)
		}
		if victim == nil { // all other entries are held
			c.dropLocked(e, ErrNoRoom)
			return true
		}
		isFull = isFull || !victim.size.Empty && time.Since(victim.lastUsed) < KeepFor
		c.dropLocked(victim, ErrDropped)
	}
	return isFull
}

func (c *Cache[K, V]) setSizeLocked(e *Entry[K, V], size Size) {
	if e.size.Empty {
		c.emptyBytes -= e.size.Bytes
	}
	if size.Empty {
		c.emptyBytes += size.Bytes
	}
	c.bytes += size.Bytes - e.size.Bytes
	e.size = size
}

// queueOf returns the list from which e is evicted.
func (c *Cache[K, V]) queueOf(e *Entry[K, V]) *list.List {
	if e.size.Empty {
		return &c.empty
	}
	return &c.filled
}

// leastRecent returns the last entry of a list other than except, or nil.
func leastRecent[K comparable, V any](entries *list.List, except *Entry[K, V]) *Entry[K, V] {
	for element := entries.Back(); element != nil; element = element.Prev() {
		if e := element.Value.(*Entry[K, V]); e != except {
			return e
		}
	}
	return nil
}

// Hold records that a caller waits for the entry, until it calls Release. A held entry keeps its task, and is not evicted for another
// entry. Its task does not count against the cache's memory, because the caller would otherwise need a call of its own.
func (c *Cache[K, V]) Hold(e *Entry[K, V]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e.holders++
	c.unlistLocked(e)
}

// Release ends a Hold.
func (c *Cache[K, V]) Release(e *Entry[K, V]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e.holders--
	if e.holders > 0 || e.Err() != nil {
		return
	}
	e.lastUsed = time.Now()
	e.inQueue = c.queueOf(e).PushFront(e)
	c.countTaskLocked(e)
}

func (c *Cache[K, V]) unlistLocked(e *Entry[K, V]) {
	if e.inQueue != nil {
		c.queueOf(e).Remove(e.inQueue)
	}
	e.inQueue = nil
	c.uncountTaskLocked(e)
}

// Drop removes an entry, unless it was dropped before. e.Err then returns reason.
func (c *Cache[K, V]) Drop(e *Entry[K, V], reason error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e.Err() == nil {
		c.dropLocked(e, reason)
	}
}

func (c *Cache[K, V]) dropLocked(e *Entry[K, V], reason error) {
	e.cancel(reason) // also ends the task
	e.isRefreshed.Store(false)
	c.unlistLocked(e)
	c.setSizeLocked(e, Size{})
	delete(c.entries, e.Key)
}

// Clear drops all entries.
func (c *Cache[K, V]) Clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clearLocked()
}

func (c *Cache[K, V]) clearLocked() {
	for _, e := range c.entries {
		c.dropLocked(e, ErrDropped)
	}
}

// sweep stops the tasks of empty entries that are idle, and drops the entries that have expired.
func (c *Cache[K, V]) sweep() {
	c.mu.Lock()
	c.forEachUnusedLocked(&c.emptyTasks, c.cfg.IdleAfter, c.stopTaskLocked)
	before := len(c.entries)
	for _, queue := range []*list.List{&c.filled, &c.empty} {
		c.forEachUnusedLocked(queue, KeepFor, func(e *Entry[K, V]) { c.dropLocked(e, ErrDropped) })
	}
	expired := before - len(c.entries)
	c.live.forgetQuiet()
	c.mu.Unlock()
	if c.cfg.OnSweep != nil {
		c.cfg.OnSweep(expired)
	}
}

// forEachUnusedLocked calls remove for the entries of a list that were not used for the given time. remove must take them off the list.
func (c *Cache[K, V]) forEachUnusedLocked(entries *list.List, unusedFor time.Duration, remove func(*Entry[K, V])) {
	for {
		e := leastRecent[K, V](entries, nil)
		if e == nil || time.Since(e.lastUsed) < unusedFor {
			return
		}
		remove(e)
	}
}

// Size returns the number of entries, and their size in bytes.
func (c *Cache[K, V]) Size() (entries, bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.entries), c.bytes
}
