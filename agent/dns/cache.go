package dns

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"lictor/rpc/refresh"
	"lictor/rpc/wire"
)

// This file caches the results of lookups, one entry for each. An entry stays current in one of three ways:
//   - On a server, the entry is valid until the state store signals a change (data.watch).
//   - On a client agent with use_cache, blocking queries update the entry (Server.refreshEntry).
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
	refreshSlack    = 15 * time.Second // added to its timeout
	refreshMaxPause = 30 * time.Second // after repeated errors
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
type cacheEntry = refresh.Entry[key, *atomic.Pointer[data]]

// cache keeps the results of lookups. The size of an entry is its number of instances.
type cache struct {
	entries *refresh.Cache[key, *atomic.Pointer[data]]
	storing sync.Mutex // held while new data is compared with the stored data, and replaces it
}

func newCache() *cache {
	limits := refresh.Config{MaxEntries: maxEntries, MaxSize: maxInstances, MaxRefreshed: maxRefreshed, MaxPause: refreshMaxPause}
	return &cache{entries: refresh.New[key, *atomic.Pointer[data]](limits)}
}

// get returns the cached data for k, or nil.
func (c *cache) get(k key, now time.Time) *data {
	if entry := c.entries.Get(k, now); entry != nil {
		return entry.Value.Load()
	}
	return nil
}

// put stores d. If query is not nil, it keeps the entry up to date in the background. If that is not possible, because the server does
// not run or has too many such entries, put stores nothing.
func (c *cache) put(k key, d *data, now time.Time, query refresh.Query[key, *atomic.Pointer[data]]) {
	c.storing.Lock()
	defer c.storing.Unlock()
	if old := c.entries.Get(k, now); old != nil && old.IsRefreshed() && old.Value.Load().settings == d.settings {
		c.replaceLocked(old, nil, d) // keep the entry, so that its blocking query goes on
		return
	}
	latest := new(atomic.Pointer[data])
	latest.Store(d)
	c.entries.Add(k, latest, len(d.instances), now, query)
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
		entry.Value.Store(d)
		c.entries.SetSize(entry, len(d.instances))
	}
}

// refreshEntry waits for a change with one blocking query, and stores the new data in the entry. It is a refresh.Query.
func (s *Server) refreshEntry(ctx context.Context, entry *cacheEntry) (hasChanged bool, err error) {
	oldData := entry.Value.Load()
	query := readOptions{minIndex: oldData.index, rights: oldData.rights, wait: refreshWait}
	if oldData.unreachableSince.Load() != 0 {
		query = readOptions{} // do not wait for the old index: the servers may come back with an older state
	}
	callCtx, cancel := context.WithTimeout(ctx, refreshWait+refreshWait/16+refreshSlack) // servers add up to 1/16 as jitter
	defer cancel()
	d, err := s.fetch(callCtx, oldData.settings, entry.Key, query)
	switch {
	case ctx.Err() != nil:
		return false, ctx.Err()
	case wire.RefusedByACLs(err):
		// The token was refused, so the data that was read with it must not be served any more.
		s.cache.entries.Drop(entry, err)
		return false, err
	case err != nil:
		oldData.unreachableSince.CompareAndSwap(0, s.now().UnixNano())
		return false, err
	}
	s.cache.replace(entry, oldData, d) // even if the index is the same: the token's permissions may have changed
	return d.index != oldData.index, nil
}
