package trust

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// planSource answers an agent's queries for the plan, and notes its confirmations.
type planSource struct {
	refusal error // the answer to confirmations
	isOlder bool  // the server does not know wire.QueryOptions.Linger

	mu        sync.Mutex // guards the fields below
	reply     wire.SecurePlanReply
	changed   chan struct{}
	queries   int
	confirmed int
}

// stepPlan gives an agent the slots of a step with handshakes. The agent is an exception, so it need not be able to take the step.
var stepPlan = wire.SecurePlan{Step: wire.SecureReady, Target: wire.SecureStrict, Except: []string{"c1"}}

// followKeyChange adds a change of the gossip key to plan, and makes c follow it.
func followKeyChange(t *testing.T, c *simulatedClient, plan wire.SecurePlan, refusal error) *planSource {
	s := &planSource{refusal: refusal, changed: make(chan struct{})}
	s.changeKey(t, c, plan)
	return s
}

// changeKey starts c, and publishes the change while its query waits.
func (s *planSource) changeKey(t *testing.T, c *simulatedClient, plan wire.SecurePlan) {
	plan.Keys.Phase = wire.KeysInstall
	plan.Keys.Key, _ = c.cfg.LAN.Fingerprints()
	s.publish(wire.SecurePlan{})
	c.cfg.Call = s.call
	go c.run(t.Context(), c.planDuty())
	synctest.Wait()
	s.publish(plan)
}

func (s *planSource) publish(plan wire.SecurePlan, revoked ...*wire.Revocation) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reply.Index++
	s.reply.Plan, s.reply.Revoked = &plan, revoked
	s.reply.Plan.ModifyIndex = s.reply.Index
	close(s.changed)
	s.changed = make(chan struct{})
}

func (s *planSource) call(ctx context.Context, method string, args, reply any) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if method == wire.MethodSecureConfirm {
		s.confirmed++
		return s.refusal
	}
	s.queries++
	var lingered time.Duration
	if req, changed := args.(*wire.SecurePlanRequest), s.changed; req.MinQueryIndex == s.reply.Index {
		s.mu.Unlock()
		select {
		case <-changed:
			if !s.isOlder && sleep.For(ctx, req.Linger) {
				lingered = req.Linger
			}
		case <-ctx.Done():
		case <-time.After(req.MaxQueryTime):
		}
		s.mu.Lock()
	}
	*reply.(*wire.SecurePlanReply) = s.reply
	reply.(*wire.SecurePlanReply).Lingered = lingered
	return nil
}

func (s *planSource) counts() (queries, confirmations int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.queries, s.confirmed
}

// forEachWait runs test for each size of a cluster, with a quick and with a lagging server. The slots are random, so it repeats each case.
func forEachWait(t *testing.T, test func(*testing.T, *simulatedClient)) {
	for _, agents := range []int{3, 5000, 50_000} {
		for _, lags := range []bool{false, true} {
			t.Run(fmt.Sprintf("agents=%d,lags=%t", agents, lags), func(t *testing.T) {
				for range 3 {
					simulateClient(t, agents, func(t *testing.T, c *simulatedClient) {
						c.lags.Store(lags)
						test(t, c)
					})
				}
			})
		}
	}
}

// A forced change of the gossip key goes on without the agents that have not confirmed a phase after five to nine seconds.
func TestForcedKeyChangeIsFollowedInTime(t *testing.T) {
	t.Parallel()
	forEachWait(t, func(t *testing.T, c *simulatedClient) {
		source := followKeyChange(t, c, wire.SecurePlan{Keys: wire.KeyChange{Force: true}}, nil)
		time.Sleep(5*time.Second + time.Millisecond)
		if _, n := source.counts(); n != 1 {
			t.Errorf("%d confirmations", n)
		}
	})
}

// A phase of a key change is one call or two, so an agent does not wait for a lagging server.
func TestKeyChangeTakesOneSlot(t *testing.T) {
	t.Parallel()
	forEachWait(t, func(t *testing.T, c *simulatedClient) {
		source := followKeyChange(t, c, wire.SecurePlan{}, nil)
		time.Sleep(c.window(callCost) + time.Second)
		if _, n := source.counts(); n != 1 {
			t.Errorf("%d confirmations", n)
		}
	})
}

// Thousands of answers at the same moment can keep a server from Raft's heartbeats. Their delay must not add to that of the work, nor may the
// work depend on it.
func TestNewsIsSpread(t *testing.T) {
	t.Parallel()
	const s = time.Second
	for _, row := range []struct {
		waitingAgents    int
		isOlder, isForce bool
		news, work       time.Duration // for an agent in the middle of the window
	}{
		{},
		{waitingAgents: 2000, news: s, work: s},
		{waitingAgents: 2000, isOlder: true, work: s},
		{waitingAgents: 20_000, news: maxNewsDelay / 2, work: 10 * s},
		{waitingAgents: 20_000, isForce: true, news: maxNewsDelay / 2, work: maxNewsDelay / 2},
		{waitingAgents: 20_000, isForce: true, isOlder: true, work: maxNewsDelay / 2},
	} {
		simulateClient(t, spreadThreshold+row.waitingAgents, func(t *testing.T, c *simulatedClient) {
			source, begin := &planSource{isOlder: row.isOlder, changed: make(chan struct{})}, time.Now()
			c.position = 0.5
			source.changeKey(t, c, wire.SecurePlan{Keys: wire.KeyChange{Force: row.isForce}})
			timeUntil := func(isDone func() bool) time.Duration {
				for synctest.Wait(); !isDone() && time.Since(begin) < maxSpread; synctest.Wait() {
					time.Sleep(s / 10)
				}
				return time.Since(begin)
			}
			news := timeUntil(func() bool { return c.answers.plan().Keys.Phase == wire.KeysInstall })
			work := timeUntil(func() bool { _, n := source.counts(); return n > 0 })
			if news != row.news || work != row.work {
				t.Errorf("%+v: the agent has the news after %s, and confirms after %s", row, news, work)
			}
		})
	}
}

// While an agent waits for its first slot, another one, or a retry, it learns of revocations, and drops a plan that has been replaced.
func TestWaitingAgentWatchesThePlan(t *testing.T) {
	t.Parallel()
	for _, refusal := range []error{nil, wire.ErrNoLeader} {
		forEachWait(t, func(t *testing.T, c *simulatedClient) {
			source := followKeyChange(t, c, stepPlan, refusal)
			time.Sleep(maxNewsDelay)
			source.publish(wire.SecurePlan{}, &wire.Revocation{Node: "c2"})
			time.Sleep(c.window(c.newsCost()))
			synctest.Wait()
			if !c.WasRevoked("c2") {
				t.Error("the agent does not know of the revocation")
			}
			_, before := source.counts()
			time.Sleep(15 * time.Minute)
			if _, after := source.counts(); after != before {
				t.Error("the agent has followed the old plan")
			}
		})
	}
}

// A server that always lags delays its agents, but does not stop them. A slot costs it no query for the plan.
func TestPostponementsEnd(t *testing.T) {
	t.Parallel()
	forEachWait(t, func(t *testing.T, c *simulatedClient) {
		source, window := followKeyChange(t, c, stepPlan, nil), spreadWindow(c.cfg.LAN.NumAlive(), adoptionCost)
		time.Sleep(window + time.Second)
		yields := c.lags.Load() && window > 0
		if _, n := source.counts(); (n == 0) != yields {
			t.Errorf("%d confirmations after the first slot", n)
		}
		rest := maxPostponements * (maxSpread + time.Second)
		time.Sleep(rest)
		ofAnIdleAgent := 3 + int((window+rest)/planWait) // at the start, for the change, and after it
		if queries, n := source.counts(); n != 1 || queries > ofAnIdleAgent {
			t.Errorf("%d confirmations after %d queries", n, queries)
		}
	})
}

// A duty that lets slots pass, or that fails, does not hold up the others.
func TestDutiesDoNotWaitForEachOther(t *testing.T) {
	t.Parallel()
	simulateClient(t, 5000, func(t *testing.T, c *simulatedClient) {
		c.lags.Store(true)
		attempts := map[time.Duration]int{}
		failing := func(cost time.Duration) *duty {
			return &duty{
				check:   func() *need { return &need{backoff: every(time.Second), cost: cost} },
				attempt: func(context.Context) error { attempts[cost]++; return wire.ErrNoLeader },
			}
		}
		attendFor(t, c.Reconciler, time.Minute, failing(handshakeCost), failing(0))
		if attempts[handshakeCost] != 0 || attempts[0] < 35 {
			t.Errorf("attempts by cost: %v", attempts)
		}
	})
}

// Gossip can be forged, so a need without a cause backs off even if each attempt ends it. News from the servers are followed at once.
func TestOnlyNewsResetTheBackoff(t *testing.T) {
	t.Parallel()
	const events = 600
	for _, hasCause := range []bool{false, true} {
		simulateClient(t, 3, func(t *testing.T, c *simulatedClient) {
			attempts, pending := 0, (*need)(nil)
			d := &duty{check: func() *need { return pending }, attempt: func(context.Context) error { attempts, pending = attempts+1, nil; return nil }}
			for i := range events {
				if pending = (&need{backoff: patient}); hasCause {
					pending.cause = fmt.Sprint(i)
				}
				attendFor(t, c.Reconciler, time.Second, d)
			}
			if backsOff := attempts >= 5 && attempts <= 10; hasCause && attempts != events || !hasCause && !backsOff {
				t.Errorf("with a cause: %t: %d attempts", hasCause, attempts)
			}
		})
	}
}

// Every handshake with these servers fails. A client of a large cluster tries one of them, and never passes without a handshake.
func TestRehearsalWhileServersAreDown(t *testing.T) {
	t.Parallel()
	for agents, failures := range map[int][]int{maxAgentsForFullRehearsal: {3, 2, 1, 0}, 5000: {1, 1, 1, 1}} {
		simulateClient(t, agents, func(t *testing.T, c *simulatedClient) {
			for down, want := range failures {
				for _, s := range c.cfg.Router.Servers("dc1")[:down] {
					c.down.Store(s.Addr, nil)
				}
				if got := c.rehearse(t.Context()); len(got) != want {
					t.Errorf("%d agents, %d servers down: %q, want %d failures", agents, down, got, want)
				}
			}
		})
	}
}

// Another duty may be waiting for a server that is gone, such as the evicted one.
func TestForcedKeyChangeInterruptsOtherDuties(t *testing.T) {
	t.Parallel()
	simulateClient(t, 3, func(t *testing.T, c *simulatedClient) {
		source := &planSource{changed: make(chan struct{})}
		source.publish(wire.SecurePlan{})
		c.cfg.Call = source.call
		hangs := &duty{
			check:   func() *need { return &need{backoff: insistent} },
			attempt: func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
		}
		go c.run(t.Context(), hangs, c.planDuty())
		key, _ := c.cfg.LAN.Fingerprints()
		for i, phase := range []wire.KeyPhase{wire.KeysInstall, wire.KeysUse, wire.KeysRemove} {
			time.Sleep(maxNewsDelay)
			source.publish(wire.SecurePlan{Keys: wire.KeyChange{Phase: phase, Key: key, Force: true}})
			synctest.Wait()
			if _, n := source.counts(); n != i+1 {
				t.Errorf("%d confirmations in phase %d", n, phase)
			}
		}
	})
}

func TestForcedKeyChangeIsRetriedInTime(t *testing.T) {
	t.Parallel()
	forEachWait(t, func(t *testing.T, c *simulatedClient) {
		source := followKeyChange(t, c, wire.SecurePlan{Keys: wire.KeyChange{Force: true}}, wire.ErrNoLeader)
		time.Sleep(4*maxNewsDelay + 2*time.Second)
		if _, n := source.counts(); n < 4 {
			t.Errorf("%d attempts", n)
		}
	})
}

// A renewal can bring a step while the blocking query hangs. The plan from before must not be followed again.
func TestOldPlanDoesNotUndoARenewal(t *testing.T) {
	t.Parallel()
	simulateClient(t, 3, func(t *testing.T, c *simulatedClient) {
		cfg := c.cfg.Settings()
		cfg.Self.DataDir, cfg.Step, c.unconfirmed = t.TempDir(), wire.SecureStrict.String(), true
		c.cfg.Call = func(context.Context, string, any, any) error { return wire.ErrNoServers }
		c.cfg.FollowCluster = func(Lowering) error { t.Error("the agent lowers its encryption"); return nil }
		lowered := &wire.SecurePlan{Step: wire.SecurePlain, Target: wire.SecurePlain, Lowering: true, Settled: true}
		c.answers.newest.Store(&wire.SecurePlanReply{Plan: lowered})
		attendFor(t, c.Reconciler, time.Minute, c.planDuty())
	})
}
