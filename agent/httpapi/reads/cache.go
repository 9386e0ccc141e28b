package reads

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-metrics"
	"golang.org/x/time/rate"

	"lictor/internal/sleep"
	"lictor/rpc/refresh"
	"lictor/rpc/wire"
)

// This file has the cache for requests with ?cached. Blocking queries keep the answer of each entry fresh (see refresh.Cache). The
// exception is a Volatile read, whose answer has no index to wait on (see cache_volatile.go). If the servers are unreachable, an entry
// keeps its last answer.
//
// An answer must not outlive the rights with which it was read. So the token is part of the key, and an entry is dropped when the
// token's rights change on this agent, or when the servers refuse the token. A value named rights is a stamp: a number that changes
// when the rights of the token do. There are two stamps: this agent computes cachedRead.rights, and the servers report Meta.Rights with
// each answer.

// Limits of the agent's cache. Every new combination of parameters creates an entry, so a client can create as many as it likes
// (CVE-2020-13250). Beyond the limits, each new entry evicts the least recently used one.
const (
	CacheEntries = 256
	CacheBytes   = 32 << 20
	CacheAnswer  = CacheBytes / 4 // a larger answer is not kept
	CacheTTL     = 72 * time.Hour // after the last request for an entry
)

// RefreshMaxPause is the longest pause between two blocking queries of an entry, after repeated errors.
const RefreshMaxPause = time.Minute

// CacheConfig configures a Cache.
type CacheConfig struct {
	MaxQueryTime  time.Duration   // the wait time of the blocking queries that keep entries fresh
	ConfirmAfter  time.Duration   // how long the answer to a Volatile read is used without a check of its rights; 0: no limit
	AccessControl func() bool     // reports whether access control is on
	StopCtx       context.Context // ends when the agent stops; reads then no longer wait for a change
}

// NewCache returns an empty cache, without a limit on its rate.
func NewCache(cfg CacheConfig) *Cache {
	limits := refresh.Config{MaxEntries: CacheEntries, MaxSize: CacheBytes, MaxPause: RefreshMaxPause}
	c := &Cache{cfg: cfg, entries: refresh.New[string, *cachedRead](limits)}
	const noLimit, burst = 0, 1
	c.SetRate(noLimit, burst)
	return c
}

// SetRate limits how often per second the cache refreshes one entry. After a quiet time, it may refresh burst times at once.
// A perSecond of 0 means no limit.
func (c *Cache) SetRate(perSecond float64, burst int) {
	p := &fetchRate{rate.Inf, max(burst, 1)}
	if perSecond > 0 {
		p.limit = rate.Limit(perSecond)
	}
	c.fetchRate.Store(p)
}

// Size returns the number of entries, and their size in bytes.
func (c *Cache) Size() (entries, bytes int) { return c.entries.Size() }

// Cache keeps encoded answers for requests with ?cached, and refreshes them in the background with blocking queries. It works
// while at least one listener uses it. Otherwise, every read goes to the servers.
type Cache struct {
	cfg       CacheConfig
	fetchRate atomic.Pointer[fetchRate] // see SetRate
	entries   *refresh.Cache[string, *cachedRead]

	mu sync.Mutex // guards the fields of each cachedRead, and makes the lookup and the addition of an entry one step
}

// fetchRate is how often the cache may ask the servers for one entry.
type fetchRate struct {
	limit rate.Limit
	burst int
}

type (
	cacheEntry   = refresh.Entry[string, *cachedRead]
	refreshQuery = refresh.Query[string, *cachedRead]
)

// cachedRead is what the cache knows about one read.
type cachedRead struct {
	rights uint64 // identifies the rights that the token had on this agent when the entry was made

	answer    *Answer   // nil until the first answer
	fetchedAt time.Time // when answer was fetched
	lostAt    time.Time // when the servers stopped answering; zero if they answer
	resets    int       // counts the answers with a lower index than the one before, as after a restore, or with other rights
	// restoredAt is the highest index that a restore may have undone. A caller whose index is above that of answer, but not above
	// restoredAt, has outdated data and must not wait (wire.RolledBack).
	restoredAt uint64
	changed    sleep.Signal // raised when answer is replaced

	// The following fields are for the entries of Volatile reads, which are not refreshed in the background: see confirm.
	confirmAskedAt time.Time     // when the servers were last asked whether the rights behind answer still hold
	confirmDone    chan struct{} // closed when the servers have answered; nil if no such request is running
}

// errTooLarge is the reason for dropping an entry whose answer is larger than CacheAnswer.
var errTooLarge = errors.New("httpapi: the answer is too large for the cache")

// Use keeps the cache working until done is called. The last call of done empties the
// cache and waits for its goroutines.
func (c *Cache) Use() (done func()) {
	release := c.entries.Use()
	return func() {
		release()
		c.updateGauge()
	}
}

func (c *Cache) updateGauge() {
	entries, _ := c.entries.Size()
	metrics.SetGauge([]string{"cache", "entries_count"}, float32(entries))
}

// lookupOrAdd returns the entry of key, and whether it has created the entry. It returns nil if the cache is not in use. If query is
// not nil, it keeps a new entry fresh.
//
// If the token's rights on this agent have changed, lookupOrAdd replaces the entry: the servers may not have reported the change yet,
// or may be unreachable.
func (c *Cache) lookupOrAdd(key string, rights uint64, query refreshQuery) (e *cacheEntry, created bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.entries.InUse() {
		return nil, false
	}
	if e := c.entries.Get(key, time.Now()); e != nil && e.Value.rights == rights {
		return e, false
	}
	e = c.entries.Add(key, &cachedRead{rights: rights}, len(key), time.Now(), query)
	c.updateGauge()
	return e, e != nil
}

// put replaces the answer of an entry, and wakes the callers that wait. If the answer is larger than CacheAnswer, these callers get it,
// but the entry is dropped. The entry may also have been dropped before.
func (c *Cache) put(e *cacheEntry, answer *Answer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	cached := e.Value
	if old := cached.answer; old != nil {
		// After a restore or a change of the rights, an index no longer tells whether a caller has this answer.
		if answer.Meta.Index < old.Meta.Index || wire.RightsDiffer(old.Meta.Rights, answer.Meta.Rights) {
			cached.resets++
			cached.restoredAt = max(cached.restoredAt, old.Meta.Index) // servers of Consul do not report RestoredAt
		}
	}
	cached.restoredAt = max(cached.restoredAt, answer.Meta.RestoredAt)
	cached.confirmAskedAt = time.Now()
	cached.answer, cached.fetchedAt, cached.lostAt = answer, time.Now(), time.Time{}
	cached.changed.Raise()
	if len(answer.Body) > CacheAnswer {
		c.entries.Drop(e, errTooLarge)
	} else {
		c.entries.SetSize(e, len(e.Key)+len(answer.Body))
	}
	c.updateGauge()
}

// recordFailure records that a fetch has failed. It drops an entry without an answer, so that the next request tries again. It also drops
// an entry whose token has lost access to the answer.
func (c *Cache) recordFailure(e *cacheEntry, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e.Value.answer == nil || accessWithdrawn(err) {
		c.entries.Drop(e, err)
		c.updateGauge()
		return
	}
	if e.Value.lostAt.IsZero() {
		e.Value.lostAt = time.Now()
	}
}

// accessWithdrawn reports whether an error of the servers means that the caller has lost access to the cached answer. A prepared
// query that the caller may not see is reported as not found.
func accessWithdrawn(err error) bool {
	return wire.RefusedByACLs(err) || errors.Is(err, wire.ErrQueryNotFound)
}

// unstampedWait limits the blocking queries to servers that do not say with which rights they have answered (wire.QueryMeta.Rights is
// 0). Such servers do not end a query when the rights change.
const unstampedWait = time.Minute

// refresher sends the blocking queries that keep one entry fresh.
type refresher struct {
	cache   *Cache
	read    Read // its options are those of the next query
	limiter *rate.Limiter
}

func (c *Cache) newRefresher(read Read) *refresher {
	read = read.clone()
	o := read.Req.Options()
	o.AllowStale, o.MaxStaleDuration = true, 0              // any server may answer
	o.MinQueryIndex, o.MaxQueryTime = 0, c.cfg.MaxQueryTime // the first read does not block
	return &refresher{cache: c, read: read}
}

// query is the refresh.Query of the entry.
func (r *refresher) query(ctx context.Context, e *cacheEntry) (hasChanged bool, err error) {
	c, o := r.cache, r.read.Req.Options()
	defer c.dropUnused()
	if p := c.fetchRate.Load(); r.limiter == nil || r.limiter.Limit() != p.limit || r.limiter.Burst() != p.burst {
		r.limiter = rate.NewLimiter(p.limit, p.burst)
	}
	if err := r.limiter.Wait(ctx); err != nil {
		return false, err
	}
	got, err := r.read.fetchCounted(ctx)
	if ctx.Err() != nil {
		return false, ctx.Err()
	}
	if err != nil {
		c.recordFailure(e, err)
		o.MinQueryIndex = 0 // the servers may come back with an older state
		return false, err
	}
	hasChanged = got.Meta.Index > o.MinQueryIndex
	o.MinQueryIndex, o.KnownRights = got.Meta.Index, got.Meta.Rights // the next read waits until one of them changes
	o.MaxQueryTime = c.cfg.MaxQueryTime
	if got.Meta.Rights == 0 && c.cfg.AccessControl() {
		o.MaxQueryTime = min(o.MaxQueryTime, unstampedWait)
	}
	c.put(e, got)
	return hasChanged, nil
}

// dropUnused drops the entries that nobody has used for CacheTTL.
func (c *Cache) dropUnused() {
	if dropped := c.entries.DropUnused(time.Now().Add(-CacheTTL)); dropped > 0 {
		metrics.IncrCounter([]string{"cache", "evict_expired"}, float32(dropped))
		c.updateGauge()
	}
}

// wait returns the answer of an entry as soon as its index is above minIndex. It also returns after a reset, which is a restore of the
// servers' state or a change of the rights, because the index may not rise then. When timeout fires, wait returns the answer that the
// entry has.
//
// hit is true if the answer was already there. If the entry was dropped, it has no later answers, and wait returns
// refresh.ErrDropped, or the error of the servers.
func (c *Cache) wait(ctx context.Context, e *cacheEntry, minIndex uint64,
	timeout <-chan time.Time) (answer *Answer, age time.Duration, hit bool, err error) {
	cached := e.Value
	var resetsAtStart int
	for firstRound := true; ; firstRound = false {
		c.mu.Lock()
		answer, err = cached.answer, e.Err()
		changed, lostAt := cached.changed.Next(), cached.lostAt
		if firstRound {
			resetsAtStart = cached.resets
		}
		reset := cached.resets != resetsAtStart
		if answer != nil && wire.RolledBack(minIndex, answer.Meta.Index, cached.restoredAt) {
			reset = true
		}
		c.mu.Unlock()
		age = AgeSince(lostAt)
		hasHigherIndex := answer != nil && answer.Meta.Index > minIndex
		hasNews := minIndex == 0 || hasHigherIndex || reset
		switch {
		case err != nil && err != errTooLarge:
			return nil, 0, false, err
		case answer != nil && hasNews:
			return answer, age, firstRound, nil
		case err == errTooLarge:
			return nil, 0, false, refresh.ErrDropped
		}
		select {
		case <-changed:
		case <-e.Dropped():
		case <-ctx.Done():
			return nil, 0, false, ctx.Err()
		case <-timeout:
			if answer == nil { // this error makes Get ask the servers itself
				return nil, 0, false, refresh.ErrDropped
			}
			return answer, age, false, nil
		}
	}
}

// AgeSince returns the age of an answer whose source lost contact with the servers at lostAt. While there is contact, lostAt
// and the age are zero.
func AgeSince(lostAt time.Time) time.Duration {
	if lostAt.IsZero() {
		return 0
	}
	return time.Since(lostAt)
}

// fetchCounted sends the read to the servers, and counts its success or failure in the cache's metrics.
func (rd Read) fetchCounted(ctx context.Context) (*Answer, error) {
	seen := rd.Req.Options().MinQueryIndex
	got, err := rd.Fetch(ctx, rd.Req)
	if err == nil {
		same := []metrics.Label{{Name: "result_not_modified", Value: strconv.FormatBool(seen > 0 && got.Meta.Index <= seen)}}
		metrics.IncrCounterWithLabels([]string{"cache", "fetch_success"}, 1, same)
	} else if ctx.Err() == nil {
		metrics.IncrCounter([]string{"cache", "fetch_error"}, 1)
	}
	return got, err
}

// Get returns the answer to a read from the cache. A blocking query waits in the cache. If the cache is not in use, or drops the entry
// meanwhile, Get asks the servers directly.
//
// rights identifies the token's rights on this agent (acl.Caller.Stamp). hit is true if the cache already had the answer.
func (c *Cache) Get(ctx context.Context, rights uint64, read Read) (got *Answer, age time.Duration, hit bool, err error) {
	key, err := read.key(clearFreshnessOptions)
	if err != nil {
		return nil, 0, false, err
	}
	o := read.Req.Options()
	var query refreshQuery
	if !read.Volatile {
		query = c.newRefresher(read).query
	}
	deadline := time.Now().Add(o.MaxQueryTime)
	e, created := c.lookupOrAdd(key, rights, query)
	switch {
	case e != nil && read.Volatile:
		return c.getVolatile(ctx, e, read, c.cfg.ConfirmAfter)
	case e != nil:
		var timeout <-chan time.Time
		if o.MinQueryIndex > 0 {
			timeout = time.After(WithJitter(o.MaxQueryTime))
		}
		got, age, hit, err = c.wait(ctx, e, o.MinQueryIndex, timeout)
		if err != nil && c.cfg.StopCtx.Err() != nil { // the agent stops: answer now, as if the wait were over
			got, age, hit, err = c.wait(ctx, e, 0, nil)
		}
		if !errors.Is(err, refresh.ErrDropped) {
			return got, age, hit && !created, err
		}
		if last, _ := c.lastAnswer(e); last != nil {
			o.KnownRights = last.Meta.Rights // the servers answer at once if the rights have changed since
		}
	}
	// The cache is not in use, or the entry was dropped: ask the servers, for the rest of the wait.
	WaitUntil(o, deadline)
	metrics.IncrCounter([]string{"cache", "bypass"}, 1)
	got, err = read.fetchCounted(ctx)
	return got, 0, false, err
}

// lastAnswer returns the answer of an entry, which may be nil, and the time since that answer was fetched.
func (c *Cache) lastAnswer(e *cacheEntry) (*Answer, time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return e.Value.answer, time.Since(e.Value.fetchedAt)
}
