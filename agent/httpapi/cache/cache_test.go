package cache

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/httpapi/reads"
	"lictor/rpc/wire"
)

// After many requests for the same read have ended, nothing is left running.
func TestCacheEndsWithItsUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(Config{MaxQueryTime: time.Minute, AccessControl: func() bool { return false }})
		done, done2 := c.Use(), c.Use()
		newRead := func(name string) reads.Read {
			return reads.Read{Name: name, Req: &wire.DCSpecificRequest{}, Fetch: func(ctx context.Context, req wire.ReadRequest) (*reads.Answer, error) {
				if req.Options().MinQueryIndex == 0 {
					return &reads.Answer{Body: []byte("x"), Meta: wire.QueryMeta{Index: 5}}, nil
				}
				<-ctx.Done()
				return nil, ctx.Err()
			}}
		}
		var wg sync.WaitGroup
		for i := range 50 {
			wg.Go(func() {
				if answer, _, _, err := c.Get(t.Context(), 1, newRead(fmt.Sprint(i%5))); err != nil || string(answer.Body) != "x" {
					t.Errorf("%v, %v", answer, err)
				}
			})
		}
		wg.Wait()
		done()
		if _, _, hit, _ := c.Get(t.Context(), 1, newRead("0")); !hit {
			t.Error("the first of two users ended it")
		}
		done2() // returns once all refreshers have
		c.Get(t.Context(), 1, newRead("0"))
		if n, _ := c.Size(); n != 0 {
			t.Error("it works without a user")
		}
	})
}

// The cache has two ways to learn that the rights of a token have changed: the servers answer the query that refreshes an entry, and
// another request finds the entry outdated. A caller that waits gets the new answer, whatever happens before it wakes up.
func TestWaitEndsWithItsRights(t *testing.T) {
	const index, oldRights, newRights = 5, 1, 2
	answerWith := func(rights uint64) *reads.Answer {
		return &reads.Answer{Meta: wire.QueryMeta{Index: index, Rights: rights}}
	}
	refreshed := func(c *Cache, e *cacheEntry) { c.putLocked(e, answerWith(newRights)) }
	dropped := func(c *Cache, e *cacheEntry) { c.lookup(entryID{e.Key, newRights}) }
	for name, events := range map[string][]func(*Cache, *cacheEntry){
		"refreshed": {refreshed}, "dropped": {dropped}, "refreshed, dropped": {refreshed, dropped}, "dropped, refreshed": {dropped, refreshed},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := New(Config{MaxQueryTime: time.Hour, AccessControl: func() bool { return true }, StopCtx: t.Context()})
				defer c.Use()()
				rightsAtServer := uint64(oldRights)
				read := reads.Read{Req: &wire.DCSpecificRequest{MinQueryIndex: index, MaxQueryTime: time.Hour}}
				read.Fetch = func(ctx context.Context, req wire.ReadRequest) (*reads.Answer, error) {
					if o := req.Options(); o.MinQueryIndex == 0 || wire.RightsDiffer(o.KnownRights, rightsAtServer) {
						return answerWith(rightsAtServer), nil
					}
					<-ctx.Done()
					return nil, ctx.Err()
				}
				key, _ := read.CacheKey()
				got := make(chan *reads.Answer, 1)
				go func() {
					answer, _, _, _ := c.Get(t.Context(), oldRights, read)
					got <- answer
				}()
				synctest.Wait()

				rightsAtServer = newRights
				e := c.lookup(entryID{key, oldRights})
				c.mu.Lock() // the caller cannot look at the entry in between
				for _, happen := range events {
					happen(c, e)
				}
				c.mu.Unlock()
				synctest.Wait()
				if len(got) == 0 {
					t.Fatal("the caller goes on waiting")
				}
				if answer := <-got; answer == nil || answer.Meta.Rights != newRights {
					t.Errorf("the answer is %+v", answer)
				}
			})
		})
	}
}
