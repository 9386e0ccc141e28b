package reads

import (
	"container/list"
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-metrics"
	"golang.org/x/time/rate"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file has the cache for requests with ?cached. Each entry has a goroutine that keeps its answer fresh with blocking queries. The
// exception is a Volatile read, whose answer has no index to wait on (see cache_volatile.go). If the servers are unreachable, an entry
// keeps its last answer.
//
// An answer must not outlive the rights with which it was read. So the token is part of the key, and an entry is dropped when the
// token's rights change on this agent, or when the servers refuse the token. A value named rights is a stamp: a number that changes
// when the rights of the token do. There are two stamps: this agent computes cacheEntry.rights, and the servers report Meta.Rights with
// each answer.

// Limits of the agent's cache. Every new combination of parameters creates an entry, so a client can create as many as it likes
// (CVE-2020-13250). Beyond the limits, each new entry evicts the least recently used one.
const (
	CacheEntries = 256
	CacheBytes   = 32 << 20
	CacheAnswer  = CacheBytes / 4 // a larger answer is not kept
	CacheTTL     = 72 * time.Hour // after the last request for an entry
)

// Pauses of the loop that keeps an entry fresh. RefreshPause is the pause after an answer
// without changes, and the first pause after an error. RefreshMaxPause is the longest
// pause after repeated errors.
const (
	RefreshPause    = time.Second
	RefreshMaxPause = time.Minute
)

// CacheConfig configures a Cache.
type CacheConfig struct {
	MaxQueryTime  time.Duration   // the wait time of the blocking queries that keep entries fresh
	ConfirmAfter  time.Duration   // how long the answer to a Volatile read is used without a check of its rights; 0: no limit
	AccessControl func() bool     // reports whether access control is on
	StopCtx       context.Context // ends when the agent stops; reads then no longer wait for a change
}

// NewCache returns an empty cache, without a limit on its rate.
func NewCache(cfg CacheConfig) *Cache {
	c := &Cache{cfg: cfg}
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
func (c *Cache) Size() (entries, bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.entries), c.bytes
}

// Cache keeps encoded answers for requests with ?cached, and refreshes them in the background with blocking queries. It works
// while at least one listener uses it. Otherwise, every read goes to the servers.
type Cache struct {
	cfg       CacheConfig
	fetchRate atomic.Pointer[fetchRate] // see SetRate

	mu      sync.Mutex      // guards the fields below and those of the entries
	users   int             // callers of Use that have not called done
	ctx     context.Context // ends with the last user
	stop    context.CancelFunc
	entries map[string]*cacheEntry
	recent  list.List // of *cacheEntry; the most recently used entry is in front
	bytes   int

	refreshers sync.WaitGroup
}

// fetchRate is how often the cache may ask the servers for one entry.
type fetchRate struct {
	limit rate.Limit
	burst int
}

type cacheEntry struct {
	key      string
	rights   uint64        // identifies the rights that the token had on this agent when the entry was made
	element  *list.Element // in Cache.recent; nil if the entry was dropped
	cancel   context.CancelFunc
	lastUsed time.Time

	answer    *Answer   // nil until the first answer
	fetchedAt time.Time // when answer was fetched
	err       error     // why there is no answer
	lostAt    time.Time // when the servers stopped answering; zero if they answer
	resets    int       // counts the answers with a lower index than the one before, as after a restore, or with other rights
	// restoredAt is the highest index that a restore may have undone. A caller whose index is above that of answer, but not above
	// restoredAt, has outdated data and must not wait (wire.RolledBack).
	restoredAt uint64
	changed    sleep.Signal // raised when one of the fields above changes

	// The following fields are for the entries of Volatile reads, which are not refreshed in the background: see confirm.
	confirmAskedAt time.Time     // when the servers were last asked whether the rights behind answer still hold
	confirmDone    chan struct{} // closed when the servers have answered; nil if no such request is running
}

// errDropped is returned to callers that wait for an entry that was dropped.
var errDropped = errors.New("httpapi: the cache entry was dropped")

// Use keeps the cache working until done is called. The last call of done empties the
// cache and waits for its goroutines.
func (c *Cache) Use() (done func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.users++
	if c.users == 1 {
		c.ctx, c.stop = context.WithCancel(context.Background())
		c.entries = map[string]*cacheEntry{}
	}
	return func() {
		c.mu.Lock()
		c.users--
		last := c.users == 0
		if last {
			for _, e := range c.entries {
				c.drop(e, errDropped)
			}
			c.stop()
		}
		c.mu.Unlock()
		if last {
			c.refreshers.Wait()
		}
	}
}

// drop removes an entry. Callers that wait for it get err. If err is nil, they get the answer that the entry has. The caller must hold
// c.mu.
func (c *Cache) drop(e *cacheEntry, err error) {
	if e.isDropped() {
		return
	}
	c.recent.Remove(e.element)
	e.element = nil
	delete(c.entries, e.key)
	c.updateGauge()
	c.bytes -= e.size()
	e.cancel()
	e.err = err
	if err != nil {
		e.changed.Raise()
	}
}

func (e *cacheEntry) isDropped() bool { return e.element == nil }

func (e *cacheEntry) size() int {
	n := len(e.key)
	if e.answer != nil {
		n += len(e.answer.Body)
	}
	return n
}

func (c *Cache) updateGauge() {
	metrics.SetGauge([]string{"cache", "entries_count"}, float32(len(c.entries)))
}

// add creates an entry. If refresh is not nil, it runs refresh to keep the entry fresh.
// If the cache is full, the oldest entries are dropped. The caller must hold c.mu.
func (c *Cache) add(key string, rights uint64, refresh func(context.Context, *cacheEntry)) *cacheEntry {
	e := &cacheEntry{key: key, rights: rights}
	var ctx context.Context
	ctx, e.cancel = context.WithCancel(c.ctx)
	e.element = c.recent.PushFront(e)
	c.entries[key] = e
	c.updateGauge()
	c.bytes += e.size()
	c.shrink(e)
	if refresh != nil {
		c.refreshers.Go(func() { refresh(ctx, e) })
	}
	return e
}

// shrink drops the least recently used entries until the cache is within its limits. It never drops spared.
func (c *Cache) shrink(spared *cacheEntry) {
	for len(c.entries) > CacheEntries || c.bytes > CacheBytes {
		oldest := c.recent.Back().Value.(*cacheEntry)
		if oldest == spared {
			return
		}
		c.drop(oldest, errDropped)
	}
}

// lookupOrAdd returns the entry of key, and whether it has created the entry. It returns nil if the cache is not in use.
//
// If the token's rights on this agent have changed, lookupOrAdd replaces the entry: the servers may not have reported the change yet,
// or may be unreachable.
func (c *Cache) lookupOrAdd(key string, rights uint64, refresh func(context.Context, *cacheEntry)) (e *cacheEntry, created bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.users == 0 {
		return nil, false
	}
	e = c.entries[key]
	if e != nil && e.rights != rights {
		c.drop(e, errDropped)
		e = nil
	}
	if e == nil {
		e, created = c.add(key, rights, refresh), true
	}
	c.recent.MoveToFront(e.element)
	e.lastUsed = time.Now()
	return e, created
}

// put replaces the answer of an entry, and wakes the callers that wait. If the answer is larger than CacheAnswer, these callers get it,
// but the entry is dropped. The entry may also have been dropped before.
func (c *Cache) put(e *cacheEntry, answer *Answer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !e.isDropped() {
		c.bytes -= e.size()
	}
	if old := e.answer; old != nil {
		// After a restore or a change of the rights, an index no longer tells whether a caller has this answer.
		if answer.Meta.Index < old.Meta.Index || wire.RightsDiffer(old.Meta.Rights, answer.Meta.Rights) {
			e.resets++
			e.restoredAt = max(e.restoredAt, old.Meta.Index) // servers of Consul do not report RestoredAt
		}
	}
	e.restoredAt = max(e.restoredAt, answer.Meta.RestoredAt)
	e.confirmAskedAt = time.Now()
	e.answer, e.fetchedAt = answer, time.Now()
	e.err, e.lostAt = nil, time.Time{}
	e.changed.Raise()
	if e.isDropped() {
		return
	}
	c.bytes += e.size()
	if len(answer.Body) > CacheAnswer {
		c.drop(e, nil)
		return
	}
	c.shrink(e)
}

// recordFailure records that a fetch has failed. It drops an entry without an answer, so that the next request tries again. It also drops
// an entry whose token has lost access to the answer.
func (c *Cache) recordFailure(e *cacheEntry, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e.answer == nil || accessWithdrawn(err) {
		c.drop(e, err)
		return
	}
	if e.lostAt.IsZero() {
		e.lostAt = time.Now()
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

// refresh keeps an entry fresh with blocking queries, until the entry is dropped. After errors it backs off. It also drops an entry
// that nobody has used for CacheTTL.
func (c *Cache) refresh(ctx context.Context, e *cacheEntry, read Read, maxWait time.Duration, accessControl bool) {
	o := read.Req.Options()
	o.AllowStale, o.MaxStaleDuration = true, 0   // any server may answer
	o.MinQueryIndex, o.MaxQueryTime = 0, maxWait // the first read does not block
	backoff, failures := sleep.Backoff{First: RefreshPause, Limit: RefreshMaxPause}, 0
	var limiter *rate.Limiter
	for {
		if p := c.fetchRate.Load(); limiter == nil || limiter.Limit() != p.limit || limiter.Burst() != p.burst {
			limiter = rate.NewLimiter(p.limit, p.burst)
		}
		if limiter.Wait(ctx) != nil {
			return
		}
		got, err := read.fetchCounted(ctx)
		if ctx.Err() != nil {
			return
		}
		var pause time.Duration // before the next read
		switch {
		case err != nil:
			c.recordFailure(e, err)
			o.MinQueryIndex = 0 // the servers may come back with an older state
			failures++
			pause = sleep.Jitter(backoff.Nth(failures), 0.5, 1)
		default:
			if got.Meta.Index <= o.MinQueryIndex {
				pause = RefreshPause // nothing new: avoid a tight loop with a server that does not block
			}
			failures = 0
			o.MinQueryIndex, o.KnownRights = got.Meta.Index, got.Meta.Rights // the next read waits until one of them changes
			o.MaxQueryTime = maxWait
			if accessControl && got.Meta.Rights == 0 {
				o.MaxQueryTime = min(maxWait, unstampedWait)
			}
			c.put(e, got)
		}
		c.mu.Lock()
		if time.Since(e.lastUsed) > CacheTTL {
			metrics.IncrCounter([]string{"cache", "evict_expired"}, 1)
			c.drop(e, errDropped)
		}
		c.mu.Unlock()
		if !sleep.For(ctx, pause) {
			return
		}
	}
}

// wait returns the answer of an entry as soon as its index is above minIndex. It also returns after a reset, which is a restore of the
// servers' state or a change of the rights, because the index may not rise then. When timeout fires, wait returns the answer that the
// entry has.
//
// hit is true if the answer was already there. If the entry was dropped, it has no later answers, and wait returns errDropped.
func (c *Cache) wait(ctx context.Context, e *cacheEntry, minIndex uint64,
	timeout <-chan time.Time) (answer *Answer, age time.Duration, hit bool, err error) {
	var resetsAtStart int
	for firstRound := true; ; firstRound = false {
		c.mu.Lock()
		answer, err = e.answer, e.err
		changed, lostAt, dropped := e.changed.Next(), e.lostAt, e.isDropped()
		if firstRound {
			resetsAtStart = e.resets
		}
		reset := e.resets != resetsAtStart
		if answer != nil && wire.RolledBack(minIndex, answer.Meta.Index, e.restoredAt) {
			reset = true
		}
		c.mu.Unlock()
		age = AgeSince(lostAt)
		hasHigherIndex := answer != nil && answer.Meta.Index > minIndex
		hasNews := minIndex == 0 || hasHigherIndex || reset
		switch {
		case err != nil:
			return nil, 0, false, err
		case answer != nil && hasNews:
			return answer, age, firstRound, nil
		case dropped:
			return nil, 0, false, errDropped
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, 0, false, ctx.Err()
		case <-timeout:
			if answer == nil { // errDropped makes Get ask the servers itself
				return nil, 0, false, errDropped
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
	var refresh func(context.Context, *cacheEntry)
	if !read.Volatile {
		clone := read.clone()
		refresh = func(ctx context.Context, e *cacheEntry) {
			c.refresh(ctx, e, clone, c.cfg.MaxQueryTime, c.cfg.AccessControl())
		}
	}
	deadline := time.Now().Add(o.MaxQueryTime)
	e, created := c.lookupOrAdd(key, rights, refresh)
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
		if !errors.Is(err, errDropped) {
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
	return e.answer, time.Since(e.fetchedAt)
}
