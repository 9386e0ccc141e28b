package dns

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"lictor/internal/limit"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// cachingClient is a client agent with use_cache on the simulated clock, and its servers.
type cachingClient struct {
	*catalog
	t      *testing.T
	server *Server

	faultMu   sync.Mutex // guards the fields below
	fault     fault
	stamp     uint64 // the permissions of the agent's token, as the agent sees them
	stampErr  error
	limitsHit []limit.Name
}

// fault returns the error of a call, or nil if the servers answer it.
type fault func(ctx context.Context, req wire.ReadRequest) error

func failsAfter(wait time.Duration, err error) fault {
	return func(ctx context.Context, _ wire.ReadRequest) error {
		select {
		case <-time.After(wait):
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

var outages = map[string]fault{
	"servers refuse connections": failsAfter(0, wire.ErrNoServers),
	"no server is known":         failsAfter(500*time.Millisecond, context.DeadlineExceeded),
	"servers hang":               failsAfter(time.Hour, context.DeadlineExceeded),
	"no quorum":                  failsAfter(7*time.Second, wire.ErrNoLeader),
	"dc2 is unreachable": func(_ context.Context, req wire.ReadRequest) error {
		if req.RequestDatacenter() == "dc2" {
			return wire.ErrNoPath
		}
		return nil
	},
}

// smallCache is the DNS budget of an agent with 512 MiB.
const smallCache = 16 << 20

func newCachingClient(t *testing.T, budget int) *cachingClient {
	c := &cachingClient{catalog: filled(false), t: t, stamp: 1}
	c.queries = map[string]*wire.PreparedQueryExecuteResponse{"web": {Service: "web", Nodes: c.serviceLocked("web", "")}}
	settings := defaults()
	settings.UseCache = true
	var err error
	c.server, err = New(Config{
		Source: c, Datacenter: "dc1", Domain: "consul", Settings: settings, CacheBytes: budget,
		Rights: func(context.Context) (stamp uint64, err error) {
			c.change(func() { stamp, err = c.stamp, c.stampErr })
			return stamp, err
		},
		Limits: func(name limit.Name, _ error) { c.change(func() { c.limitsHit = append(c.limitsHit, name) }) },
	})
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	running.Go(func() { c.server.Run(t.Context()) })
	t.Cleanup(running.Wait)
	synctest.Wait()
	return c
}

func (c *cachingClient) change(edit func()) {
	c.faultMu.Lock()
	defer c.faultMu.Unlock()
	edit()
}

// RPC implements Source. A fault also hits the blocking queries that are running.
func (c *cachingClient) RPC(ctx context.Context, method string, args, reply any) error {
	err := c.catalog.RPC(ctx, method, args, reply)
	var f fault
	c.change(func() { f = c.fault })
	if f != nil {
		if err := f(ctx, args.(wire.ReadRequest)); err != nil {
			return err
		}
	}
	return err
}

func (c *cachingClient) suffer(f fault) {
	c.change(func() { c.fault = f })
	c.edit(func() {})
	synctest.Wait()
}

func (c *cachingClient) reload(edit func(*Settings)) {
	settings := c.server.settings.Load().Settings
	edit(&settings)
	c.server.Reload(settings)
}

// resolverTimeout is how long the least patient of the usual resolvers waits.
const resolverTimeout = 2 * time.Second

// ask returns the response code and the records of an answer, and how long it took.
func (c *cachingClient) ask(name string, qtype uint16) (answer string, took time.Duration) {
	begun := time.Now()
	m := handled(c.t, c.server, question(name, qtype), "10.0.0.99:53")
	return fmt.Sprint(dns.RcodeToString[m.Rcode], texts(m.Answer)), time.Since(begun)
}

// cachedLookups has a question for each kind of lookup.
var cachedLookups = []struct {
	name  string
	qtype uint16
}{
	{"web.service.consul.", dns.TypeA},
	{"_web._prod.service.consul.", dns.TypeSRV},
	{"toweb.service.consul.", dns.TypeA}, // an alias
	{"bad.service.consul.", dns.TypeA},   // no healthy instance
	{"w9.node.consul.", dns.TypeA},
	{"web.query.consul.", dns.TypeSRV},
	{"9.0.0.10.in-addr.arpa.", dns.TypePTR},
	{"consul.", dns.TypeNS},
	{"web.service.dc2.consul.", dns.TypeA},
	{"w9.node.dc2.consul.", dns.TypeA},
	{"web.query.dc2.consul.", dns.TypeA},
	{"service.dc2.consul.", dns.TypeA}, // a resolver with QNAME minimization asks this first
}

func (c *cachingClient) askAll() (answers []string) {
	for _, l := range cachedLookups {
		answer, _ := c.ask(l.name, l.qtype)
		answers = append(answers, answer)
	}
	return answers
}

// useNames registers n services and asks for each.
func (c *cachingClient) useNames(n int) (names []string) {
	for i := range n {
		c.service("w9", fmt.Sprint("app", i), 80)
		names = append(names, fmt.Sprintf("app%d.service.consul.", i))
	}
	for _, name := range names {
		c.ask(name, dns.TypeA)
	}
	return names
}

// histories has what may happen between a question and an outage. None of it ends a cached answer.
var histories = map[string]func(*cachingClient){
	"nothing":      func(*cachingClient) {},
	"an idle hour": func(*cachingClient) { time.Sleep(time.Hour) },
	"many other names": func(c *cachingClient) {
		time.Sleep(time.Minute)
		c.useNames(300)
	},
	"a reload without changes": func(c *cachingClient) {
		c.server.UseToken("")
		c.reload(func(*Settings) {})
	},
	"a reload with new settings": func(c *cachingClient) {
		c.reload(func(s *Settings) { s.UDPAnswerLimit, s.OnlyPassing, s.NodeTTL = 5, true, time.Minute })
	},
	"cache_max_age has passed": func(c *cachingClient) {
		c.reload(func(s *Settings) { s.CacheMaxAge = time.Second })
		time.Sleep(2 * time.Second)
	},
	"a refusal for load": func(c *cachingClient) {
		c.suffer(failsAfter(0, wire.ErrBusy))
		c.askAll()
		time.Sleep(time.Minute)
		c.suffer(nil)
		time.Sleep(time.Minute)
	},
	"down_policy is allow": func(c *cachingClient) {
		c.change(func() { c.stamp = 0 })
		time.Sleep(time.Minute)
	},
}

func TestCacheCarriesThroughAnOutage(t *testing.T) {
	t.Parallel()
	for history, happen := range histories {
		for outage, f := range outages {
			t.Run(history+", then "+outage, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newCachingClient(t, smallCache)
					before := c.askAll()
					happen(c)
					c.suffer(f)
					for range 2 {
						for i, l := range cachedLookups {
							if got, took := c.ask(l.name, l.qtype); got != before[i] || took >= resolverTimeout {
								t.Errorf("%s: %s after %s, want %s", l.name, got, took, before[i])
							}
						}
						time.Sleep(time.Minute)
					}
				})
			})
		}
	}
}

// An outage brings back no node and no instance that was gone before it.
func TestCacheNeverGoesBack(t *testing.T) {
	t.Parallel()
	happenings := maps.Clone(histories)
	happenings["use_cache is turned on"] = func(c *cachingClient) {
		c.reload(func(s *Settings) { s.UseCache = false })
		c.askAll()
		c.reload(func(s *Settings) { s.UseCache = true })
	}
	for history, happen := range happenings {
		t.Run(history, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCachingClient(t, smallCache)
				names := append(c.useNames(300), "web.service.consul.", "w9.node.consul.", "web.service.dc2.consul.")
				c.askAll()
				happen(c)
				c.edit(func() { c.nodes, c.instances = nil, nil })
				time.Sleep(10 * time.Second)
				c.suffer(outages["servers hang"])
				for _, name := range names {
					if got, _ := c.ask(name, dns.TypeA); !strings.HasSuffix(got, "[]") {
						t.Fatalf("%s: %s", name, got)
					}
				}
			})
		})
	}
}

// A resolver that asks for one name after the other does not wait for the servers each time.
func TestAllNamesOfASiteAreAnsweredSoon(t *testing.T) {
	t.Parallel()
	for outage, f := range outages {
		t.Run(outage, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCachingClient(t, smallCache)
				names := c.useNames(600)
				c.suffer(f)
				begun := time.Now()
				for _, name := range names {
					if got, _ := c.ask(name, dns.TypeA); !strings.Contains(got, "10.0.0.9") {
						t.Fatalf("%s: %s", name, got)
					}
				}
				if took := time.Since(begun); took > 5*time.Second {
					t.Errorf("%d answers took %s", len(names), took)
				}
			})
		})
	}
}

// Questions for other names wait for the servers in vain, and take all places.
func TestKeptAnswersNeedNoPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCachingClient(t, smallCache)
		const reverse = "9.0.0.10.in-addr.arpa." // it has no index to follow
		want, _ := c.ask(reverse, dns.TypePTR)
		c.suffer(outages["servers hang"])
		c.ask(reverse, dns.TypePTR)
		defer c.server.waiting.enter(destination{kind: toServers}, c.server.waiting.budget, func() {}).leave()
		for range 10 {
			if got, took := c.ask(reverse, dns.TypePTR); got != want || took > 0 {
				t.Errorf("%s after %s", got, took)
			}
			time.Sleep(time.Second)
		}
	})
}

func TestWithdrawnPermissionsEndCachedAnswers(t *testing.T) {
	t.Parallel()
	for ending, end := range map[string]func(*cachingClient){
		"the agent gets another token":        func(c *cachingClient) { c.server.UseToken("other") },
		"the token gets other permissions":    func(c *cachingClient) { c.change(func() { c.stamp++ }) },
		"the token has expired or is deleted": func(c *cachingClient) { c.change(func() { c.stampErr = wire.ErrACLNotFound }) },
		"down_policy is deny":                 func(c *cachingClient) { c.change(func() { c.stampErr = wire.ErrPermissionDenied }) },
		"the servers refuse each lookup": func(c *cachingClient) {
			c.suffer(failsAfter(0, wire.ErrPermissionDenied))
			time.Sleep(2 * time.Second)
			c.askAll()
		},
		"the servers refuse the token once": func(c *cachingClient) {
			c.suffer(failsAfter(0, wire.ErrACLNotFound))
			c.ask("other.service.consul.", dns.TypeA)
		},
		"use_cache is turned off": func(c *cachingClient) { c.reload(func(s *Settings) { s.UseCache = false }) },
	} {
		for _, history := range []string{"nothing", "an idle hour", "a reload with new settings"} {
			t.Run(history+", then "+ending, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newCachingClient(t, smallCache)
					c.askAll()
					histories[history](c)
					end(c)
					c.suffer(outages["servers refuse connections"])
					time.Sleep(2 * time.Second)
					for i, got := range c.askAll() {
						if got != "SERVFAIL[]" {
							t.Errorf("%s: %s", cachedLookups[i].name, got)
						}
					}
				})
			})
		}
	}
}

// While a server answers, no lookup gets data that the cache has stopped refreshing.
func TestKeptAnswersAreOnlyForOutages(t *testing.T) {
	t.Parallel()
	for name, before := range map[string]func(*cachingClient){
		"healthy servers": func(*cachingClient) {},
		"slow servers":    func(c *cachingClient) { c.suffer(failsAfter(800*time.Millisecond, nil)) },
		"after an outage": func(c *cachingClient) {
			c.suffer(outages["no quorum"])
			c.askAll()
			c.suffer(nil)
			time.Sleep(10 * time.Second)
		},
		"another prepared query hangs": func(c *cachingClient) {
			c.ask("hangs.query.consul.", dns.TypeA)
			c.suffer(func(ctx context.Context, req wire.ReadRequest) error {
				if r, ok := req.(*wire.PreparedQueryExecuteRequest); ok && r.QueryIDOrName == "hangs" {
					return outages["servers hang"](ctx, req)
				}
				return nil
			})
			c.ask("hangs.query.consul.", dns.TypeA)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCachingClient(t, smallCache)
				c.askAll()
				time.Sleep(time.Hour)
				before(c)
				c.edit(func() { c.nodes, c.instances, c.queries = nil, nil, nil })
				time.Sleep(5 * time.Second) // the entries that are followed learn of the change
				for i, got := range c.askAll() {
					if !strings.HasSuffix(got, "[]") || strings.HasPrefix(got, "SERVFAIL") {
						t.Errorf("%s: %s", cachedLookups[i].name, got)
					}
				}
				c.suffer(outages["servers refuse connections"])
				for i, got := range c.askAll() {
					if !strings.HasSuffix(got, "[]") {
						t.Errorf("%s is back in an outage: %s", cachedLookups[i].name, got)
					}
				}
			})
		})
	}
}

// New settings apply to cached data, even without servers.
func TestReloadAppliesToCachedData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCachingClient(t, smallCache)
		c.reload(func(s *Settings) { s.OnlyPassing = true })
		c.ask("warned.service.consul.", dns.TypeA)
		c.suffer(outages["servers hang"])
		for _, onlyPassing := range []bool{false, true, false} {
			c.reload(func(s *Settings) { s.OnlyPassing = onlyPassing })
			if got, _ := c.ask("warned.service.consul.", dns.TypeA); strings.Contains(got, "10.0.0.9") == onlyPassing {
				t.Errorf("only_passing is %t: %s", onlyPassing, got)
			}
		}
	})
}

// In an outage, a caller gets as many instances of a prepared query as before, even if a caller that takes fewer has asked since.
func TestKeptQueryHasEnoughInstances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCachingClient(t, smallCache)
		c.queries["many"] = &wire.PreparedQueryExecuteResponse{Service: "many", Nodes: many(60).serviceLocked("many", "")}
		count := func(m *dns.Msg) int { return len(handled(t, c.server, m, "127.0.0.1:53").Answer) }
		large := withEDNS(question("many.query.consul.", dns.TypeA), 4096)
		count(large)
		count(question("many.query.consul.", dns.TypeA))
		c.suffer(outages["servers hang"])
		if got := count(large); got != 60 {
			t.Errorf("%d records", got)
		}
	})
}

func TestUnknownNamesDoNotEvictOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCachingClient(t, 256<<10)
		before := c.askAll()
		for i := range 500 {
			for _, format := range []string{"x%d.service.consul.", "x%d.web.service.consul.", "x%d.node.consul.", "x%d.query.consul.", "x%d.consul."} {
				c.ask(fmt.Sprintf(format, i), dns.TypeA)
			}
			reverse, _ := dns.ReverseAddr(netip.AddrFrom4([4]byte{10, 7, byte(i >> 8), byte(i)}).String())
			c.ask(reverse, dns.TypePTR)
		}
		c.suffer(outages["servers refuse connections"])
		if got := c.askAll(); !slices.Equal(got, before) || len(c.limitsHit) > 0 {
			t.Errorf("%q, want %q; limits: %v", got, before, c.limitsHit)
		}
	})
}

// copyingSource gives each reply instances of its own, as a real connection does.
type copyingSource struct{ Source }

func (s copyingSource) RPC(ctx context.Context, method string, args, reply any) error {
	err := s.Source.RPC(ctx, method, args, reply)
	if r, ok := reply.(*wire.IndexedCheckServiceNodes); ok && err == nil {
		r.Nodes = many(20).serviceLocked("many", "")
	}
	return err
}

// The budget covers the instances and the records made from them, and the cache names its limit when that is not enough.
func TestCacheStaysWithinItsMemory(t *testing.T) { expect.InOwnProcess(t, measureFullCache) }

func measureFullCache(t *testing.T) {
	heap := func(t *testing.T) int {
		synctest.Wait()
		runtime.GC() // the second collection empties the pools
		return expect.LiveHeap(t)
	}
	synctest.Test(t, func(t *testing.T) {
		const budget = 4 << 20
		c := newCachingClient(t, budget)
		c.server.cfg.Source = copyingSource{c}
		for i := range 400 {
			for _, qtype := range []uint16{dns.TypeA, dns.TypeANY, dns.TypeSRV} {
				c.ask(fmt.Sprintf("s%d.service.consul.", i), qtype)
			}
		}
		full := heap(t)
		c.server.UseToken("other") // empties the cache
		if taken := full - heap(t); taken > budget || taken < budget/3 {
			t.Errorf("the cache takes %d bytes, with a budget of %d", taken, budget)
		}
		if !slices.Contains(c.limitsHit, "dns_cache") {
			t.Errorf("limits: %v", c.limitsHit)
		}
	})
}
