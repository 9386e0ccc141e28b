package reads

import (
	"context"
	"time"

	"lictor/rpc/wire"
)

// This file has the cache entries that are not refreshed in the background, because their answers have no index.
//
// Such an answer must not outlive the caller's permission to see it. Each answer carries a hash of the ACL rights with which the server
// has made it (Meta.Rights). To confirm an answer, the cache repeats the read, and compares the two hashes.

// confirmTimeout is how long requests wait for the servers to confirm an answer. After that, they get the unconfirmed answer,
// because the cache must also work while the servers are down.
const confirmTimeout = 2 * time.Second

// getVolatile answers a read whose entry is not refreshed in the background. Its results are those of Get. The request says how old the
// answer may be, and confirmAfter says how often the servers must confirm that the caller may still see it.
// With confirmAfter 0, no confirmation is needed.
//
// If the stored answer is too old, getVolatile asks the servers. If that fails, stale-if-error may still permit the old answer.
func (c *Cache) getVolatile(ctx context.Context, e *cacheEntry, read Read,
	confirmAfter time.Duration) (got *Answer, age time.Duration, hit bool, err error) {
	o := read.Req.Options()
	old, age := c.lastAnswer(e)
	if old != nil {
		o.KnownRights = old.Meta.Rights // lets the server notice that the cached answer was made with other rights
	}
	if old != nil && youngEnough(o, age) {
		if read.SameForAll || confirmAfter == 0 {
			return old, age, true, nil
		}
		if err := c.confirm(ctx, e, read, confirmAfter); err != nil {
			return nil, 0, false, err
		}
		got, age = c.lastAnswer(e) // confirm may have replaced the answer
		return got, age, got == old, nil
	}
	got, err = read.fetchCounted(ctx)
	staleIfError := old != nil && o.StaleIfError > 0 && age <= o.MaxAge+o.StaleIfError
	switch {
	case err == nil:
		c.put(e, got)
	case staleIfError && !accessWithdrawn(err):
		return old, age, true, nil
	default:
		c.recordFailure(e, err)
	}
	return got, 0, false, err
}

// youngEnough reports whether a request accepts an answer of this age.
func youngEnough(o *wire.QueryOptions, age time.Duration) bool {
	if o.MaxAge > 0 {
		return age <= o.MaxAge
	}
	return !o.MustRevalidate && age <= CacheTTL
}

// confirm asks the servers whether the caller may still see the entry's answer, unless they were asked less than interval ago. This
// agent cannot check that itself: a prepared query may have a token of its own, and may run in another datacenter. confirm waits for at
// most confirmTimeout, and returns an error if the servers refuse the request.
func (c *Cache) confirm(ctx context.Context, e *cacheEntry, read Read, interval time.Duration) error {
	cached := e.Value
	c.mu.Lock()
	if cached.confirmDone == nil && e.Err() == nil && time.Since(cached.confirmAskedAt) >= interval {
		clone := read.clone()
		if c.entries.Go(func(ctx context.Context) { c.askAgain(ctx, e, clone) }) {
			cached.confirmDone, cached.confirmAskedAt = make(chan struct{}), time.Now()
		}
	}
	done, begun := cached.confirmDone, cached.confirmAskedAt
	c.mu.Unlock()
	if done != nil { // askAgain is running, and all requests share one timeout from its start
		select {
		case <-done:
		case <-time.After(confirmTimeout - time.Since(begun)):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if err := e.Err(); accessWithdrawn(err) {
		return err
	}
	return nil
}

// askAgain repeats the read of an entry, only to check the rights. Any server may answer, so the new data may be stale. It replaces
// the cached answer only if the rights have changed or are unknown. If no server answers, the cached answer stays.
func (c *Cache) askAgain(ctx context.Context, e *cacheEntry, read Read) {
	o := read.Req.Options()
	o.AllowStale, o.MaxStaleDuration = true, 0
	got, err := read.fetchCounted(ctx)
	switch old, _ := c.lastAnswer(e); {
	case err != nil:
		c.recordFailure(e, err)
	case got.Meta.Rights == 0 || got.Meta.Rights != old.Meta.Rights: // 0: the server does not tell which rights it has applied
		c.put(e, got)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	close(e.Value.confirmDone)
	e.Value.confirmDone, e.Value.confirmAskedAt = nil, time.Now()
}
