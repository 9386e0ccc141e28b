package httpapi

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/agent/httpapi/views"
	"lictor/internal/limit"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// cachingAgent is an agent with access control on the simulated clock, whose servers can fail.
type cachingAgent struct {
	*fake
	api         *API
	stopServing func() // as when the last listener closes

	refusesStreams, refusesReads atomic.Bool // because of the servers' load

	faultMu   sync.Mutex // guards the fields below
	fault     fault
	cut       context.Context // ends when the fault changes, which interrupts the running calls and streams
	cutNow    context.CancelFunc
	limitsHit []limit.Name
}

// fault returns the error of a call to a datacenter, or nil if the servers answer it.
type fault func(ctx context.Context, dc string) error

func failsAfter(wait time.Duration, err error) fault {
	return func(ctx context.Context, _ string) error {
		select {
		case <-time.After(wait):
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

var outages = map[string]fault{
	"servers are dead": failsAfter(0, wire.ErrNoServers),
	"servers hang":     failsAfter(time.Minute, context.DeadlineExceeded),
	"no quorum":        failsAfter(7*time.Second, wire.ErrNoLeader),
	"dc2 is unreachable": func(_ context.Context, dc string) error {
		if dc == "dc2" {
			return wire.ErrNoPath
		}
		return nil
	},
}

var readsAll = []acl.Rule{{Resource: acl.Service, Prefix: true, Level: acl.Read}, {Resource: acl.Node, Prefix: true, Level: acl.Read}}

// newCachingAgent returns an agent whose caches have the given budget each.
func newCachingAgent(t *testing.T, streamed bool, budget int) *cachingAgent {
	a := &cachingAgent{fake: controlled(t, 1)}
	a.cut, a.cutNow = context.WithCancel(t.Context())
	a.holder("", readsAll...)
	a.change()
	create := &wire.PreparedQueryRequest{Op: "create", Query: wire.PreparedQuery{Name: "web", Service: wire.ServiceQuery{Service: "web"}}}
	must(t, a.call(t.Context(), wire.MethodPreparedQueryApply, create, new(string)))
	noteLimit := func(name limit.Name, _ error) {
		a.faultMu.Lock()
		defer a.faultMu.Unlock()
		a.limitsHit = append(a.limitsHit, name)
	}
	cfg := Config{Backend: a, OnLimit: noteLimit, Data: Data{Datacenter: "dc1", Node: "node-0", CacheBytes: budget, ConfirmAfter: time.Second}}
	closeViews := func() {}
	if streamed {
		set := views.New(views.Config{Datacenter: "dc1", Log: hclog.NewNullLogger(), Subscribe: a.subscribe, Bytes: budget, OnLimit: noteLimit})
		cfg.Views, closeViews = set, set.Close
	}
	var err error
	a.api, err = New(cfg)
	must(t, err)
	done := a.api.cache.Use()
	a.stopServing = sync.OnceFunc(func() { done(); closeViews() })
	t.Cleanup(a.stopServing)
	return a
}

// connect applies the fault to a call or a stream. The returned context ends when the fault changes.
func (a *cachingAgent) connect(ctx context.Context, dc string) (_ context.Context, done func(), err error) {
	a.faultMu.Lock()
	f, cut := a.fault, a.cut
	a.faultMu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(cut, cancel)
	if f != nil {
		err = f(ctx, dc)
	}
	return ctx, func() { stop(); cancel() }, err
}

func (a *cachingAgent) suffer(f fault) {
	a.faultMu.Lock()
	a.cutNow()
	a.fault = f
	a.cut, a.cutNow = context.WithCancel(a.t.Context())
	a.faultMu.Unlock()
	synctest.Wait()
}

// RPC implements Backend.
func (a *cachingAgent) RPC(ctx context.Context, method string, args, reply any) error {
	if a.refusesReads.Load() {
		return wire.ErrBusy
	}
	ctx, done, err := a.connect(ctx, args.(wire.ReadRequest).RequestDatacenter())
	defer done()
	if err == nil {
		err = a.fake.RPC(ctx, method, args, reply)
	}
	if r, ok := reply.(*wire.IndexedCheckServiceNodes); ok && r.JSON != nil {
		r.JSON = &wire.JSON{Body: slices.Clone(r.JSON.Body)} // as a connection would
	}
	if ctx.Err() != nil {
		return io.ErrUnexpectedEOF
	}
	return err
}

// subscribe opens a stream that has the present instances, and no changes.
func (a *cachingAgent) subscribe(ctx context.Context, _ int, r *subscribe.Request) (views.Stream, error) {
	if a.refusesStreams.Load() {
		return nil, subscribe.Status(subscribe.ResourceExhausted, "too many calls")
	}
	ctx, done, err := a.connect(ctx, r.Datacenter)
	var reply wire.IndexedCheckServiceNodes
	if err == nil {
		err = a.fake.RPC(ctx, wire.MethodHealthServiceNodes, &wire.ServiceSpecificRequest{ServiceName: r.Key}, &reply)
	}
	if err != nil {
		done()
		return nil, subscribe.Status(subscribe.Unknown, "%s", err)
	}
	s := &snapshotStream{ctx: ctx, done: done}
	for _, instance := range reply.Nodes {
		s.events = append(s.events, subscribe.Event{Index: reply.Index, Health: &subscribe.InstanceChange{Instance: instance}})
	}
	s.events = append(s.events, subscribe.Event{Index: max(reply.Index, 1), EndOfSnapshot: true})
	return s, nil
}

type snapshotStream struct {
	ctx    context.Context
	done   func()
	events []subscribe.Event
}

func (s *snapshotStream) Close() { s.done() }

func (s *snapshotStream) Next() ([]byte, error) {
	if len(s.events) == 0 {
		s.events = nil
		<-s.ctx.Done()
		return nil, io.ErrUnexpectedEOF
	}
	framed := subscribe.AppendEvent(nil, &s.events[0])
	s.events = s.events[1:]
	return subscribe.ReadMessage(bytes.NewReader(framed), len(framed))
}

type cachedAnswer struct {
	status int
	body   string
	header http.Header
	took   time.Duration
}

func (a *cachingAgent) get(path string, header ...string) cachedAnswer {
	begun := time.Now()
	resp := serveOne(a.t.(*testing.T), a.api, path, header...)
	body, _ := io.ReadAll(resp.Body)
	return cachedAnswer{resp.StatusCode, string(body), resp.Header, time.Since(begun)}
}

// cachedPaths has each route that takes ?cached. The first one needs no token.
var cachedPaths = []string{
	"/v1/catalog/datacenters?cached",
	"/v1/catalog/services?cached",
	"/v1/catalog/service/web?cached",
	"/v1/catalog/connect/web?cached",
	"/v1/catalog/gateway-services/web?cached",
	"/v1/health/service/web?cached",
	"/v1/health/service/web?cached&passing&filter=Service.Port==0",
	"/v1/health/service/web?cached&near=_agent",
	"/v1/health/service/web?cached&dc=dc2",
	"/v1/health/connect/web?cached",
	"/v1/health/ingress/web?cached",
	"/v1/query/web/execute?cached",
	"/v1/query/web/execute?cached&dc=dc2",
}

func (a *cachingAgent) getAll() (answers []cachedAnswer) {
	for _, path := range cachedPaths {
		answers = append(answers, a.get(path))
	}
	return answers
}

// useNames registers n services and asks for each.
func (a *cachingAgent) useNames(n int) (paths []string) {
	for i := range n {
		a.register(&wire.RegisterRequest{Node: fmt.Sprint("n", i), Address: "10.0.0.2", Service: &wire.NodeService{Service: fmt.Sprint("app", i)}})
		paths = append(paths, fmt.Sprintf("/v1/health/service/app%d?cached", i))
	}
	for _, path := range paths {
		a.get(path)
	}
	return paths
}

// applyDownPolicy gives the token the permissions of a down policy.
func (a *cachingAgent) applyDownPolicy(policy string, level acl.Level) {
	a.tokensMu.Lock()
	defer a.tokensMu.Unlock()
	a.control.AllowWhileDown = policy == "allow"
	a.callers[""] = acl.NewCaller("primary-dc-down", acl.Merge(level))
	a.callers[""].Unknown = true
}

// testBudget lets a cache refresh 32 empty entries.
const testBudget = 2 << 20

// histories has what may happen between a request and an outage. None of it ends a cached answer.
var histories = map[string]func(*cachingAgent){
	"nothing":      func(*cachingAgent) {},
	"an idle hour": func(*cachingAgent) { time.Sleep(time.Hour) },
	"many other names": func(a *cachingAgent) {
		time.Sleep(time.Minute)
		for _, path := range a.useNames(40) {
			a.get(path + "&near=_agent") // not streamed
		}
	},
	"a flood of unknown names": func(a *cachingAgent) {
		for i := range 300 {
			a.get(fmt.Sprintf("/v1/health/service/%s%d?cached", strings.Repeat("x", 8000), i))
		}
	},
	"down_policy is allow": func(a *cachingAgent) { a.applyDownPolicy("allow", acl.Write) },
}

// streamedOrNot runs a test on the simulated clock, with views and without.
func streamedOrNot(t *testing.T, name string, test func(*testing.T, *cachingAgent)) {
	for _, streamed := range []bool{true, false} {
		t.Run(fmt.Sprintf("%s, streamed: %t", name, streamed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, newCachingAgent(t, streamed, testBudget)) })
		})
	}
}

func TestCacheCarriesThroughAnOutage(t *testing.T) {
	t.Parallel()
	for history, happen := range histories {
		streamedOrNot(t, history, func(t *testing.T, a *cachingAgent) {
			before := a.getAll()
			happen(a)
			for outage, f := range outages {
				a.suffer(f)
				for i, path := range cachedPaths {
					if before[i].body == "[]" && history == "a flood of unknown names" {
						continue // it is like one of those names
					}
					got := a.get(path)
					hasOldData := got.body == before[i].body || strings.Contains(got.body, `"web":["1"]`) // the list of services may have grown
					if got.status != http.StatusOK || !hasOldData || got.took > 2*time.Second {
						t.Errorf("%s: %s: %d %.60q after %s", outage, path, got.status, got.body, got.took)
					}
				}
				time.Sleep(time.Minute)
			}
		})
	}
}

// An outage brings back no answer that was replaced before it.
func TestCacheNeverGoesBack(t *testing.T) {
	t.Parallel()
	for history, happen := range histories {
		streamedOrNot(t, history, func(t *testing.T, a *cachingAgent) {
			paths := []string{"/v1/catalog/services?cached", "/v1/catalog/service/web?cached", "/v1/health/service/web?cached&dc=dc2"}
			for i := range 40 {
				paths = append(paths, fmt.Sprintf("/v1/health/service/web?cached&filter=Service.Port!=%d", i+1))
			}
			for _, path := range paths {
				a.get(path)
			}
			happen(a)
			changedAt := a.change()
			a.suffer(nil) // these streams send no changes, but begin again with the present instances
			time.Sleep(10 * time.Second)
			a.suffer(outages["servers hang"])
			for _, path := range paths {
				if got := a.get(path); got.header.Get("X-Consul-Index") != fmt.Sprint(changedAt) {
					t.Fatalf("%s: %d with the index %s, want %d", path, got.status, got.header.Get("X-Consul-Index"), changedAt)
				}
			}
		})
	}
}

// The cache for reads stands in for a view whose stream is refused. Its entry may lag, so it must not come back after the view has answered.
func TestStandInForAViewDoesNotComeBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const path = "/v1/health/service/web?cached"
		a := newCachingAgent(t, true, testBudget)
		a.refusesStreams.Store(true)
		a.get(path)
		a.suffer(outages["servers are dead"])
		want := fmt.Sprint(a.change())
		a.refusesStreams.Store(false)
		a.refusesReads.Store(true)
		a.suffer(nil)
		for a.get(path).header.Get("X-Consul-Query-Backend") != "streaming" {
			time.Sleep(100 * time.Millisecond)
		}
		a.refusesStreams.Store(true)
		a.suffer(nil)
		time.Sleep(200 * time.Millisecond)
		if got := a.get(path); got.status == http.StatusOK && got.header.Get("X-Consul-Index") != want {
			t.Errorf("the view had the index %s, and now the answer has %s", want, got.header.Get("X-Consul-Index"))
		}
	})
}

// Servers that refuse for their load, as after a restart under request_limits, do not empty the cache.
func TestRefusalForLoadDropsNothing(t *testing.T) {
	t.Parallel()
	for _, refusal := range []error{wire.ErrBusy, wire.ErrRateLimited} {
		synctest.Test(t, func(t *testing.T) {
			a := newCachingAgent(t, false, testBudget)
			before := a.getAll()
			a.suffer(failsAfter(0, refusal))
			time.Sleep(time.Minute)
			for i, got := range a.getAll() {
				if got.body != before[i].body {
					t.Errorf("%v: %s: %d %.60q", refusal, cachedPaths[i], got.status, got.body)
				}
			}
		})
	}
}

// A reload that moves the API to an overlapping address closes the old listener first.
func TestCacheOutlivesTheListeners(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newCachingAgent(t, false, testBudget)
		go a.api.KeepCache(t.Context())
		synctest.Wait()
		a.getAll()
		a.stopServing()
		a.suffer(outages["servers are dead"])
		for i, got := range a.getAll() {
			if got.status != http.StatusOK {
				t.Errorf("%s: %d", cachedPaths[i], got.status)
			}
		}
	})
}

// A program that polls one name after the other does not wait for the servers each time. The headers say that the answers are old.
func TestAllNamesOfASiteAreAnsweredSoon(t *testing.T) {
	t.Parallel()
	streamedOrNot(t, "servers hang", func(t *testing.T, a *cachingAgent) {
		paths := a.useNames(300)
		a.suffer(outages["servers hang"])
		time.Sleep(time.Hour)
		begun := time.Now()
		for _, path := range paths {
			got := a.get(path)
			if age, _ := strconv.Atoi(got.header.Get("Age")); got.header.Get("X-Cache") != "HIT" || age < 3500 || age > 3700 {
				t.Fatalf("%s: %d, %v", path, got.status, got.header)
			}
		}
		if took := time.Since(begun); took > 5*time.Second {
			t.Errorf("%d answers took %s", len(paths), took)
		}
	})
}

func TestWithdrawnPermissionsEndCachedAnswers(t *testing.T) {
	t.Parallel()
	for ending, end := range map[string]func(*cachingAgent){
		"the token gets other permissions":                func(a *cachingAgent) { a.holder("") },
		"the token has expired":                           func(a *cachingAgent) { a.applyDownPolicy("extend-cache", acl.Deny) },
		"it has expired, and the default policy is allow": func(a *cachingAgent) { a.applyDownPolicy("extend-cache", acl.Write) },
		"down_policy is deny":                             func(a *cachingAgent) { a.applyDownPolicy("deny", acl.Deny) },
		"the servers refuse the token": func(a *cachingAgent) {
			a.suffer(failsAfter(0, wire.ErrACLNotFound))
			time.Sleep(2 * time.Second)
			a.getAll()
		},
	} {
		for _, history := range []string{"nothing", "an idle hour", "many other names"} {
			streamedOrNot(t, history+", then "+ending, func(t *testing.T, a *cachingAgent) {
				a.getAll()
				histories[history](a)
				end(a)
				a.suffer(outages["servers are dead"])
				for i, got := range a.getAll() {
					if i > 0 && got.status == http.StatusOK {
						t.Errorf("%s: %.60q", cachedPaths[i], got.body)
					}
				}
			})
		}
	}
}

// While a server answers, no request gets an empty answer that the cache has stopped refreshing.
func TestKeptAnswersAreOnlyForOutages(t *testing.T) {
	t.Parallel()
	for _, query := range []string{"?cached", "?cached&index=1&wait=1s"} {
		streamedOrNot(t, query, func(t *testing.T, a *cachingAgent) {
			path := "/v1/health/service/new" + query
			a.get(path)
			time.Sleep(time.Minute)
			for i := range 40 {
				a.get(fmt.Sprintf("/v1/health/service/unknown%d?cached", i))
			}
			a.suffer(failsAfter(800*time.Millisecond, nil))
			a.register(&wire.RegisterRequest{Node: "n", Address: "10.0.0.2", Service: &wire.NodeService{Service: "new"}})
			if got := a.get(path); !strings.Contains(got.body, "10.0.0.2") {
				t.Errorf("%d %.60q", got.status, got.body)
			}
		})
	}
}

// A watcher with ?cached gets the old answer when its wait is over, and the new one when the servers are back.
func TestCachedWatchInAnOutage(t *testing.T) {
	t.Parallel()
	for _, history := range []string{"nothing", "many other names"} {
		streamedOrNot(t, history, func(t *testing.T, a *cachingAgent) {
			before := a.get("/v1/health/service/web?cached")
			histories[history](a)
			a.suffer(outages["servers are dead"])
			path := "/v1/health/service/web?cached&index=" + before.header.Get("X-Consul-Index")
			if got := a.get(path + "&wait=10s"); got.body != before.body || got.took < 10*time.Second {
				t.Errorf("%d %.60q after %s", got.status, got.body, got.took)
			}
			time.AfterFunc(10*time.Second, func() { a.change(); a.suffer(nil) })
			if got := a.get(path + "&wait=5m"); got.status != http.StatusOK || got.body == before.body || got.took > 2*time.Minute {
				t.Errorf("after the outage: %d %.60q after %s", got.status, got.body, got.took)
			}
		})
	}
}

// Cache-Control decides about answers that are never refreshed. stale-if-error does not wait for servers that hang.
func TestCacheControlInAnOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newCachingAgent(t, false, testBudget)
		const path = "/v1/query/web/execute?cached"
		a.get(path)
		for range 2 { // the answer is in use, and gets older than 72 hours
			time.Sleep(37 * time.Hour)
			a.suffer(outages["servers hang"])
			for control, want := range map[string]int{
				"": 200, "max-age=999999": 200, "max-age=5, stale-if-error=999999": 200,
				"max-age=5": 500, "must-revalidate": 500, "max-age=5, stale-if-error=60": 500,
			} {
				if got := a.get(path, "Cache-Control", control); got.status != want || want == 200 && got.took > 2*time.Second {
					t.Errorf("%q: %d after %s, want %d", control, got.status, got.took, want)
				}
			}
		}
	})
}

// Any caller can ask with ever new parameters or tokens (CVE-2020-13250). The budget covers the answers, and so it bounds
// the number of blocking queries that follow them.
func TestCacheStaysWithinItsMemory(t *testing.T) { expect.InOwnProcess(t, measureFullCache) }

func measureFullCache(t *testing.T) {
	heap := func(t *testing.T) int {
		synctest.Wait()
		runtime.GC() // the second collection empties the pools
		return expect.LiveHeap(t)
	}
	for _, format := range []string{"token=%d", "token=%d&filter=Service.Port!=%[1]d", "near=_agent&filter=Service.Port!=%d"} {
		streamedOrNot(t, format, func(t *testing.T, a *cachingAgent) {
			a.control.Enabled = false
			for i := range 20 {
				a.register(&wire.RegisterRequest{Node: fmt.Sprint("n", i), Address: "10.0.0.2", Service: &wire.NodeService{Service: "web"}})
			}
			for i := range 200 {
				a.get("/v1/health/service/web?cached&" + fmt.Sprintf(format, i+1))
			}
			a.suffer(outages["servers are dead"]) // frees the memory of the servers, which are in this process
			time.Sleep(5 * time.Second)
			full := heap(t)
			a.stopServing()
			if taken := full - heap(t); taken > testBudget || taken < testBudget/3 {
				t.Errorf("the cache takes %d bytes, with a budget of %d", taken, testBudget)
			}
			if !slices.Contains(a.limitsHit, "http_cache") {
				t.Errorf("limits: %v", a.limitsHit)
			}
		})
	}
}
