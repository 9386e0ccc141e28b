package registry_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// sample is some agents of a large cluster, each with a catalog of its own.
type sample struct {
	agents   []*registry.Registry
	catalogs []*catalog

	mu    sync.Mutex
	calls map[int64]int // that begin a comparison or register something, by period
}

const (
	largeCluster = 5000
	sampleSize   = 250
	ratePeriod   = 5 // seconds
)

type countedCatalog struct {
	*catalog
	s *sample
}

func (c countedCatalog) Call(ctx context.Context, method string, args, reply any) error {
	if method != wire.MethodHealthNodeChecks {
		c.s.mu.Lock()
		c.s.calls[time.Now().Unix()/ratePeriod]++
		c.s.mu.Unlock()
	}
	return c.catalog.Call(ctx, method, args, reply)
}

// newSample starts the agents. All their calls fail with err, which may be nil.
func newSample(t *testing.T, size int, err error) *sample {
	s := &sample{calls: map[int64]int{}}
	for range size {
		c := newCatalog()
		c.fail = err
		reg := newRegistry(t, registry.Config{
			RPC: countedCatalog{c, s}, Nodes: func() int { return largeCluster }, Services: []*registry.Service{service("w1")},
			Unanswered: func(err error) bool { return err == errNoServer },
		})
		s.agents, s.catalogs = append(s.agents, reg), append(s.catalogs, c)
		t.Cleanup(start(t, reg))
	}
	synctest.Wait()
	return s
}

func (s *sample) fail(err error) {
	for _, c := range s.catalogs {
		c.with(func() { c.fail = err })
	}
}

func (s *sample) serverJoins() {
	for _, reg := range s.agents {
		reg.SyncSoon()
	}
	synctest.Wait()
}

// watch returns the number of calls during a time, and the highest rate per second that the whole cluster would have had.
func (s *sample) watch(d time.Duration) (total, rate int) {
	s.mu.Lock()
	clear(s.calls)
	s.mu.Unlock()
	time.Sleep(d)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, n := range s.calls {
		total, rate = total+n, max(rate, n*largeCluster/len(s.agents)/ratePeriod)
	}
	return total, rate
}

// Without the spread, a signal causes 1,000 calls a second. The limits leave room for chance.
func TestALargeClusterSpreadsItsComparisons(t *testing.T) {
	t.Parallel()
	for name, begin := range map[string]func(*sample){
		"a server joins": func(s *sample) { s.serverJoins() },
		"servers join one after the other": func(s *sample) {
			for range 9 {
				s.serverJoins()
			}
		},
		"an outage goes on": func(s *sample) {
			s.fail(errNoServer)
			s.serverJoins()
			time.Sleep(time.Minute)
		},
		"an outage ends": func(s *sample) {
			s.fail(errNoServer)
			s.serverJoins()
			time.Sleep(2 * time.Minute)
			s.fail(nil)
			s.serverJoins()
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSample(t, sampleSize, nil)
				begin(s)
				if total, rate := s.watch(80 * time.Second); total < sampleSize || rate > 450 {
					t.Errorf("%d calls of %d agents, and up to %d a second in the cluster", total, sampleSize, rate)
				}
			})
		})
	}
}

func TestRefusedAgentsOfALargeClusterRetryRarely(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := &gate{newCatalog(), func(*wire.RegisterRequest) error { return wire.ErrPermissionDenied }}
		defer start(t, newRegistry(t, registry.Config{RPC: g, Nodes: func() int { return largeCluster }}))()
		time.Sleep(20 * time.Minute)
		g.with(func() {
			if n := g.calls[wire.MethodCatalogRegister]; n < 12 || n > 30 {
				t.Errorf("%d attempts", n)
			}
		})
	})
}

// What concerns only one agent takes no longer in a large cluster than in a small one.
func TestAnAgentOfALargeClusterDoesNotWaitForItself(t *testing.T) {
	t.Parallel()
	register := func(t *testing.T, s *sample) {
		for _, reg := range s.agents {
			must(t, reg.RegisterService(service("new"), false))
		}
		synctest.Wait()
	}
	for name, tc := range map[string]struct {
		first  error // of the first calls
		then   func(*testing.T, *sample)
		within time.Duration
	}{
		"a change while a comparison is planned": {nil, func(t *testing.T, s *sample) { s.serverJoins(); register(t, s) }, 0},
		"its first server": {errNoServer, func(t *testing.T, s *sample) {
			register(t, s)
			s.fail(nil)
			s.serverJoins()
		}, 3 * time.Second},
		"a change during an election": {nil, func(t *testing.T, s *sample) {
			s.fail(errNoServer)
			register(t, s)
			s.fail(nil)
		}, 2 * time.Second},
		"a change during an outage": {nil, func(t *testing.T, s *sample) {
			s.fail(errNoServer)
			time.Sleep(30 * time.Minute)
			register(t, s)
			s.fail(nil)
		}, 30 * time.Second},
		"a change after an outage": {errNoServer, func(t *testing.T, s *sample) {
			time.Sleep(time.Minute)
			s.fail(nil)
			s.serverJoins()
			register(t, s)
		}, 0},
		"a new token": {nil, func(t *testing.T, s *sample) {
			register(t, s)
			for i, c := range s.catalogs {
				c.with(func() { clear(c.services) })
				s.agents[i].SyncSoon()
				synctest.Wait()
				s.agents[i].SyncNow()
			}
		}, 3 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSample(t, 20, tc.first)
				tc.then(t, s)
				time.Sleep(tc.within)
				synctest.Wait()
				for _, c := range s.catalogs {
					if c.services["new"] == nil {
						t.Fatalf("the service is not in the catalog after %s", tc.within)
					}
				}
			})
		})
	}
}
