package cache

import (
	"context"
	"time"

	"lictor/agent/httpapi/reads"
	"lictor/internal/refresh"
	"lictor/rpc/wire"
)

// This file has the cache entries that are not refreshed in the background, because their answers have no index. As in Consul, the
// request's Cache-Control header says how old such an answer may be.
//
// Such an answer must not outlive the caller's permission to see it. Each answer carries a hash of the ACL rights with which the server
// has made it (Meta.Rights). To confirm an answer, the cache repeats the read, and compares the two hashes.

// getVolatile is Get for a Volatile read. If the stored answer is too old, it asks the servers. If they do not answer, stale-if-error
// may still permit the old answer.
func (c *Cache) getVolatile(ctx context.Context, id entryID, read reads.Read) (got *reads.Answer, age time.Duration, hit bool, err error) {
	e := c.lookup(id)
	if e == nil {
		got, err = c.fetchAndStore(ctx, id, read)
		return got, 0, false, err
	}
	o := read.Req.Options()
	old, age := c.lastAnswer(e)
	o.KnownRights = old.Meta.Rights // lets the server notice that the cached answer was made with other rights
	switch {
	case isYoungEnough(o, age):
		if err := c.confirm(ctx, e, read); err != nil {
			return nil, 0, false, err
		}
		got, age = c.lastAnswer(e) // confirm may have replaced the answer
		return got, age, got == old, nil
	case !servesInOutage(o, age):
		got, err = c.fetchAndStore(ctx, id, read)
		return got, 0, false, err
	}
	var fresh *reads.Answer
	read = clone(read) // the read may outlast the request
	// The read has a destination of its own, because a prepared query may hang while it fails over to another datacenter.
	err = c.entries.TryLive(ctx, id.key, func(ctx context.Context) (err error) {
		fresh, err = c.fetchAndStore(ctx, id, read)
		return err
	})
	switch {
	case err == nil:
		return fresh, 0, false, nil
	case refresh.Refused(err) || ctx.Err() != nil:
		return nil, 0, false, err
	}
	return old, age, true, nil
}

func (c *Cache) fetchAndStore(ctx context.Context, id entryID, read reads.Read) (*reads.Answer, error) {
	got, err := fetchCounted(ctx, read)
	if err != nil {
		c.dropIfRefused(id.key, err)
		return nil, err
	}
	c.store(id, got)
	return got, nil
}

// isYoungEnough reports whether a request accepts an answer of this age.
func isYoungEnough(o *wire.QueryOptions, age time.Duration) bool {
	if o.MaxAge > 0 {
		return age <= o.MaxAge
	}
	return !o.MustRevalidate && age <= refresh.KeepFor
}

// servesInOutage reports whether a request accepts an answer of this age if the servers give no other.
func servesInOutage(o *wire.QueryOptions, age time.Duration) bool {
	acceptsAnyAge := o.MaxAge == 0 && !o.MustRevalidate
	return acceptsAnyAge || o.StaleIfError > 0 && age <= o.MaxAge+o.StaleIfError
}

// confirm asks the servers whether the caller may still see the entry's answer, unless they were asked less than ConfirmAfter ago. This
// agent cannot check that itself: a prepared query may have a token of its own, and may run in another datacenter. confirm returns an
// error only if the servers refuse the request, or if ctx ends.
func (c *Cache) confirm(ctx context.Context, e *cacheEntry, read reads.Read) error {
	c.mu.Lock()
	isDue := c.cfg.ConfirmAfter > 0 && time.Since(e.Value.confirmedAt) >= c.cfg.ConfirmAfter
	c.mu.Unlock()
	if read.SameForAll || !isDue {
		return nil
	}
	read = forAnyServer(read)
	err := c.entries.TryLive(ctx, e.Key, func(ctx context.Context) error {
		_, err := c.loads.Do(ctx, entryID{e.Key, e.Value.rights}, func() (*cacheEntry, error) {
			return e, c.askAgain(ctx, e, read)
		})
		return err
	})
	if refresh.Refused(err) {
		return err
	}
	return ctx.Err()
}

// askAgain repeats the read of an entry, only to check the rights. Any server may answer, so the new data may be stale. It replaces
// the cached answer only if the rights have changed or are unknown. If no server answers, the cached answer stays.
func (c *Cache) askAgain(ctx context.Context, e *cacheEntry, read reads.Read) error {
	got, err := fetchCounted(ctx, read)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	c.dropIfRefused(e.Key, err)
	c.mu.Lock()
	defer c.mu.Unlock()
	e.Value.confirmedAt = time.Now()
	if err != nil {
		return err
	}
	if got.Meta.Rights == 0 || got.Meta.Rights != e.Value.answer.Meta.Rights { // 0: the server does not tell which rights it has applied
		c.putLocked(e, got)
	}
	return nil
}
