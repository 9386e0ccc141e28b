package dns

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file caches the results of lookups, one entry for each. An entry stays current in one of three ways:
//   - On a server, the entry is valid until the state store signals a change (data.watch).
//   - On a client agent with use_cache, a refresh task updates the entry with blocking queries (Server.keepFresh).
//   - On a client agent without use_cache, a server confirms the entry for each query (Server.update).

// Limits of the cache. A query adds an entry only for a name that exists, because anyone can ask for any number of names
// that do not. A client that asks for every existing name and tag can fill the cache, but then each new entry evicts
// another.
const (
	maxEntries       = 2048
	maxInstances     = 1 << 15 // in all entries together; a service with more instances is still cached, by itself
	maxRefreshed     = 256     // entries that are kept up to date by blocking queries
	entryIdleTimeout = 10 * time.Minute

	refreshWait     = time.Minute      // duration of one blocking query
	refreshSlack    = 15 * time.Second // added to its timeout; also how long an unused entry is safe from dropIdleLocked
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

// data is the result of a lookup, with the records made from it. It is immutable, except for
// its atomic and lazy fields.
type data struct {
	settings      *generation             // the version of the DNS settings at the lookup; only queries with the same version use the data
	node          *wire.Node              // nil if there is none
	hasNodesBelow bool                    // set if node is nil, but another node's name ends in a dot and this name
	instances     []wire.CheckServiceNode // only healthy ones
	registered    int                     // number of instances, healthy or not
	sorted        bool                    // answers keep the order of the instances
	watch         []<-chan struct{}       // only for data from this server's own state; one is closed when the data may have changed
	rights        uint64                  // identifies the ACL permissions that the data was read with: State.Rights if watch is set, else wire.QueryMeta.Rights
	lastContact   time.Duration           // age of the server's state when it answered
	index         uint64
	epoch         uint64 // the same epoch and index mean the same instances; 0 if the server makes no such promise

	confirmedAt      atomic.Int64                   // when servers last confirmed the data, in Unix nanoseconds
	unreachableSince atomic.Int64                   // when servers stopped answering, in Unix nanoseconds; 0 while they answer
	sets             [2][kindCount]lazy[*recordSet] // by zone.index and recordKind
	tagSuffixes      lazy[map[string]bool]          // every part of an instance's tag that follows a dot; see hasTagBelow
	ports            lazy[map[string]*data]         // by port name, the instances that have that port; see withPort
	native           lazy[*data]                    // the instances that NAME.connect selects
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

// changed reports whether this server's state store has signaled a change since d was read. It is always false without d.watch.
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

// cacheEntry has the latest result of one lookup.
type cacheEntry struct {
	key
	data        atomic.Pointer[data]
	lastUsed    atomic.Int64       // Unix seconds
	stopRefresh context.CancelFunc // stops the task that keeps the entry up to date; nil if there is no such task
}

// cache keeps the results of lookups.
type cache struct {
	mu        sync.RWMutex // guards the fields below
	entries   map[key]*cacheEntry
	instances int             // the number of instances in all entries
	refreshed int             // the number of entries that a task keeps up to date
	ctx       context.Context // nil unless run is active

	tasks sync.WaitGroup
}

func newCache() *cache { return &cache{entries: map[key]*cacheEntry{}} }

// run allows entries to be kept up to date in the background. stop ends this and waits for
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
	entry := c.entries[k]
	c.mu.RUnlock()
	if entry == nil {
		return nil
	}
	if sec := now.Unix(); entry.lastUsed.Load() != sec {
		entry.lastUsed.Store(sec)
	}
	return entry.data.Load()
}

// put stores d. If refresh is not nil, it runs in the background until the entry is dropped, and keeps the entry up to date. If no such
// task can be started, because the cache does not run or has too many tasks, put stores nothing.
func (c *cache) put(k key, d *data, now time.Time, refresh func(context.Context, *cacheEntry)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.entries[k]; old != nil {
		hasRefreshTask := old.stopRefresh != nil
		if hasRefreshTask && old.data.Load().settings == d.settings {
			c.replaceUnlessOlderLocked(old, d) // keep the entry, so that its task goes on
			return
		}
		c.dropLocked(old)
	}
	if refresh != nil {
		if c.ctx == nil {
			return
		}
		if c.refreshed >= maxRefreshed && !c.dropIdleLocked(now) {
			return
		}
	}
	entry := &cacheEntry{key: k}
	entry.data.Store(d)
	entry.lastUsed.Store(now.Unix())
	c.entries[k] = entry
	c.instances += len(d.instances)
	if refresh != nil {
		var ctx context.Context
		ctx, entry.stopRefresh = context.WithCancel(c.ctx)
		c.refreshed++
		c.tasks.Go(func() { refresh(ctx, entry) })
	}
	c.shrinkLocked(entry)
}

// replace stores the result d of the refresh task of entry. oldData is the data that the entry had when the task began to wait.
func (c *cache) replace(entry *cacheEntry, oldData, d *data) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.entries[entry.key] != entry: // the entry was dropped
	case entry.data.Load() == oldData:
		c.replaceLocked(entry, d) // even if d has a lower index: the servers may have come back with an older state
	default: // another lookup has stored its result while the task waited
		c.replaceUnlessOlderLocked(entry, d)
	}
}

func (c *cache) replaceUnlessOlderLocked(entry *cacheEntry, d *data) {
	if d.index >= entry.data.Load().index {
		c.replaceLocked(entry, d)
	}
}

func (c *cache) replaceLocked(entry *cacheEntry, d *data) {
	current := entry.data.Load()
	c.instances += len(d.instances) - len(current.instances)
	entry.data.Store(d)
	c.shrinkLocked(entry)
}

// shrinkLocked drops arbitrary entries until the cache is within its limits. It never drops the entry spared.
func (c *cache) shrinkLocked(spared *cacheEntry) {
	for _, entry := range c.entries {
		if len(c.entries) <= maxEntries && c.instances <= maxInstances {
			return
		}
		if entry != spared {
			c.dropLocked(entry)
		}
	}
}

// dropIdleLocked drops one entry that is kept up to date but was not used lately. It
// returns false if there is none.
func (c *cache) dropIdleLocked(now time.Time) bool {
	for _, entry := range c.entries {
		if entry.stopRefresh != nil && now.Unix()-entry.lastUsed.Load() > int64(refreshSlack/time.Second) {
			c.dropLocked(entry)
			return true
		}
	}
	return false
}

func (c *cache) dropLocked(entry *cacheEntry) {
	delete(c.entries, entry.key)
	c.instances -= len(entry.data.Load().instances)
	if entry.stopRefresh != nil {
		c.refreshed--
		entry.stopRefresh()
	}
}

// dropIf drops the entries for which unwanted returns true.
func (c *cache) dropIf(unwanted func(*cacheEntry) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, entry := range c.entries {
		if unwanted(entry) {
			c.dropLocked(entry)
		}
	}
}

// expire drops the entries that were not used for entryIdleTimeout.
func (c *cache) expire(now time.Time) {
	c.dropIf(func(entry *cacheEntry) bool {
		return now.Unix()-entry.lastUsed.Load() > int64(entryIdleTimeout/time.Second)
	})
}

func (c *cache) clear() { c.dropIf(func(*cacheEntry) bool { return true }) }

// keepFresh waits for changes with blocking queries, and stores the new data in the entry.
func (s *Server) keepFresh(ctx context.Context, entry *cacheEntry) {
	backoff := sleep.Backoff{First: refreshPause, Limit: refreshMaxPause}
	var pause time.Duration
	for {
		oldData := entry.data.Load()
		query := readOptions{minIndex: oldData.index, rights: oldData.rights, wait: refreshWait}
		if oldData.unreachableSince.Load() != 0 {
			query = readOptions{} // do not wait for the old index: the servers may come back with an older state
		}
		callCtx, cancel := context.WithTimeout(ctx, refreshWait+refreshWait/16+refreshSlack) // servers add up to 1/16 as jitter
		d, err := s.fetch(callCtx, oldData.settings, entry.key, query)
		cancel()
		if ctx.Err() != nil {
			return
		}
		wait := time.Duration(0)
		switch {
		case wire.RefusedByACLs(err):
			// The token was refused, so the data that was read with it must not be served any more.
			s.cache.dropIf(func(other *cacheEntry) bool { return other == entry })
			return
		case err != nil:
			oldData.unreachableSince.CompareAndSwap(0, s.now().UnixNano())
			pause = backoff.After(pause)
			wait = sleep.Jitter(pause, 0.5, 1)
		default:
			s.cache.replace(entry, oldData, d) // even if the index is the same: the token's permissions may have changed
			pause = 0
			if d.index == oldData.index {
				wait = refreshPause // in case the server does not block
			}
		}
		if !sleep.For(ctx, wait) {
			return
		}
	}
}
