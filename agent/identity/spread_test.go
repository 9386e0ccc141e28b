package identity

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// Whatever the size of the cluster, the servers get about the same number of agents in a second. Small clusters do not wait.
func TestSpreadKeepsTheRate(t *testing.T) {
	for _, share := range []time.Duration{adoptionShare, renewalShare, reconnectShare, callShare} {
		if wait := spreadOver(spreadThreshold, share); wait != 0 {
			t.Errorf("one of %d agents waits %s", spreadThreshold, wait)
		}
		for _, agents := range []int{5000, 20_000} {
			perSecond := map[time.Duration]int{}
			for range agents {
				perSecond[spreadOver(agents, share).Truncate(time.Second)]++
			}
			for second, calls := range perSecond {
				if limit := 2 * int(time.Second/share); calls > limit {
					t.Errorf("%d agents with a share of %s: %d call at %s, want at most %d", agents, share, calls, second, limit)
				}
			}
		}
		if wait := spreadOver(1<<30, share); wait > maxSpread {
			t.Errorf("invented members make an agent wait %s", wait)
		}
	}
}

// The servers in this model need several times the share for each agent, in the order of arrival. With the window alone, most agents
// would wait for longer than their timeouts.
func TestSlowServersCatchUp(t *testing.T) {
	const agents, timeout, lag = 5000, 5 * time.Second, 100 * time.Millisecond
	for _, share := range []time.Duration{adoptionShare, renewalShare, reconnectShare} {
		synctest.Test(t, func(t *testing.T) {
			var mu sync.Mutex // guards busyUntil and longest
			var longest time.Duration
			begin, busyUntil, cost := time.Now(), time.Now(), 8*share
			enqueue := func(work time.Duration) (wait time.Duration) {
				mu.Lock()
				defer mu.Unlock()
				wait = max(time.Until(busyUntil), 0) + work
				busyUntil, longest = time.Now().Add(wait), max(longest, wait)
				return wait
			}
			lags := func(context.Context) bool {
				wait := enqueue(0)
				time.Sleep(min(wait, lag))
				return wait >= lag
			}
			nextTurn := func() time.Duration { return spreadOver(agents, share) }
			var running sync.WaitGroup
			for range agents {
				running.Go(func() {
					time.Sleep(nextTurn())
					for own := new(turn); own.postponeIfLagging(t.Context(), lags, nextTurn()); {
						time.Sleep(time.Until(own.at))
					}
					enqueue(cost)
				})
			}
			running.Wait()
			if took := busyUntil.Sub(begin); longest > timeout || took > agents*cost*3/2 {
				t.Errorf("with a share of %s, all are done after %s, and one has waited %s for its answer", share, took, longest)
			}
		})
	}
}
