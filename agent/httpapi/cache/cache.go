// Package cache keeps the answers to requests with ?cached, and decides how old such an answer is and may be.
//
// Blocking queries keep most answers fresh. Their age is zero while a server answers, and then counts from the loss of contact. Empty
// answers beyond a limit are served only if no server answers (package refresh). A Volatile read has no index to wait on. Its age counts
// from the read, and the request's Cache-Control header limits it: see volatile.go.
//
// An answer must not outlive the rights with which it was read. So the token is part of the key, and an entry is dropped when the
// token's rights change on this agent, or when the servers refuse the token. A value named rights is a stamp: a number that changes
// when the rights of the token do. There are two stamps: this agent computes cachedRead.rights, and the servers report Meta.Rights with
// each answer.
package cache

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-metrics"
	"golang.org/x/time/rate"

	"lictor/agent/httpapi/reads"
	"lictor/internal/flight"
	"lictor/internal/limit"
	"lictor/internal/memory"
	"lictor/internal/refresh"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// AnyRights stands for the rights of a caller that may have an answer, whatever the rights were with which its token has read it.
const AnyRights = 0

// RefreshMaxPause is the longest pause between two blocking queries of an entry, after repeated errors.
const RefreshMaxPause = time.Minute

// Config configures a Cache.
type Config struct {
	// Bytes is the memory of the cache; 0 means its share of the agent's memory. Every new combination of parameters creates an entry,
	// so a client can create as many as it likes (CVE-2020-13250).
	Bytes         int
	OnLimit       limit.Reporter
	MaxQueryTime  time.Duration   // the wait time of the blocking queries that keep entries fresh
	ConfirmAfter  time.Duration   // how long the answer to a Volatile read is used without a check of its rights; 0: no limit
	AccessControl func() bool     // reports whether access control is on
	StopCtx       context.Context // ends when the agent stops; reads then no longer wait for a change
}

// New returns an empty cache, without a limit on its rate.
func New(cfg Config) *Cache {
	c := &Cache{cfg: cfg}
	c.entries = refresh.New[string, *cachedRead](refresh.Config{
		Bytes: cmp.Or(cfg.Bytes, memory.HTTPCache.Bytes()), IdleAfter: refresh.KeepFor, IsMemoryShort: memory.IsShort,
		OnFull: func() { cfg.OnLimit.Refused(limit.HTTPCache, nil) }, OnSweep: c.countExpired,
	})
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
// while it is in use: see Use. Otherwise, every read goes to the servers.
type Cache struct {
	cfg       Config
	fetchRate atomic.Pointer[fetchRate] // see SetRate
	entries   *refresh.Cache[string, *cachedRead]
	loads     flight.Group[entryID, *cacheEntry]

	mu sync.Mutex // guards the fields of each cachedRead, and makes the lookup and the addition of an entry one step
}

// fetchRate is how often the cache may ask the servers for one entry.
type fetchRate struct {
	limit rate.Limit
	burst int
}

type cacheEntry = refresh.Entry[string, *cachedRead]

// entryID is what a request needs of an entry.
type entryID struct {
	key    string
	rights uint64
}

// cachedRead is what the cache knows about one read.
type cachedRead struct {
	rights uint64 // identifies the rights that the token had on this agent when the entry was made

	answer    *reads.Answer
	fetchedAt time.Time // when answer was fetched
	lostAt    time.Time // when the servers stopped answering; zero if they answer
	resets    int       // counts the answers with a lower index than the one before, as after a restore, or with other rights
	// restoredAt is the highest index that a restore may have undone. A caller whose index is above that of answer, but not above
	// restoredAt, has outdated data and must not wait (wire.RolledBack).
	restoredAt uint64
	changed    sleep.Signal // raised when answer is replaced

	confirmedAt time.Time // for a Volatile read: when the servers were last asked whether the rights behind answer still hold
}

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

func (c *Cache) countExpired(expired int) {
	if expired > 0 {
		metrics.IncrCounter([]string{"cache", "evict_expired"}, float32(expired))
		c.updateGauge()
	}
}

// lookup returns an entry, or nil. It drops the entry if the token's rights on this agent have changed: the servers may not have
// reported the change yet, or may be unreachable.
func (c *Cache) lookup(id entryID) *cacheEntry {
	e := c.entries.Get(id.key, time.Now())
	if e != nil && id.rights != AnyRights && id.rights != e.Value.rights {
		c.entries.Drop(e, refresh.ErrDropped)
		return nil
	}
	return e
}

// store puts an answer into its entry, which it creates if there is none. The cache may drop that entry at once, for lack of room.
func (c *Cache) store(id entryID, answer *reads.Answer) *cacheEntry {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.lookup(id); e != nil {
		c.putLocked(e, answer)
		return e
	}
	cached := &cachedRead{rights: id.rights}
	cached.setAnswer(answer)
	defer c.updateGauge()
	return c.entries.Add(id.key, cached, entrySize(id.key, answer))
}

// putLocked replaces the answer of an entry, and wakes the callers that wait. They get the answer even if the cache has no room for it.
func (c *Cache) putLocked(e *cacheEntry, answer *reads.Answer) {
	e.Value.setAnswer(answer)
	c.entries.Resize(e, entrySize(e.Key, answer))
	c.updateGauge()
}

func (r *cachedRead) setAnswer(answer *reads.Answer) {
	if old := r.answer; old != nil {
		// After a restore or a change of the rights, an index no longer tells whether a caller has this answer.
		if answer.Meta.Index < old.Meta.Index || wire.RightsDiffer(old.Meta.Rights, answer.Meta.Rights) {
			r.resets++
			r.restoredAt = max(r.restoredAt, old.Meta.Index) // servers of Consul do not report RestoredAt
		}
	}
	r.restoredAt = max(r.restoredAt, answer.Meta.RestoredAt)
	now := time.Now()
	r.answer, r.fetchedAt, r.confirmedAt, r.lostAt = answer, now, now, time.Time{}
	r.changed.Raise()
}

// entrySize counts the key twice, because the request with which the entry is refreshed has the same strings.
func entrySize(key string, answer *reads.Answer) refresh.Size {
	const structs = 512
	return refresh.Size{Bytes: structs + 2*len(key) + cap(answer.Body), Empty: isEmpty(answer)}
}

// dropIfRefused drops the entry of key if err means that its token may not have the answer.
func (c *Cache) dropIfRefused(key string, err error) {
	if refresh.Refused(err) {
		c.drop(key, err)
	}
}

func (c *Cache) drop(key string, reason error) {
	if e := c.entries.Get(key, time.Now()); e != nil {
		c.entries.Drop(e, reason)
		c.updateGauge()
	}
}

// Forget drops the entry of a read, if there is one.
func (c *Cache) Forget(read reads.Read) {
	if key, err := read.CacheKey(); err == nil {
		c.drop(key, refresh.ErrDropped)
	}
}

// markLost records that the answer of an entry may be outdated from the given time on, unless an earlier time is known.
func (c *Cache) markLost(e *cacheEntry, at time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	cached := e.Value
	switch {
	case !cached.lostAt.IsZero():
	case at.After(cached.fetchedAt):
		cached.lostAt = at
	default:
		cached.lostAt = cached.fetchedAt
	}
}

// unstampedWait limits the blocking queries to servers that do not say with which rights they have answered (wire.QueryMeta.Rights is
// 0). Such servers do not end a query when the rights change.
const unstampedWait = time.Minute

// refresher sends the blocking queries that keep one entry fresh.
type refresher struct {
	cache   *Cache
	entry   *cacheEntry
	read    reads.Read // its options are those of the next query
	limiter *rate.Limiter
}

// keepFresh starts to refresh an entry, if the cache has room for that.
func (c *Cache) keepFresh(e *cacheEntry, read reads.Read) {
	r := &refresher{cache: c, entry: e, read: forAnyServer(read)}
	c.mu.Lock()
	defer c.mu.Unlock()
	if e.Value.lostAt.IsZero() { // otherwise the first query does not block: the servers may come back with an older state
		r.waitAfter(e.Value.answer)
	}
	c.entries.Refresh(e, func(ctx context.Context) {
		refresh.Repeat(ctx, RefreshMaxPause, func() (bool, error) { return r.query(ctx) })
	})
}

// waitAfter makes the next query wait until the index or the rights differ from those of an answer.
func (r *refresher) waitAfter(answer *reads.Answer) {
	o := r.read.Req.Options()
	o.MinQueryIndex, o.KnownRights, o.MaxQueryTime = answer.Meta.Index, answer.Meta.Rights, r.cache.cfg.MaxQueryTime
	if answer.Meta.Rights == 0 && r.cache.cfg.AccessControl() {
		o.MaxQueryTime = min(o.MaxQueryTime, unstampedWait)
	}
}

// query sends one blocking query, and stores its answer.
func (r *refresher) query(ctx context.Context) (hasChanged bool, err error) {
	c, o := r.cache, r.read.Req.Options()
	if p := c.fetchRate.Load(); r.limiter == nil || r.limiter.Limit() != p.limit || r.limiter.Burst() != p.burst {
		r.limiter = rate.NewLimiter(p.limit, p.burst)
	}
	if err := r.limiter.Wait(ctx); err != nil {
		return false, err
	}
	got, err := fetchCounted(ctx, r.read)
	if ctx.Err() != nil {
		return false, ctx.Err()
	}
	if err != nil {
		c.dropIfRefused(r.entry.Key, err)
		c.markLost(r.entry, time.Now())
		o.MinQueryIndex = 0 // the servers may come back with an older state
		return false, err
	}
	hasChanged = got.Meta.Index > o.MinQueryIndex
	r.waitAfter(got)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.putLocked(r.entry, got)
	return hasChanged, nil
}

// load reads an answer from the servers, stores it, and starts to refresh it. Requests for the same entry share one call.
func (c *Cache) load(ctx context.Context, id entryID, read reads.Read) (*cacheEntry, error) {
	return c.loads.Do(ctx, id, func() (*cacheEntry, error) {
		if e := c.lookup(id); e != nil && e.IsRefreshed() { // a call has ended since the caller looked
			return e, nil
		}
		got, err := fetchCounted(ctx, forAnyServer(read))
		if err != nil {
			c.dropIfRefused(id.key, err)
			return nil, err
		}
		e := c.store(id, got)
		c.keepFresh(e, read)
		return e, nil
	})
}

// usableEntry returns an entry whose answer may be served. hit is false if the servers have just sent that answer.
func (c *Cache) usableEntry(ctx context.Context, id entryID, read reads.Read) (_ *cacheEntry, hit bool, err error) {
	kept := c.lookup(id)
	if kept == nil {
		e, err := c.load(ctx, id, read)
		return e, false, err
	}
	if kept.IsRefreshed() {
		return kept, true, nil
	}
	var loaded *cacheEntry
	read = clone(read) // the read may outlast the request
	err = c.entries.TryLive(ctx, read.Req.RequestDatacenter(), func(ctx context.Context) (err error) {
		loaded, err = c.load(ctx, id, read)
		return err
	})
	switch {
	case errors.Is(err, refresh.ErrNoServer):
		c.markLost(kept, c.entries.StoppedAt(kept))
		return kept, true, nil
	case err != nil:
		return nil, false, err
	}
	return loaded, false, nil
}

// wait returns the answer of an entry as soon as its index is above minIndex. It also returns after a reset, which is a restore of the
// servers' state or a change of the rights, because the index may not rise then. When timeout fires, wait returns the answer that the
// entry has.
//
// hit is true if the answer was already there. If the entry was dropped, it has no later answers, and wait returns
// refresh.ErrDropped, or the error of the servers.
func (c *Cache) wait(ctx context.Context, e *cacheEntry, minIndex uint64,
	timeout <-chan time.Time) (answer *reads.Answer, age time.Duration, hit bool, err error) {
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
		if wire.RolledBack(minIndex, answer.Meta.Index, cached.restoredAt) {
			reset = true
		}
		c.mu.Unlock()
		age = AgeSince(lostAt)
		hasNews := minIndex == 0 || answer.Meta.Index > minIndex || reset
		switch {
		case err != nil && err != refresh.ErrNoRoom:
			return nil, 0, false, err
		case hasNews:
			return answer, age, firstRound, nil
		case err == refresh.ErrNoRoom:
			return nil, 0, false, refresh.ErrDropped
		}
		select {
		case <-changed:
		case <-e.Dropped():
		case <-ctx.Done():
			return nil, 0, false, ctx.Err()
		case <-timeout:
			return answer, age, false, nil
		}
	}
}

// fetchCounted sends the read to the servers, and counts its success or failure in the cache's metrics.
func fetchCounted(ctx context.Context, rd reads.Read) (*reads.Answer, error) {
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
// rights identifies the token's rights on this agent (acl.Caller.Stamp), or is AnyRights. hit is true if the cache already had the answer.
func (c *Cache) Get(ctx context.Context, rights uint64, read reads.Read) (got *reads.Answer, age time.Duration, hit bool, err error) {
	key, err := read.CacheKey()
	if err != nil {
		return nil, 0, false, err
	}
	id, o := entryID{key, rights}, read.Req.Options()
	deadline := time.Now().Add(o.MaxQueryTime)
	switch {
	case !c.entries.InUse():
	case read.Volatile:
		return c.getVolatile(ctx, id, read)
	default:
		got, age, hit, err = c.getRefreshed(ctx, id, read, deadline)
		if !errors.Is(err, refresh.ErrDropped) {
			return got, age, hit, err
		}
	}
	// The cache is not in use, or the entry was dropped: ask the servers, for the rest of the wait.
	reads.WaitUntil(o, deadline)
	metrics.IncrCounter([]string{"cache", "bypass"}, 1)
	got, err = fetchCounted(ctx, read)
	return got, 0, false, err
}

// getRefreshed is Get for a read that is not Volatile. It returns refresh.ErrDropped if the caller has to ask the servers.
func (c *Cache) getRefreshed(ctx context.Context, id entryID, read reads.Read,
	deadline time.Time) (got *reads.Answer, age time.Duration, hit bool, err error) {
	e, wasCached, err := c.usableEntry(ctx, id, read)
	if err != nil {
		return nil, 0, false, err
	}
	o := read.Req.Options()
	var timeout <-chan time.Time
	if o.MinQueryIndex > 0 {
		timeout = time.After(reads.WithJitter(max(time.Until(deadline), 0)))
		c.entries.Hold(e)
		defer c.entries.Release(e)
		if !e.IsRefreshed() {
			c.keepFresh(e, read)
		}
	}
	beforeWait, _ := c.lastAnswer(e) // the entry may get an answer with other rights, and be dropped, before the caller sees it
	minIndex := o.MinQueryIndex
	if wire.RightsDiffer(o.KnownRights, beforeWait.Meta.Rights) { // the wait has begun at a view, and the rights have changed since
		minIndex = 0
	}
	got, age, hit, err = c.wait(ctx, e, minIndex, timeout)
	if err != nil && c.cfg.StopCtx.Err() != nil { // the agent stops: answer now, as if the wait were over
		got, age, hit, err = c.wait(ctx, e, 0, nil)
	}
	if errors.Is(err, refresh.ErrDropped) {
		o.KnownRights = beforeWait.Meta.Rights // the servers answer at once if the rights have changed since
	}
	return got, age, hit && wasCached, err
}

// lastAnswer returns the answer of an entry, and the time since that answer was fetched.
func (c *Cache) lastAnswer(e *cacheEntry) (*reads.Answer, time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return e.Value.answer, time.Since(e.Value.fetchedAt)
}

// clone returns the read with a copy of its request, whose options may be changed.
func clone(rd reads.Read) reads.Read {
	rd.Req = wire.CopyRead(rd.Req)
	return rd
}

// forAnyServer returns a copy of the read that any server may answer, and that does not block.
func forAnyServer(rd reads.Read) reads.Read {
	rd = clone(rd)
	o := rd.Req.Options()
	o.AllowStale, o.MaxStaleDuration, o.HeadStart = true, 0, refresh.HeadStart
	o.MinQueryIndex, o.MaxQueryTime = 0, 0
	return rd
}

// isEmpty reports whether the answer says that nothing was found.
func isEmpty(a *reads.Answer) bool { return a.FoundNothing || len(a.Body) <= len("[]") }
