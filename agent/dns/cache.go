package dns

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"lictor/internal/limit"
	"lictor/internal/memory"
	"lictor/internal/refresh"
	"lictor/rpc/wire"
)

// This file caches the results of lookups, one entry for each. An entry stays current in one of three ways:
//   - On a server, the entry is valid until the state store signals a change (data.watch).
//   - On a client agent with use_cache, blocking queries update the entry (Server.refreshEntry). An entry without such queries, as for
//     a name that does not exist, is only for outages (outage.go).
//   - On a client agent without use_cache, a server confirms the entry for each query (Server.update).

const (
	refreshIdleAfter = 10 * time.Minute // an entry whose name has disappeared is refreshed for this long after its last use
	refreshWait      = time.Minute      // duration of one blocking query
	refreshSlack     = 15 * time.Second // added to its timeout
	refreshMaxPause  = 30 * time.Second // after repeated errors
)

// key identifies a lookup. Its texts are in lower case.
type key struct {
	form form // formNode or formService; for the others, see outage.go
	dc   string
	text string // the name of the node or the service
	tag  string
}

// data is the result of a lookup, with the records made from it. It is immutable, except for
// its atomic and lazy fields.
type data struct {
	settings      *generation             // the version of the DNS settings that instances and the records are for
	node          *wire.Node              // nil if there is none
	hasNodesBelow bool                    // set if node is nil, but another node's name ends in a dot and this name
	instances     []wire.CheckServiceNode // only healthy ones
	registered    []wire.CheckServiceNode // all instances, healthy or not
	reply         any                     // for a lookup that is not of a node or a service: see outage.go
	sorted        bool                    // answers keep the order of the instances
	watch         []<-chan struct{}       // only for data from this server's own state; one is closed when the data may have changed
	rights        uint64                  // the permissions that it was read with: State.Rights if watch is set, else wire.QueryMeta.Rights
	lastContact   time.Duration           // age of the server's state when it answered
	index         uint64
	epoch         uint64 // the same epoch and index mean the same instances; 0 if the server makes no such promise

	usage *usage // nil unless the data, or the data that it is derived from, is in the cache

	confirmedAt      atomic.Int64                   // when servers last confirmed the data, in Unix nanoseconds
	unreachableSince atomic.Int64                   // when servers stopped answering, in Unix nanoseconds; 0 while they answer
	sets             [2][kindCount]lazy[*recordSet] // by zone.index and recordKind
	tagSuffixes      lazy[map[string]bool]          // every part of an instance's tag that follows a dot; see hasTagBelow
	ports            lazy[map[string]*data]         // by port name, the instances that have that port; see withPort
	native           lazy[*data]                    // the instances that NAME.connect selects
}

func (d *data) empty() bool { return d.node == nil && len(d.instances) == 0 }

// exists reports whether the catalog has the node or the service, even if no instance is healthy.
func (d *data) exists() bool { return d.node != nil || len(d.registered) > 0 }

// confirmable reports whether a server can confirm that d is still current, so that it need not send the data again.
func (d *data) confirmable() bool { return d.epoch != 0 && d.exists() }

// under returns the same result for other settings, without records.
func (d *data) under(g *generation) *data {
	next := &data{
		settings: g, node: d.node, hasNodesBelow: d.hasNodesBelow, registered: d.registered, reply: d.reply,
		instances: healthy(d.registered, g.OnlyPassing),
		watch:     d.watch, rights: d.rights, lastContact: d.lastContact, index: d.index, epoch: d.epoch,
	}
	next.confirmedAt.Store(d.confirmedAt.Load())
	next.unreachableSince.Store(d.unreachableSince.Load())
	return next
}

// derive returns data with some of the instances of d. Its records count as memory of d.
func (d *data) derive(instances []wire.CheckServiceNode) *data {
	d.usage.add(dataBytes + cap(instances)*instanceBytes)
	return &data{settings: d.settings, instances: instances, usage: d.usage}
}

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

// Sizes in bytes, without what the values refer to.
const (
	dataBytes     = int(unsafe.Sizeof(data{}))
	instanceBytes = int(unsafe.Sizeof(wire.CheckServiceNode{}))
)

// usage counts the memory of cached data, which grows as questions need its records. cache.storing guards it.
type usage struct {
	cache *cache
	entry *cacheEntry
	size  refresh.Size
}

// add counts more memory. It does nothing if u is nil.
func (u *usage) add(bytes int) {
	if u == nil {
		return
	}
	u.cache.storing.Lock()
	defer u.cache.storing.Unlock()
	u.size.Bytes += bytes
	if u.entry.Value.Load().usage == u {
		u.cache.entries.Resize(u.entry, u.size)
	}
}

// sizeOf returns the size of an entry whose data has no records yet.
func sizeOf(d *data) refresh.Size {
	const watchBytes, queryNameBytes = 128, 256 // the texts of a key are parts of the name in a question
	size := refresh.Size{Empty: !d.exists()}
	size.Bytes = dataBytes + queryNameBytes + len(d.watch)*watchBytes + cap(d.instances)*instanceBytes +
		memory.SizeOf(d.node) + memory.SizeOfList(d.registered)
	if d.reply != nil {
		size.Bytes, size.Empty = size.Bytes+memory.SizeOf(d.reply), !isFound(d.reply)
	}
	return size
}

// cacheEntry has the latest result of one lookup.
type cacheEntry = refresh.Entry[key, *atomic.Pointer[data]]

// cache keeps the results of lookups.
type cache struct {
	entries *refresh.Cache[key, *atomic.Pointer[data]]
	storing sync.Mutex // held while new data is compared with the stored data, and replaces it
}

func (s *Server) newCache() *cache {
	onFull := func() {
		if s.settings.Load().UseCache { // otherwise the cache only saves work
			s.cfg.Limits.Refused(limit.DNSCache, nil)
		}
	}
	cfg := refresh.Config{
		Bytes: cmp.Or(s.cfg.CacheBytes, memory.DNSCache.Bytes()), IdleAfter: refreshIdleAfter, IsMemoryShort: memory.IsShort, OnFull: onFull,
	}
	return &cache{entries: refresh.New[key, *atomic.Pointer[data]](cfg)}
}

// get returns the cached data for a query, or nil, and whether blocking queries keep it up to date.
func (c *cache) get(q *query, k key) (_ *data, isRefreshed bool) {
	entry := c.entries.Get(k, q.start)
	if entry == nil {
		return nil, false
	}
	d := entry.Value.Load()
	switch {
	case d.settings == q.settings:
	case d.settings.token != q.settings.token:
		return nil, false
	default:
		next := d.under(q.settings)
		c.storing.Lock()
		defer c.storing.Unlock()
		if entry.Value.Load() == d {
			c.storeLocked(entry, next)
		}
		d = next
	}
	return d, entry.IsRefreshed()
}

// put stores d, which no other goroutine may use yet, and returns its entry.
func (c *cache) put(k key, d *data) *cacheEntry {
	c.storing.Lock()
	defer c.storing.Unlock()
	entry := c.entries.Get(k, time.Now())
	if entry != nil && entry.IsRefreshed() && entry.Value.Load().settings.token == d.settings.token {
		c.replaceLocked(entry, nil, d) // keep the entry, so that its blocking query goes on
		return entry
	}
	d.usage = &usage{cache: c, size: sizeOf(d)}
	latest := new(atomic.Pointer[data])
	latest.Store(d)
	d.usage.entry = c.entries.Add(k, latest, d.usage.size)
	return d.usage.entry
}

// replace stores d in entry, unless the entry has newer data. outdated is the data that d is known to follow, or nil. That data is
// replaced even if d has a lower index, because the servers may have come back with an older state.
func (c *cache) replace(entry *cacheEntry, outdated, d *data) {
	c.storing.Lock()
	defer c.storing.Unlock()
	c.replaceLocked(entry, outdated, d)
}

func (c *cache) replaceLocked(entry *cacheEntry, outdated, d *data) {
	if current := entry.Value.Load(); current == outdated || d.index >= current.index {
		c.storeLocked(entry, d)
	}
}

func (c *cache) storeLocked(entry *cacheEntry, d *data) {
	d.usage = &usage{cache: c, entry: entry, size: sizeOf(d)}
	entry.Value.Store(d)
	c.entries.Resize(entry, d.usage.size)
}

// keepFresh starts the blocking queries for an entry.
func (s *Server) keepFresh(entry *cacheEntry) {
	s.cache.entries.Refresh(entry, func(ctx context.Context) {
		refresh.Repeat(ctx, refreshMaxPause, func() (bool, error) { return s.refreshEntry(ctx, entry) })
	})
}

// refreshEntry waits for a change with one blocking query, and stores the new data in the entry.
func (s *Server) refreshEntry(ctx context.Context, entry *cacheEntry) (hasChanged bool, err error) {
	oldData, g := entry.Value.Load(), s.settings.Load()
	if !g.UseCache || g.token != oldData.settings.token { // the lookup has outlasted a reload
		s.cache.entries.Drop(entry, refresh.ErrDropped)
		return false, refresh.ErrDropped
	}
	query := readOptions{minIndex: oldData.index, rights: oldData.rights, wait: refreshWait}
	if oldData.unreachableSince.Load() != 0 {
		query = readOptions{} // do not wait for the old index: the servers may come back with an older state
	}
	callCtx, cancel := context.WithTimeout(ctx, refreshWait+refreshWait/16+refreshSlack) // servers add up to 1/16 as jitter
	defer cancel()
	d, err := s.fetch(callCtx, g, entry.Key, query)
	switch {
	case ctx.Err() != nil:
		return false, ctx.Err()
	case err != nil:
		s.dropIfRefused(entry.Key, err)
		entry.Value.Load().unreachableSince.CompareAndSwap(0, s.now().UnixNano())
		return false, err
	}
	s.cache.replace(entry, oldData, d) // even if the index is the same: the token's permissions may have changed
	return d.index != oldData.index, nil
}
