package dns

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file caches the results of lookups, one slot for each. On a server, a slot is valid until the state store
// signals a change. On a client agent with use_cache, a blocking query keeps the slot up to date. Without use_cache, a
// server confirms the slot for each query: see Server.update.

// Limits of the cache. A query adds a slot only for a name that exists, because anyone can ask for any number of names
// that do not. A client that asks for every existing name and tag can fill the cache, but then each new slot evicts
// another.
const (
	maxSlots     = 2048
	maxInstances = 1 << 15 // in all slots together; a service with more instances is still cached, by itself
	maxRefreshed = 256     // slots that are kept up to date by blocking queries
	slotIdle     = 10 * time.Minute

	refreshWait     = time.Minute      // duration of one blocking query
	refreshSlack    = 15 * time.Second // added to its timeout; also how long an unused slot is safe from dropIdleLocked
	refreshPause    = time.Second      // after an answer without changes, and after the first error
	refreshMaxPause = 30 * time.Second
)

// key identifies a lookup. Its texts are in lower case.
type key struct {
	form form // formNode or formService
	dc   string
	text string // the name of the node or the service
	tag  string
}

// data is the result of a lookup, with the records made from it. Only its last group of
// fields changes.
type data struct {
	gen         *generation
	node        *wire.Node              // nil if there is none
	below       bool                    // set if node is nil, but other nodes have names below this name
	instances   []wire.CheckServiceNode // only healthy ones
	registered  int                     // number of instances, healthy or not
	sorted      bool                    // answers keep the order of the instances
	watch       []<-chan struct{}       // only for data from this server's own state; one is closed when the data may have changed
	rights      uint64                  // the rights that the data was read with: State.Rights if watch is set, else wire.QueryMeta.Rights
	lastContact time.Duration           // age of the server's state when it answered
	index       uint64
	epoch       uint64 // the same epoch and index mean the same instances; 0 if the server makes no such promise

	confirmedAt      atomic.Int64                   // when servers last confirmed the data, in Unix nanoseconds
	unreachableSince atomic.Int64                   // when servers stopped answering, in Unix nanoseconds; 0 while they answer
	sets             [2][kindCount]lazy[*recordSet] // by zone.index and recordKind
	tagEnds          lazy[map[string]bool]          // see hasTagBelow
	ports            lazy[map[string]*data]         // see withPort
}

func (d *data) empty() bool { return d.node == nil && len(d.instances) == 0 }

// exists reports whether the catalog has the node or the service, even if no instance is healthy.
func (d *data) exists() bool { return d.node != nil || d.registered > 0 }

// confirmable reports whether a server can confirm that d is still current, so that it need not send the data again.
func (d *data) confirmable() bool { return d.epoch != 0 && d.exists() }

// lazy is a value that is computed when a query first needs it. Concurrent queries wait for that computation.
type lazy[T any] struct {
	once  sync.Once
	value T
}

func (l *lazy[T]) get(compute func() T) T {
	l.once.Do(func() { l.value = compute() })
	return l.value
}

// changed reports whether the source has announced a change.
func (d *data) changed() bool {
	for _, ch := range d.watch {
		select {
		case <-ch:
			return true
		default:
		}
	}
	return false
}

// slot is one entry of the cache.
type slot struct {
	key
	data     atomic.Pointer[data]
	lastUsed atomic.Int64       // Unix seconds
	refresh  context.CancelFunc // stops the task that keeps the slot up to date; nil if there is no such task
}

// cache keeps the results of lookups.
type cache struct {
	mu        sync.RWMutex // guards the fields below
	slots     map[key]*slot
	instances int             // the number of instances in all slots
	refreshed int             // the number of slots that a task keeps up to date
	ctx       context.Context // nil unless run is active

	tasks sync.WaitGroup
}

func newCache() *cache { return &cache{slots: map[key]*slot{}} }

// run allows slots to be kept up to date in the background. stop ends this and waits for
// the background tasks.
func (c *cache) run(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	c.mu.Lock()
	c.ctx = ctx
	c.mu.Unlock()
	return func() {
		c.mu.Lock()
		c.ctx = nil
		c.mu.Unlock()
		c.clear()
		cancel()
		c.tasks.Wait()
	}
}

// get returns the cached data for k, or nil.
func (c *cache) get(k key, now time.Time) *data {
	c.mu.RLock()
	sl := c.slots[k]
	c.mu.RUnlock()
	if sl == nil {
		return nil
	}
	if sec := now.Unix(); sl.lastUsed.Load() != sec {
		sl.lastUsed.Store(sec)
	}
	return sl.data.Load()
}

// put stores d. If refresh is not nil, it runs in the background until the slot is dropped, and keeps the slot up to date. If no such
// task can be started, because the cache does not run or has too many tasks, put stores nothing.
func (c *cache) put(k key, d *data, now time.Time, refresh func(context.Context, *slot)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	sl := c.slots[k]
	reusable := sl != nil && sl.refresh != nil && sl.data.Load().gen == d.gen
	if sl != nil && !reusable {
		c.dropLocked(sl) // no task keeps it up to date, or the settings have changed
		sl = nil
	}
	if sl != nil {
		c.replaceLocked(sl, nil, d)
		return
	}
	if refresh != nil {
		if c.ctx == nil {
			return
		}
		if c.refreshed >= maxRefreshed && !c.dropIdleLocked(now) {
			return
		}
	}
	sl = &slot{key: k}
	sl.data.Store(d)
	sl.lastUsed.Store(now.Unix())
	c.slots[k] = sl
	c.instances += len(d.instances)
	if refresh != nil {
		var ctx context.Context
		ctx, sl.refresh = context.WithCancel(c.ctx)
		c.refreshed++
		c.tasks.Go(func() { refresh(ctx, sl) })
	}
	c.shrinkLocked(sl)
}

// replace stores d for the task that keeps sl up to date. That task has waited for a
// change of old.
func (c *cache) replace(sl *slot, old, d *data) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.slots[sl.key] == sl {
		c.replaceLocked(sl, old, d)
	}
}

// replaceLocked stores d in sl. If another lookup has replaced old in the meantime, it
// does so only if d is not older than the data in sl.
func (c *cache) replaceLocked(sl *slot, old, d *data) {
	current := sl.data.Load()
	if current != old && d.index < current.index {
		return
	}
	c.instances += len(d.instances) - len(current.instances)
	sl.data.Store(d)
	c.shrinkLocked(sl)
}

// shrinkLocked drops arbitrary slots, but never keep, until the cache is within its limits.
func (c *cache) shrinkLocked(keep *slot) {
	for _, sl := range c.slots {
		if len(c.slots) <= maxSlots && c.instances <= maxInstances {
			return
		}
		if sl != keep {
			c.dropLocked(sl)
		}
	}
}

// dropIdleLocked drops one slot that is kept up to date but was not used lately. It
// returns false if there is none.
func (c *cache) dropIdleLocked(now time.Time) bool {
	for _, sl := range c.slots {
		if sl.refresh != nil && now.Unix()-sl.lastUsed.Load() > int64(refreshSlack/time.Second) {
			c.dropLocked(sl)
			return true
		}
	}
	return false
}

func (c *cache) dropLocked(sl *slot) {
	delete(c.slots, sl.key)
	c.instances -= len(sl.data.Load().instances)
	if sl.refresh != nil {
		c.refreshed--
		sl.refresh()
	}
}

// dropIf drops the slots for which unwanted returns true.
func (c *cache) dropIf(unwanted func(*slot) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, sl := range c.slots {
		if unwanted(sl) {
			c.dropLocked(sl)
		}
	}
}

// expire drops the slots that were not used for slotIdle.
func (c *cache) expire(now time.Time) {
	c.dropIf(func(sl *slot) bool { return now.Unix()-sl.lastUsed.Load() > int64(slotIdle/time.Second) })
}

func (c *cache) clear() { c.dropIf(func(*slot) bool { return true }) }

// keepFresh waits for changes with blocking queries, and stores the new data in the slot.
func (s *Server) keepFresh(ctx context.Context, sl *slot) {
	pause := refreshPause
	for {
		old := sl.data.Load()
		query := read{after: old.index, rights: old.rights, wait: refreshWait}
		if old.unreachableSince.Load() != 0 {
			query = read{} // the servers may come back with an older state
		}
		call, cancel := context.WithTimeout(ctx, refreshWait+refreshWait/16+refreshSlack)
		d, err := s.fetch(call, old.gen, sl.key, query)
		cancel()
		if ctx.Err() != nil {
			return
		}
		wait := time.Duration(0)
		switch {
		case wire.RefusedByACLs(err):
			// The token was refused, so the data that was read with it must not be served any more.
			s.cache.dropIf(func(other *slot) bool { return other == sl })
			return
		case err != nil:
			old.unreachableSince.CompareAndSwap(0, s.now().UnixNano())
			wait = pause/2 + rand.N(pause/2)
			pause = min(2*pause, refreshMaxPause)
		default:
			s.cache.replace(sl, old, d) // even if the index is the same: the token's permissions may have changed
			pause = refreshPause
			if d.index == old.index {
				wait = refreshPause // in case the server does not block
			}
		}
		if !sleep.For(ctx, wait) {
			return
		}
	}
}
