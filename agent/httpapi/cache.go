package httpapi

import (
	"container/list"
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"reflect"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-metrics"
	"golang.org/x/time/rate"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// Limits of the agent's cache. Every new combination of parameters creates an entry. So a
// client can create as many as it likes, and each removes an older one (CVE-2020-13250).
const (
	cacheEntries = 256
	cacheBytes   = 32 << 20
	cacheAnswer  = cacheBytes / 4 // a larger answer is not kept
	cacheTTL     = 72 * time.Hour // after the last request for an entry
)

// Pauses of the loop that keeps an entry fresh. refreshPause is the pause after an answer
// without changes, and the first pause after an error. refreshMaxPause is the longest
// pause after repeated errors.
const (
	refreshPause    = time.Second
	refreshMaxPause = time.Minute
)

// clone returns the read with a copy of its request, whose options may be changed.
func (rd read) clone() read {
	req := reflect.New(reflect.TypeOf(rd.req).Elem())
	req.Elem().Set(reflect.ValueOf(rd.req).Elem())
	rd.req = req.Interface().(wire.ReadRequest)
	return rd
}

// anyAge clears the options that do not count for the key of an answer that may have any age.
func anyAge(o *wire.QueryOptions) {
	o.MinQueryIndex, o.MaxQueryTime, o.MaxAge, o.MustRevalidate, o.StaleIfError = 0, 0, 0, false, 0
	o.AllowStale, o.MaxStaleDuration, o.From = false, 0, ""
}

// cache keeps encoded answers. It works while at least one listener uses it. Otherwise,
// every read goes to the servers.
type cache struct {
	pace atomic.Pointer[pace] // see API.SetCacheRate

	mu      sync.Mutex // guards the fields below and those of the entries
	users   int
	ctx     context.Context // ends with the last user
	stop    context.CancelFunc
	entries map[string]*cacheEntry
	recent  list.List // of *cacheEntry; the last one that was requested is in front
	bytes   int

	refreshers sync.WaitGroup
}

// pace is how often the cache may ask the servers for one entry.
type pace struct {
	limit rate.Limit
	burst int
}

type cacheEntry struct {
	key    string
	rights *acl.Rules    // of the token for which the entry was made
	place  *list.Element // nil if the entry was dropped
	cancel context.CancelFunc
	used   time.Time

	answer  *answer       // nil until the first answer
	at      time.Time     // when answer was fetched
	err     error         // why there is no answer
	lost    time.Time     // when the servers stopped answering; zero if they answer
	resets  int           // how often the index has gone back
	changed chan struct{} // closed and replaced when one of the fields above changes
}

// errDropped is returned to callers that wait for an entry that was dropped.
var errDropped = errors.New("httpapi: the cache entry was dropped")

// use keeps the cache working until done is called. The last call of done empties the
// cache and waits for its goroutines.
func (c *cache) use() (done func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.users++; c.users == 1 {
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

// drop removes an entry. Callers that wait for it get err.
func (c *cache) drop(e *cacheEntry, err error) {
	if e.place == nil {
		return
	}
	c.recent.Remove(e.place)
	e.place = nil
	delete(c.entries, e.key)
	c.countEntries()
	c.bytes -= e.size()
	e.cancel()
	if e.err = err; err != nil {
		e.wake()
	}
}

func (e *cacheEntry) size() int {
	n := len(e.key)
	if e.answer != nil {
		n += len(e.answer.body)
	}
	return n
}

func (c *cache) countEntries() {
	metrics.SetGauge([]string{"cache", "entries_count"}, float32(len(c.entries)))
}

func (e *cacheEntry) wake() {
	close(e.changed)
	e.changed = make(chan struct{})
}

// add creates an entry. If refresh is not nil, it runs refresh to keep the entry fresh.
// If the cache is full, the oldest entries are dropped. The caller must hold c.mu.
func (c *cache) add(key string, rights *acl.Rules, refresh func(context.Context, *cacheEntry)) *cacheEntry {
	e := &cacheEntry{key: key, rights: rights, changed: make(chan struct{})}
	var ctx context.Context
	ctx, e.cancel = context.WithCancel(c.ctx)
	e.place = c.recent.PushFront(e)
	c.entries[key] = e
	c.countEntries()
	c.bytes += e.size()
	c.shrink(e)
	if refresh != nil {
		c.refreshers.Go(func() { refresh(ctx, e) })
	}
	return e
}

// shrink drops the entries with the oldest requests until the cache is within its limits.
// It never drops keep.
func (c *cache) shrink(keep *cacheEntry) {
	for len(c.entries) > cacheEntries || c.bytes > cacheBytes {
		oldest := c.recent.Back().Value.(*cacheEntry)
		if oldest == keep {
			return
		}
		c.drop(oldest, errDropped)
	}
}

// lookup returns the entry of key and whether it has created it. It returns nil if the
// cache is not in use.
//
// If the rights of the token have changed, it creates the entry again. The servers do not end a
// blocking query because of that, and the old answer may have what the token cannot see any more.
func (c *cache) lookup(key string, rights *acl.Rules, refresh func(context.Context, *cacheEntry)) (e *cacheEntry, made bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.users == 0 {
		return nil, false
	}
	if e = c.entries[key]; e != nil && !e.rights.Equal(rights) {
		c.drop(e, errDropped)
		e = nil
	}
	if e == nil {
		e, made = c.add(key, rights, refresh), true
	}
	e.rights = rights // the next comparison is faster if it is the same object
	c.recent.MoveToFront(e.place)
	e.used = time.Now()
	return e, made
}

// put replaces the answer of an entry.
func (c *cache) put(e *cacheEntry, answer *answer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e.place != nil {
		c.bytes -= e.size()
	}
	if e.answer != nil && answer.meta.Index < e.answer.meta.Index {
		e.resets++
	}
	e.answer, e.at, e.err, e.lost = answer, time.Now(), nil, time.Time{}
	e.wake()
	if e.place == nil {
		return
	}
	c.bytes += e.size()
	if len(answer.body) > cacheAnswer {
		c.drop(e, nil)
		return
	}
	c.shrink(e)
}

// failed records that the servers do not answer. It drops an entry without an answer, so
// that the next request tries again, and one whose token may not see the answer any more.
func (c *cache) failed(e *cacheEntry, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e.answer == nil || wire.RefusedByACLs(err) {
		c.drop(e, err)
		return
	}
	if e.lost.IsZero() {
		e.lost = time.Now()
	}
}

// refresh keeps an entry fresh until it is dropped.
func (c *cache) refresh(ctx context.Context, e *cacheEntry, read read, maxWait time.Duration) {
	o := read.req.Options()
	o.AllowStale, o.MaxStaleDuration, o.MinQueryIndex, o.MaxQueryTime = true, 0, 0, maxWait
	pause := refreshPause
	var asking *rate.Limiter
	for {
		if p := c.pace.Load(); asking == nil || asking.Limit() != p.limit || asking.Burst() != p.burst {
			asking = rate.NewLimiter(p.limit, p.burst)
		}
		if asking.Wait(ctx) != nil {
			return
		}
		got, err := read.fetchCounted(ctx)
		if ctx.Err() != nil {
			return
		}
		wait := time.Duration(0)
		switch {
		case err != nil:
			c.failed(e, err)
			o.MinQueryIndex = 0 // the servers may come back with an older state
			wait = pause/2 + rand.N(pause/2)
			pause = min(2*pause, refreshMaxPause)
		default:
			if got.meta.Index <= o.MinQueryIndex {
				wait = refreshPause // nothing new: do not ask a server that does not block in a tight loop
			}
			pause = refreshPause
			o.MinQueryIndex = got.meta.Index
			c.put(e, got)
		}
		c.mu.Lock()
		if time.Since(e.used) > cacheTTL {
			metrics.IncrCounter([]string{"cache", "evict_expired"}, 1)
			c.drop(e, errDropped)
		}
		c.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		}
	}
}

// wait returns the answer of an entry as soon as its index is above after. When timeout
// fires, it returns the answer that the entry has. hit is true if the answer was already
// there. If the entry was dropped, it has no later answers, and wait returns errDropped.
func (c *cache) wait(ctx context.Context, e *cacheEntry, after uint64, timeout <-chan time.Time) (answer *answer, age time.Duration, hit bool, err error) {
	resets := -1
	for hit = true; ; hit = false {
		c.mu.Lock()
		answer, err = e.answer, e.err
		changed, lost, dropped := e.changed, e.lost, e.place == nil
		if resets < 0 {
			resets = e.resets
		}
		reset := e.resets != resets
		c.mu.Unlock()
		age = ageSince(lost)
		switch {
		case err != nil:
			return nil, 0, false, err
		case answer != nil && (after == 0 || answer.meta.Index > after || reset):
			return answer, age, hit, nil
		case dropped:
			return nil, 0, false, errDropped
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, 0, false, ctx.Err()
		case <-timeout:
			if answer == nil {
				return nil, 0, false, errDropped
			}
			return answer, age, false, nil
		}
	}
}

// ageSince returns the age of an answer whose source has lost the servers at a time. While it has them, that is zero.
func ageSince(lost time.Time) time.Duration {
	if lost.IsZero() {
		return 0
	}
	return time.Since(lost)
}

// fetchCounted asks the servers for the cache, and counts the result.
func (rd read) fetchCounted(ctx context.Context) (*answer, error) {
	seen := rd.req.Options().MinQueryIndex
	got, err := rd.fetch(ctx, rd.req)
	if err == nil {
		same := []metrics.Label{{Name: "result_not_modified", Value: strconv.FormatBool(seen > 0 && got.meta.Index <= seen)}}
		metrics.IncrCounterWithLabels([]string{"cache", "fetch_success"}, 1, same)
	} else if ctx.Err() == nil {
		metrics.IncrCounter([]string{"cache", "fetch_error"}, 1)
	}
	return got, err
}

// serveCached answers a read from the cache. The first read creates the entry.
func (a *API) serveCached(w http.ResponseWriter, r *request, read read) error {
	// The servers learn nothing of a request that the cache answers. So a token that was
	// deleted ends here.
	c, err := a.caller(r)
	if err != nil {
		return err
	}
	got, age, hit, err := a.cached(r.Context(), c.Rules(), read)
	if err != nil {
		unknownMeta(w.Header())
		return err
	}
	setMeta(w.Header(), cacheable, &got.meta)
	setCacheHeaders(w.Header(), hit, age)
	return a.writeEncoded(w, r, http.StatusOK, got.body) // a compressed copy in the answer would not count for cacheBytes
}

func setCacheHeaders(h http.Header, hit bool, age time.Duration) {
	h.Set("X-Cache", "MISS")
	if hit {
		h.Set("X-Cache", "HIT")
		h.Set("Age", strconv.FormatInt(int64(age/time.Second), 10))
	}
}

// cached returns the answer to a read for a token with these rights.
func (a *API) cached(ctx context.Context, rights *acl.Rules, read read) (got *answer, age time.Duration, hit bool, err error) {
	key, err := read.key(anyAge)
	if err != nil {
		return nil, 0, false, err
	}
	o := read.req.Options()
	var refresh func(context.Context, *cacheEntry)
	if !read.volatile {
		clone := read.clone()
		refresh = func(ctx context.Context, e *cacheEntry) { a.cache.refresh(ctx, e, clone, a.cfg.Data.MaxQueryTime) }
	}
	end := time.Now().Add(o.MaxQueryTime)
	e, made := a.cache.lookup(key, rights, refresh)
	switch {
	case e != nil && read.volatile:
		return a.cache.unrefreshed(ctx, e, read)
	case e != nil:
		var timeout <-chan time.Time
		if o.MinQueryIndex > 0 {
			timeout = time.After(withJitter(o.MaxQueryTime))
		}
		got, age, hit, err = a.cache.wait(ctx, e, o.MinQueryIndex, timeout)
		if !errors.Is(err, errDropped) {
			return got, age, hit && !made, err
		}
	}
	// The cache is not in use, or the entry was dropped: ask the servers, for the rest of the wait.
	waitUntil(o, end)
	metrics.IncrCounter([]string{"cache", "bypass"}, 1)
	got, err = read.fetchCounted(ctx)
	return got, 0, false, err
}

// unrefreshed answers a read whose entry is not kept fresh. The request says how old the
// answer may be.
func (c *cache) unrefreshed(ctx context.Context, e *cacheEntry, read read) (*answer, time.Duration, bool, error) {
	o := read.req.Options()
	c.mu.Lock()
	old, age := e.answer, time.Since(e.at)
	c.mu.Unlock()
	if old != nil && (o.MaxAge > 0 && age <= o.MaxAge || o.MaxAge == 0 && !o.MustRevalidate && age <= cacheTTL) {
		return old, age, true, nil
	}
	got, err := read.fetchCounted(ctx)
	switch {
	case err == nil:
		c.put(e, got)
	case old != nil && age <= o.MaxAge+o.StaleIfError && o.StaleIfError > 0 && !wire.RefusedByACLs(err):
		return old, age, true, nil
	default:
		c.failed(e, err)
	}
	return got, 0, false, err
}
