package reads

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lictor/rpc/wire"
)

func TestCacheIsBoundedInBytes(t *testing.T) {
	c := NewCache(CacheConfig{})
	done := c.Use()
	for i := range 20 {
		e, _ := c.lookupOrAdd(strconv.Itoa(i), 0, nil)
		if e == nil {
			t.Fatal("the cache does not work")
		}
		c.put(e, &Answer{Body: make([]byte, CacheAnswer-100)})
		if n, b := c.Size(); b > CacheBytes || n > 5 {
			t.Fatalf("%d entries, %d bytes", n, b)
		}
	}
	e, _ := c.lookupOrAdd("large", 0, nil)
	c.put(e, &Answer{Body: make([]byte, CacheAnswer+1)})
	if c.entries.Get("large", time.Now()) != nil || e.Value.answer == nil {
		t.Error("a large answer was kept, or not given out")
	}
	done()
	defer c.Use()()
	if n, b := c.Size(); n != 0 || b != 0 {
		t.Errorf("after it was emptied: %d entries, %d bytes", n, b)
	}
}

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
				e, _ := c.lookupOrAdd(fmt.Sprint(i%5), 0, c.newRefresher(newRead(fmt.Sprint(i))).query)
				if e == nil {
					t.Error("the cache does not work")
					return
				}
				if answer, _, _, err := c.wait(context.Background(), e, 0, nil); err != nil || string(answer.Body) != "x" {
					t.Errorf("%v, %v", answer, err)
				}
			})
		}
		wg.Wait()
		done()
		if e, _ := c.lookupOrAdd("0", 0, nil); e == nil {
			t.Error("the first of two users ended it")
		}
		done2() // returns once all refreshers have
		if e, _ := c.lookupOrAdd("0", 0, nil); e != nil {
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
