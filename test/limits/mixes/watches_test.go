//go:build linux && mixes

package mixes

import (
	"fmt"
	"sync/atomic"
	"time"
)

func watchKeys(r *run, n int) callers {
	c := watch(r, n, "/v1/kv/watched/", func(int) *api { return r.connect(r.client) })
	c.store = func(version int) { r.storeKeys("watched/", n, version) }
	return c
}

func watchServices(r *run, n int) callers {
	c := watch(r, n, "/v1/health/service/watched-", func(int) *api { return r.connect(r.client) })
	c.store = func(version int) { r.storeServices("watched-", n, version) }
	return c
}

func watchKeysOverHTTP2(r *run, n int) callers {
	const perConnection = 100
	var gateways []*api
	for range n/perConnection + 1 {
		gateways = append(gateways, r.connectHTTP2())
	}
	c := watch(r, n, "/v1/kv/multiplexed/", func(caller int) *api { return gateways[caller/perConnection] })
	c.store = func(version int) { r.storeKeys("multiplexed/", n, version) }
	return c
}

// watch returns callers that each read their own path, and then follow it with blocking queries.
func watch(r *run, n int, prefix string, connect func(caller int) *api) callers {
	t := newTally(n)
	seen := make([]atomic.Int64, n) // the version that each caller has
	// read sends one request, which blocks if it has an index. It returns the next index.
	read := func(c api, caller int, index string) (next string, err error) {
		path := fmt.Sprint(prefix, caller)
		if index != "" {
			path += "?wait=10m&index=" + index
			c.timeout = 0
		}
		var value string
		if err := r.retry(func() error { value, next, err = c.readValue(path); return err }); err != nil {
			return "", err
		}
		version, err := r.versionOf(value, caller, address)
		if before := seen[caller].Swap(int64(version)); err == nil && int64(version) < before {
			err = fmt.Errorf("%w: %s went back from version %d to %d", errWrong, path, before, version)
		}
		return next, err
	}
	start := func(caller int) error {
		c := connect(caller)
		index, err := read(*c, caller, "")
		if err != nil {
			return err
		}
		r.background.Go(func() {
			var err error
			for err == nil {
				index, err = read(*c, caller, index)
			}
			t.record(caller, err)
		})
		return nil
	}
	catchUp := func() {
		for caller := range n {
			for seen[caller].Load() < r.version.Load() && !t.hasFailed(caller) {
				if time.Since(r.changedAt) > patience || !r.sleep(50*time.Millisecond) {
					t.record(caller, fmt.Errorf("the watch of %s%d did not return its change", prefix, caller))
				}
			}
		}
	}
	return callers{tally: t, start: func() { t.each(start) }, catchUp: catchUp}
}
