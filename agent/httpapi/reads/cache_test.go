package reads

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lictor/rpc/wire"
)

// After many requests for the same read have ended, nothing is left running.
func TestCacheEndsWithItsUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewCache(CacheConfig{MaxQueryTime: time.Minute, AccessControl: func() bool { return false }})
		done, done2 := c.Use(), c.Use()
		newRead := func(name string) Read {
			return Read{Name: name, Req: &wire.DCSpecificRequest{}, Fetch: func(ctx context.Context, req wire.ReadRequest) (*Answer, error) {
				if req.Options().MinQueryIndex == 0 {
					return &Answer{Body: []byte("x"), Meta: wire.QueryMeta{Index: 5}}, nil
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

// A key with invalid UTF-8 depends on what a request says, and not on where that is in memory.
func TestKeyFollowsPointers(t *testing.T) {
	t.Parallel()
	key := func(req wire.ReadRequest) string {
		key, err := Read{Req: req}.key(clearFreshnessOptions)
		if err != nil {
			t.Fatal(err)
		}
		return key
	}
	first := &wire.IntentionQuery{Exact: &wire.IntentionEnds{SourceName: "\xff"}}
	before := key(first)
	if key(&wire.IntentionQuery{Exact: new(*first.Exact)}) != before {
		t.Error("equal requests have different keys")
	}
	if first.Exact.SourceName = "\xfe"; key(first) == before {
		t.Error("different requests have the same key")
	}
	withMap := &wire.DCSpecificRequest{NodeMetaFilters: map[string]string{"\xff": "", "\xfe": "", "a": "", "b": ""}}
	before = key(withMap)
	for range 20 {
		if key(withMap) != before {
			t.Fatal("the key depends on the order of a map")
		}
	}
}
