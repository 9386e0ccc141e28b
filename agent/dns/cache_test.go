package dns

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"lictor/internal/refresh"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

func TestChangesAreSeen(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"server", "client", "client with cache"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			c := filled(kind == "server")
			r := start(t, c, func(c *Config) { c.Settings.UseCache = kind == "client with cache" })
			rcode := func(want int) func() bool {
				return func() bool { return r.get("web.service.consul.", dns.TypeSRV).Rcode == want }
			}
			at := func(what string, ok func() bool) { // a cache is updated in the background, all others at once
				t.Helper()
				if kind != "client with cache" && !ok() {
					t.Errorf("%s is not seen at once", what)
				}
				expect.Eventually(t, what, ok)
			}
			at("what is there", rcode(dns.RcodeSuccess))
			c.remove("web")
			at("what was removed", rcode(dns.RcodeNameError))
			c.service("w9", "web", 1)
			at("what came", rcode(dns.RcodeSuccess))
			at("who has an address", func() bool { return r.get("9.0.0.10.in-addr.arpa.", dns.TypePTR).Rcode == 0 })
			c.node("late", "10.0.7.7", nil)
			expect.Eventually(t, "who has got one", func() bool { return r.get("7.7.0.10.in-addr.arpa.", dns.TypePTR).Rcode == 0 })
		})
	}
}

// What was found with a token that permitted it is not told any more when the token does not.
func TestLostRights(t *testing.T) {
	t.Parallel()
	rcode := func(r *running) int { return r.get("web.service.consul.", dns.TypeSRV).Rcode }
	c := filled(true)
	r := start(t, c, nil)
	for range 2 {
		for rights, want := range map[string]int{"all": dns.RcodeSuccess, "nothing": dns.RcodeNameError} {
			c.locked(func() { c.rights = rights })
			if got := rcode(r); got != want {
				t.Errorf("with the rights %q, the answer is %s", rights, dns.RcodeToString[got])
			}
		}
	}

	c = filled(false)
	r = start(t, c, func(c *Config) { c.Settings.UseCache = true })
	expect.Eventually(t, "the slot", func() bool {
		return rcode(r) == 0 && r.isRefreshed()
	})
	c.locked(func() { c.fail = wire.ErrACLNotFound })
	c.edit(func() {})
	expect.Eventually(t, "the answer without a token", func() bool { return rcode(r) == dns.RcodeServerFailure })

	c.locked(func() { c.fail = nil })
	expect.Eventually(t, "the slot", func() bool {
		return rcode(r) == 0 && r.isRefreshed()
	})
	c.locked(func() { c.rights = "nothing" }) // the agent has another token
	r.UseToken("other")
	if got := rcode(r); got != dns.RcodeNameError {
		t.Errorf("after a change of the token, the answer is %s", dns.RcodeToString[got])
	}
}

func TestServerMakesNoCalls(t *testing.T) {
	t.Parallel()
	c := filled(true)
	r := start(t, c, nil)
	for range 3 {
		for _, row := range rows {
			// Skip other datacenters, and prepared queries, which may lead to one.
			if row.name != "web.service.dc2.consul." && row.name != "web.service.dc9.consul." && row.name != "foo.consul." && row.name != "web.query.consul." {
				r.ask(question(row.name, row.qtype), "tcp")
			}
		}
	}
	if calls := c.calledMethods(); len(calls) > 0 {
		t.Errorf("%q", calls)
	}
}

func TestCacheMakesOneCall(t *testing.T) {
	t.Parallel()
	c := filled(false)
	r := start(t, c, func(c *Config) { c.Settings.UseCache = true })
	get := func() {
		if m := r.get("web.service.consul.", dns.TypeA); len(m.Answer) != 1 {
			t.Fatalf("%v", m)
		}
	}
	expect.Eventually(t, "the slot", func() bool { // Run may not have begun yet
		get()
		return r.isRefreshed()
	})
	before := c.lookupCount()
	for range 50 {
		get()
	}
	if n := c.lookupCount() - before; n > 0 {
		t.Errorf("%d calls for 50 questions", n)
	}
	// The cached answer is used while the servers do not answer.
	c.locked(func() { c.fail = wire.ErrNoServers })
	c.edit(func() {})
	for range 10 {
		if m := r.get("web.service.consul.", dns.TypeA); len(m.Answer) != 1 {
			t.Errorf("%v", m)
		}
	}
	if m := r.get("svcip.service.consul.", dns.TypeA); m.Rcode != dns.RcodeServerFailure || m.Authoritative {
		t.Errorf("what is not kept: %v", m)
	}
}

// cached returns the data in the cache, or nil.
func (s *Server) cached(k key) *data {
	if entry := s.cache.entries.Get(k, time.Now()); entry != nil {
		return entry.Value.Load()
	}
	return nil
}

// isRefreshed reports whether blocking queries keep the service "web" up to date.
func (s *Server) isRefreshed() bool {
	entry := s.cache.entries.Get(key{form: formService, text: "web"}, time.Now())
	return entry != nil && entry.IsRefreshed()
}

// A lookup that begins with one token and ends after the agent has got another one answers no later question, and does not block the
// cache for later lookups.
func TestNewTokenDuringLookup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCachingClient(t, smallCache)
		c.suffer(failsAfter(time.Second, nil))
		go c.ask("web.service.consul.", dns.TypeA)
		synctest.Wait()
		c.server.UseToken("other")
		c.suffer(outages["servers refuse connections"])
		time.Sleep(time.Second)
		if got, _ := c.ask("web.service.consul.", dns.TypeA); got != "SERVFAIL[]" {
			t.Errorf("with the new token: %s", got)
		}
		c.suffer(nil)
		time.Sleep(time.Second)
		if c.ask("web.service.consul.", dns.TypeA); !c.server.isRefreshed() {
			t.Error("the new answer is not refreshed")
		}
	})
}

// Without allow_stale, the cache is kept up to date by consistent reads.
func TestCacheWithoutStaleReads(t *testing.T) {
	t.Parallel()
	c := filled(false)
	c.lastContact = time.Minute // for stale reads
	r := start(t, c, func(c *Config) { c.Settings.UseCache, c.Settings.AllowStale = true, false })
	kept := func() *data {
		r.get("web.service.consul.", dns.TypeA)
		return r.cached(key{form: formService, text: "web"})
	}
	expect.Eventually(t, "the slot", func() bool { return kept() != nil && r.isRefreshed() }) // Run may not have begun yet
	was := kept()
	c.edit(func() {})
	expect.Eventually(t, "the news", func() bool { return kept().index != was.index })
	if d := kept(); d.lastContact != 0 {
		t.Errorf("kept fresh by an answer that was %s old", d.lastContact)
	}
}

func TestCacheMaxAge(t *testing.T) {
	t.Parallel()
	c := filled(false)
	r := start(t, c, func(c *Config) { c.Settings.UseCache, c.Settings.CacheMaxAge = true, time.Minute })
	k := key{form: formService, text: "web"}
	expect.Eventually(t, "the slot", func() bool {
		r.get("web.service.consul.", dns.TypeA)
		return r.isRefreshed()
	})
	// The server hangs and reports no changes: data that is too old is fetched again.
	before := len(c.calledMethods())
	for range 2 {
		r.cached(k).confirmedAt.Store(time.Now().Add(-2 * time.Minute).UnixNano())
		for range 5 {
			if m := r.get("web.service.consul.", dns.TypeA); len(m.Answer) != 1 {
				t.Errorf("%v", m)
			}
		}
	}
	if n := len(c.calledMethods()) - before; n < 2 || n > 3 { // one may be the blocking query
		t.Errorf("%d calls", n)
	}
	c.locked(func() { c.fail = wire.ErrNoServers })
	if m := r.get("web.service.consul.", dns.TypeA); len(m.Answer) != 1 {
		t.Errorf("%v", m)
	}
	r.cached(k).confirmedAt.Store(time.Now().Add(-2 * time.Minute).UnixNano())
	// As in Consul, the cache answers at any age during an outage of the servers.
	if m := r.get("web.service.consul.", dns.TypeA); len(m.Answer) != 1 {
		t.Errorf("without servers: %v", m)
	}
	c.locked(func() { c.fail = wire.ErrPermissionDenied })
	if m := r.get("web.service.consul.", dns.TypeA); len(m.Answer) != 0 {
		t.Errorf("with a token that is refused: %v", m)
	}
	// The first question after the outage gets fresh data.
	c.locked(func() { c.fail = nil })
	r.get("web.service.consul.", dns.TypeA)
	if age := time.Since(time.Unix(0, r.cached(k).confirmedAt.Load())); age > time.Minute {
		t.Errorf("after the outage, the data is %s old", age)
	}
}

// The late result of a blocking query does not replace newer data.
func TestLateRefresh(t *testing.T) {
	t.Parallel()
	s := newServer(t, newCatalog(false))
	stop := s.cache.entries.Use()
	defer stop()
	k := key{form: formNode, text: "n"}
	g := s.settings.Load()
	first, second, late := &data{settings: g, index: 5}, &data{settings: g, index: 9}, &data{settings: g, index: 7}
	entry := s.cache.put(k, first)
	s.cache.entries.Refresh(entry, func(ctx context.Context) { <-ctx.Done() })
	s.cache.put(k, second)
	if s.cache.replace(entry, first, late); entry.Value.Load() != second {
		t.Errorf("index %d", entry.Value.Load().index)
	}
	// But after a snapshot was restored, the index may be lower.
	if s.cache.replace(entry, second, late); entry.Value.Load() != late {
		t.Errorf("index %d", entry.Value.Load().index)
	}
}

func TestStaleAnswers(t *testing.T) {
	t.Parallel()
	for _, server := range []bool{true, false} {
		t.Run(fmt.Sprintf("server %t", server), func(t *testing.T) {
			t.Parallel()
			c := filled(server)
			s := newServer(t, c) // without Run, which would reset the counters
			get := func() *dns.Msg { return handled(t, s, question("web.service.consul.", dns.TypeA), "127.0.0.1:53") }
			if get(); s.counters.stale.Load() != 0 {
				t.Error("a fresh answer counts as stale")
			}
			c.locked(func() { c.lastContact = time.Minute }) // as if there were no leader
			if m := get(); len(m.Answer) != 1 || s.counters.stale.Load() != 1 {
				t.Errorf("%v, %d counted", m, s.counters.stale.Load())
			}
			// Data older than max_stale is read again from the leader.
			g := defaults()
			g.MaxStale = 10 * time.Second
			s.Reload(g)
			before := len(c.calledMethods())
			if m := get(); len(m.Answer) != 1 || len(c.calledMethods()) == before {
				t.Errorf("%v after %d calls", m, len(c.calledMethods())-before)
			}
			c.locked(func() { c.fail = errors.New("rpc error making call: " + wire.ErrNoLeader.Error()) })
			if m := get(); m.Rcode != dns.RcodeServerFailure || m.Authoritative || len(m.Ns) > 0 {
				t.Errorf("%v", m)
			}
			// Without allow_stale, a follower does not use its own state.
			g = defaults()
			g.AllowStale = false
			c.locked(func() { c.fail, c.lastContact = nil, 0 })
			s.Reload(g)
			before = len(c.calledMethods())
			get()
			if len(c.calledMethods()) == before {
				t.Error("the leader was not asked")
			}
			if !server {
				return
			}
			// But the leader does, and it caches the records.
			c.locked(func() { c.leading = true })
			before = len(c.calledMethods())
			get()
			k := key{form: formService, text: "web"}
			kept := s.cached(k)
			if m := get(); len(m.Answer) != 1 || len(c.calledMethods()) != before || kept == nil || s.cached(k) != kept {
				t.Errorf("the leader: %v after %d calls", m, len(c.calledMethods())-before)
			}
		})
	}
}

// A call to a server that hangs ends in SERVFAIL, and does not delay other questions.
func TestNoQuestionIsLeftUnanswered(t *testing.T) {
	t.Parallel()
	c := filled(false)
	c.locked(func() { c.stall = make(chan struct{}) })
	r := start(t, c, nil)
	slow := make(chan *dns.Msg)
	begun := time.Now()
	for range 20 {
		go func() {
			a, _, err := (&dns.Client{Timeout: 20 * time.Second}).Exchange(question("web.service.consul.", dns.TypeA), r.addr)
			if err != nil {
				t.Error(err)
			}
			slow <- a
		}()
	}
	if m := r.get("0a090909.addr.consul.", dns.TypeA); len(m.Answer) != 1 || time.Since(begun) > lookupTimeout {
		t.Errorf("%v after %s", m, time.Since(begun))
	}
	for range 20 {
		if m := <-slow; m == nil || m.Rcode != dns.RcodeServerFailure {
			t.Errorf("%v", m)
		}
	}
}

// Equal questions at the same time share one call, even if the result is not cached.
// Without stale reads they share the next call.
func TestCallsAreShared(t *testing.T) {
	t.Parallel()
	for stale, want := range map[bool]int{true: 1, false: 2} {
		synctest.Test(t, func(t *testing.T) {
			c := filled(false)
			stall := make(chan struct{})
			c.locked(func() { c.stall = stall })
			settings := defaults()
			settings.AllowStale = stale
			s, err := New(Config{Source: c, Datacenter: "dc1", Domain: "consul", Settings: settings})
			if err != nil {
				t.Fatal(err)
			}
			ask := func() {
				q := waitingQuery(t, s)
				if d, err := s.find(t.Context(), q, key{form: formService, text: "nope"}); err != nil || !d.empty() {
					t.Errorf("%v, error %v", d, err)
				}
			}
			var asking sync.WaitGroup
			for range 20 {
				asking.Go(ask)
			}
			synctest.Wait() // all queries now wait for the first call
			close(stall)
			asking.Wait()
			if calls := len(c.calledMethods()); calls != want {
				t.Errorf("stale %t: %d calls, want %d", stale, calls, want)
			}
			ask() // a later question needs a new call
			if calls := len(c.calledMethods()); calls != want+1 {
				t.Errorf("stale %t: %d calls in the end", stale, calls)
			}
		})
	}
}

// Big services are cached, too, because reading them for each question is expensive.
func TestBigServicesAreCached(t *testing.T) {
	t.Parallel()
	c := newCatalog(true)
	for _, name := range []string{"small", "big"} {
		c.service("server-1", name, 1)
	}
	const more = 5000
	big := slices.IndexFunc(c.instances, func(in wire.CheckServiceNode) bool { return in.Service.Service == "big" })
	c.edit(func() { c.instances = append(c.instances, slices.Repeat(c.instances[big:big+1], more)...) })
	s := newServer(t, c)
	kept := func(name string) *data {
		handled(t, s, question(name+".service.consul.", dns.TypeA), outsider)
		return s.cached(key{form: formService, text: name})
	}
	if d := kept("big"); d == nil || len(d.instances) != more+1 || kept("big") != d {
		t.Error("it is read again for each question")
	}
	if d := kept("small"); d == nil || kept("small") != d {
		t.Error("it keeps out others")
	}
}

func TestInvalidDomain(t *testing.T) {
	t.Parallel()
	for _, domain := range []string{"", "a..b", "."} {
		if _, err := New(Config{Source: newCatalog(true), Domain: domain}); err == nil {
			t.Errorf("domain %q", domain)
		}
	}
}

// After an outage, the servers may be new ones with the state of a backup. The cache does not wait for them to reach its index.
func TestCacheAfterAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := filled(false)
		c.fail = wire.ErrNoServers
		s := newServer(t, c)
		s.Reload(Settings{UseCache: true})
		defer s.cache.entries.Use()()
		k := key{form: formService, text: "web"}
		s.keepFresh(s.cache.put(k, &data{settings: s.settings.Load(), index: 1 << 40}))
		synctest.Wait()
		c.locked(func() { c.fail = nil })
		time.Sleep(2 * refresh.Pause)
		if d := s.cached(k); len(d.instances) == 0 {
			t.Errorf("the cache still has the index %d", d.index)
		}
	})
}
