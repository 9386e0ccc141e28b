package httpapi

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/httpapi/cache"
	"lictor/internal/refresh"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// cachedAPI runs an API without a listener, in a synctest bubble.
func cachedAPI(t *testing.T, data Data) (*API, *fake) {
	t.Helper()
	f := newFake(t, 1)
	data.Datacenter, data.Node = "dc1", "node-0"
	a, err := New(Config{Backend: f, Data: data})
	must(t, err)
	t.Cleanup(a.cache.Use())
	return a, f
}

// withBackend returns an API that has the settings of a, and another backend.
func withBackend(t *testing.T, a *API, backend Backend) *API {
	t.Helper()
	cfg := a.cfg
	cfg.Backend = backend
	a, err := New(cfg)
	must(t, err)
	t.Cleanup(a.cache.Use())
	return a
}

func serveOne(t *testing.T, a *API, path string, header ...string) *http.Response {
	t.Helper()
	req := httptest.NewRequest("GET", path, nil)
	for i := 0; i < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	a.serveHTTP(w, req)
	return w.Result()
}

// The cache keeps its size limit for any requests (CVE-2020-13250).
func TestCacheIsBounded(t *testing.T) {
	const budget, refreshed = 1 << 20, 16
	a, f := cachedAPI(t, Data{CacheBytes: budget})
	for i := range 500 {
		for _, path := range []string{
			"/v1/health/service/s" + strconv.Itoa(i) + "?cached",
			"/v1/health/service/web?cached&tag=" + strings.Repeat("x", 1000) + strconv.Itoa(i),
			"/v1/catalog/services?cached&token=" + strconv.Itoa(i),
			"/v1/catalog/datacenters?cached&token=" + strconv.Itoa(i),
		} {
			if resp := serveOne(t, a, path); resp.StatusCode != 200 {
				t.Fatalf("%s: %s", path, resp.Status)
			}
		}
	}
	if n, b := a.cache.Size(); b > budget || b < budget/2 {
		t.Errorf("%d entries, %d bytes", n, b)
	}
	expect.Eventually(t, "the cache refreshes only a few entries", func() bool { return f.waits() <= refreshed })
}

// With use_cache=false, there are no entries.
func TestCacheOff(t *testing.T) {
	a, f := cachedAPI(t, Data{NoCache: true})
	for range 3 {
		for _, path := range []string{"/v1/health/service/web?cached", "/v1/catalog/service/web?cached", "/v1/catalog/services?cached", "/v1/catalog/datacenters?cached"} {
			if resp := serveOne(t, a, path); resp.StatusCode != 200 || resp.Header.Get("X-Cache") != "" {
				t.Errorf("%s: %s, X-Cache %q", path, resp.Status, resp.Header.Get("X-Cache"))
			}
		}
	}
	if n, _ := a.cache.Size(); n != 0 || f.count("Health.ServiceNodes") != 3 || f.count("Catalog.ListDatacenters") != 3 {
		t.Errorf("%d entries, %d calls", n, f.count("Health.ServiceNodes"))
	}
}

func TestCacheAgesAndRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := cachedAPI(t, Data{})
		const path = "/v1/health/service/web?cached"
		want := func(cache, age string) {
			t.Helper()
			resp := serveOne(t, a, path)
			if resp.StatusCode != 200 || resp.Header.Get("X-Cache") != cache || resp.Header.Get("Age") != age {
				t.Errorf("%s, X-Cache %q, Age %q; want %q, %q", resp.Status, resp.Header.Get("X-Cache"), resp.Header.Get("Age"), cache, age)
			}
		}
		f.servers.err = errors.New("No cluster leader")
		if resp := serveOne(t, a, path); resp.StatusCode != 500 || resp.Header.Get("X-Consul-Index") != "1" {
			t.Errorf("without an answer yet: %s", resp.Status)
		}
		if n, _ := a.cache.Size(); n != 0 {
			t.Errorf("%d entries without an answer", n)
		}
		f.fail(nil)
		want("MISS", "")
		want("HIT", "0")
		time.Sleep(time.Hour) // the servers answer, so the entry stays fresh
		want("HIT", "0")
		// The running query succeeds, and the next one fails.
		f.fail(errors.New("No cluster leader"))
		synctest.Wait()
		f.change()
		time.Sleep(10*time.Minute + time.Second)
		synctest.Wait()
		if age, err := strconv.Atoi(serveOne(t, a, path).Header.Get("Age")); err != nil || age < 300 {
			t.Errorf("it is %d s old", age)
		}
		before := f.count("Health.ServiceNodes")
		time.Sleep(10 * time.Minute)
		if n := f.count("Health.ServiceNodes") - before; n > 25 || n < 5 {
			t.Errorf("%d tries in ten minutes", n)
		}
		f.fail(nil)
		time.Sleep(2 * cache.RefreshMaxPause)
		synctest.Wait()
		want("HIT", "0")
		time.Sleep(refresh.KeepFor + time.Hour)
		synctest.Wait()
		if n, _ := a.cache.Size(); n != 0 {
			t.Errorf("%d entries that nobody asks for", n)
		}
	})
}

// A service that changes all the time costs the servers only as many calls as cache.entry_fetch_rate permits.
func TestCacheAsksAtItsRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := cachedAPI(t, Data{CacheRate: 0.1, CacheBurst: 2})
		calls := func() int {
			before := f.count("Health.ServiceNodes")
			for range 1000 { // 100 seconds
				f.change()
				time.Sleep(100 * time.Millisecond)
			}
			return f.count("Health.ServiceNodes") - before
		}
		serveOne(t, a, "/v1/health/service/web?cached")
		if n := calls(); n < 9 || n > 12 {
			t.Errorf("%d calls in 100 s", n)
		}
		a.SetCacheRate(0, 2)
		if n := calls(); n < 500 {
			t.Errorf("without a limit: %d calls in 100 s", n)
		}
	})
}

func TestCachedQueryBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := cachedAPI(t, Data{})
		const path = "/v1/catalog/services?cached"
		f.change()
		restore := f.save()
		index := serveOne(t, a, path).Header.Get("X-Consul-Index")
		wait := func(index string) chan *http.Response {
			done := make(chan *http.Response, 1)
			go func() { done <- serveOne(t, a, path+"&index="+index+"&wait=1m") }()
			synctest.Wait()
			if len(done) > 0 {
				t.Errorf("index %s: it did not wait", index)
			}
			return done
		}
		waiting := wait(index)
		f.change()
		if got := (<-waiting).Header.Get("X-Consul-Index"); got == index {
			t.Errorf("it woke with index %s", got)
		}

		// The timeout also ends the wait, with the current answer.
		start := time.Now()
		resp := <-wait("999")
		if took := time.Since(start); resp.StatusCode != 200 || took < time.Minute || took > 64*time.Second {
			t.Errorf("%s after %s", resp.Status, took)
		}

		// An index that goes back also ends the wait, as after a restore.
		waiting = wait("999")
		restore()
		if got := (<-waiting).Header.Get("X-Consul-Index"); got != index {
			t.Errorf("index %s, want %s", got, index)
		}

		// A read whose entry is dropped asks the servers itself, for the rest of the wait.
		start = time.Now()
		waiting = wait("999")
		time.Sleep(50 * time.Second)
		f.tokensMu.Lock()
		f.control.Enabled = true // the token gets other permissions, and the next request drops the entry
		f.tokensMu.Unlock()
		f.holder("")
		serveOne(t, a, path)
		resp = <-waiting
		if took := time.Since(start); resp.StatusCode != 200 || took > 64*time.Second {
			t.Errorf("after a drop: %s after %s", resp.Status, took)
		}
	})
}

// If the servers come back from an outage with an older state, cached answers follow soon. The cache does not
// wait until their index has grown past the one that it knew.
func TestCacheAfterRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := cachedAPI(t, Data{})
		const path = "/v1/catalog/services?cached"
		want, restore := fmt.Sprint(f.change()), f.save()
		f.change()
		serveOne(t, a, path)
		synctest.Wait()
		f.fail(errors.New("No cluster leader")) // ends the running query; the next one fails
		time.Sleep(time.Second)
		restore()
		f.locked(func() { f.servers.err = nil })
		time.Sleep(2 * cache.RefreshMaxPause)
		if got := serveOne(t, a, path).Header.Get("X-Consul-Index"); got != want {
			t.Errorf("index %s, want %s", got, want)
		}
	})
}

// A caller hears of a change, and a restore takes it back before the caller asks again. The caller does not wait.
func TestCallerComesAfterARestore(t *testing.T) {
	for name, row := range map[string]struct{ first, second string }{
		"servers":                   {"?stale", "?stale"},
		"cache":                     {"?cached", "?cached"},
		"a cache entry that is new": {"?stale", "?cached"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, f := cachedAPI(t, Data{})
				const path = "/v1/catalog/services"
				want, restore := fmt.Sprint(f.change()), f.save()
				f.change()
				known := serveOne(t, a, path+row.first).Header.Get("X-Consul-Index")
				restore()
				synctest.Wait()
				begun := time.Now()
				got := serveOne(t, a, path+row.second+"&index="+known).Header.Get("X-Consul-Index")
				if got != want || time.Since(begun) > 0 {
					t.Errorf("index %s after %s, want %s at once", got, time.Since(begun), want)
				}
			})
		})
	}
}

// A request that waits at the cache gets its answer when the agent stops.
func TestCachedQueryWhenTheAgentStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := cachedAPI(t, Data{})
		time.AfterFunc(time.Second, a.endWaits)
		if resp := serveOne(t, a, "/v1/catalog/services?cached&index=999"); resp.StatusCode != http.StatusOK {
			t.Error(resp.Status)
		}
	})
}

// A query whose answer is older than max_stale asks the leader only for the rest of its wait.
func TestTooStaleAtTheEndOfTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := cachedAPI(t, Data{})
		f.locked(func() { f.meta = func(m *wire.QueryMeta) { m.LastContact = time.Minute } })
		if resp := serveOne(t, a, "/v1/catalog/services?max_stale=1s&index=999"); resp.StatusCode != http.StatusOK {
			t.Error(resp.Status)
		}
	})
}

// An answer that is too large for the cache can be watched, too.
func TestLargeCachedAnswerBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const budget, instances = 1 << 20, 32
		a, f := cachedAPI(t, Data{CacheBytes: budget})
		for i := range instances {
			f.register(&wire.RegisterRequest{Node: fmt.Sprint("n", i), Address: "10.0.0.1", Service: &wire.NodeService{Service: "web", Tags: []string{strings.Repeat("x", budget/instances)}}})
		}
		const path = "/v1/catalog/service/web?cached"
		index := serveOne(t, a, path).Header.Get("X-Consul-Index")
		done := make(chan *http.Response, 1)
		go func() { done <- serveOne(t, a, path+"&wait=1m&index="+index) }()
		synctest.Wait()
		f.change()
		if got := (<-done).Header.Get("X-Consul-Index"); got == index {
			t.Errorf("the change was missed: index %s", got)
		}
	})
}

func TestSimpleCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := cachedAPI(t, Data{})
		want := func(control string, code int, cache, age string) {
			t.Helper()
			resp := serveOne(t, a, "/v1/catalog/datacenters?cached", "Cache-Control", control)
			if resp.StatusCode != code || resp.Header.Get("X-Cache") != cache || resp.Header.Get("Age") != age {
				t.Errorf("%q: %s, X-Cache %q, Age %q; want %d, %q, %q", control, resp.Status, resp.Header.Get("X-Cache"), resp.Header.Get("Age"), code, cache, age)
			}
		}
		want("", 200, "MISS", "")
		time.Sleep(10 * time.Second)
		want("", 200, "HIT", "10")
		want("max-age=20", 200, "HIT", "10")
		want("max-age=5", 200, "MISS", "")
		want("must-revalidate", 200, "MISS", "")
		want("max-age=0", 200, "MISS", "")
		want("max-age=x", 400, "", "")
		want("max-age=-1", 400, "", "")
		want("stale-if-error=99999999999999999999", 400, "", "")
		want("no-cache", 200, "HIT", "0")
		f.servers.err = errors.New("No cluster leader")
		time.Sleep(10 * time.Second)
		want("max-age=5, stale-if-error=60", 200, "HIT", "10")
		want("max-age=5, stale-if-error=2", 500, "", "")
		if n := f.count("Catalog.ListDatacenters"); n != 6 {
			t.Errorf("%d calls", n)
		}
	})
}

// Names, tags and tokens are bytes. Reads that differ only in invalid UTF-8 have different answers.
//
// What we rely on in encoding/json: it writes U+FFFD for each byte that is not UTF-8.
// Why: that is how a cache key is known to be inexact.
func TestInvalidUTF8HasItsOwnAnswer(t *testing.T) {
	a, _ := cachedAPI(t, Data{})
	for _, path := range []string{"service/web%s?cached", "service/web?cached&tag=%s", "services?cached&node-meta=%s:a", "services?cached&token=%s"} {
		for _, text := range []string{"%ff", "%fe", "%ef%bf%bd", "%5cufffd"} {
			path := "/v1/catalog/" + fmt.Sprintf(path, text)
			for _, want := range []string{"MISS", "HIT"} {
				if got := serveOne(t, a, path).Header.Get("X-Cache"); got != want {
					t.Errorf("%s: X-Cache %q, want %s", path, got, want)
				}
			}
		}
	}
}
