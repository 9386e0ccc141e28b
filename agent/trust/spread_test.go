package trust

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"
)

func spreadOver(agents int, cost time.Duration) time.Duration {
	return rand.N(spreadWindow(agents, cost) + 1)
}

// Whatever the size of the cluster, the servers get about the same number of agents in a second. Small clusters do not wait.
func TestSpreadKeepsTheRate(t *testing.T) {
	for _, cost := range []time.Duration{handshakeCost, callCost} {
		if wait := spreadOver(spreadThreshold, cost); wait != 0 {
			t.Errorf("one of %d agents waits %s", spreadThreshold, wait)
		}
		for _, agents := range []int{5000, 20_000} {
			perSecond := map[time.Duration]int{}
			for range agents {
				perSecond[spreadOver(agents, cost).Truncate(time.Second)]++
			}
			for second, calls := range perSecond {
				if limit := 2 * int(time.Second/cost); calls > limit {
					t.Errorf("%d agents with a cost of %s: %d call at %s, want at most %d", agents, cost, calls, second, limit)
				}
			}
		}
		if wait := spreadOver(1<<30, cost); wait > maxSpread {
			t.Errorf("invented members make an agent wait %s", wait)
		}
	}
}

// slowServers is a model of servers that do the agents' work in the order of arrival.
type slowServers struct {
	mu        sync.Mutex // guards the fields below
	busyUntil time.Time
	longest   time.Duration // the longest wait for an answer
}

func (s *slowServers) enqueue(work time.Duration) (wait time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	wait = max(time.Until(s.busyUntil), 0) + work
	s.busyUntil, s.longest = time.Now().Add(wait), max(s.longest, wait)
	return wait
}

// serve makes so many copies of c do work that costs the servers cost. It returns when all are done.
func (s *slowServers) serve(t *testing.T, c *simulatedClient, agents int, n need, cost time.Duration) {
	const lag = 100 * time.Millisecond
	c.serverLags = func(context.Context) bool {
		wait := s.enqueue(0)
		time.Sleep(min(wait, lag))
		return wait >= lag
	}
	var running sync.WaitGroup
	for range agents {
		running.Go(func() {
			pending := &n
			d := &duty{check: func() *need { return pending }, attempt: func(context.Context) error {
				time.Sleep(s.enqueue(cost))
				pending = nil
				return nil
			}}
			for pending != nil {
				wait, _ := c.attend(t.Context(), d)
				time.Sleep(wait)
			}
		})
	}
	running.Wait()
}

// These servers need several times the cost for each agent. With the window alone, most agents would wait for longer than their timeouts.
func TestSlowServersCatchUp(t *testing.T) {
	const agents, timeout = 5000, 5 * time.Second
	for _, cost := range []time.Duration{handshakeCost} {
		simulateClient(t, agents, func(t *testing.T, c *simulatedClient) {
			servers, begin, realCost := &slowServers{}, time.Now(), 8*cost
			servers.serve(t, c, agents, need{backoff: eager, cost: cost, isCommon: true}, realCost)
			latestEnd := agents*realCost*11/10 + c.window(cost) // the last agent may have drawn a late slot
			if took := time.Since(begin); servers.longest > timeout || took > latestEnd {
				t.Errorf("with a cost of %s, all are done after %s, and one has waited %s for its answer", cost, took, servers.longest)
			}
		})
	}
}
