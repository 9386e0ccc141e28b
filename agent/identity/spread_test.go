package identity

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"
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

// The servers in this model need several times the share for each agent, in the order of arrival. An agent gives up after a timeout, but
// its work is still done. With a window that does not widen, most agents would fail again and again.
//
// For adoptionShare, four times is close to the limit: at maxSpread, the retries alone keep these servers busy for 92 % of the time. Some
// other seeds need between ten and eleven attempts for each agent.
func TestSlowServersCatchUp(t *testing.T) {
	const agents, timeout = 5000, 5 * time.Second
	type attempt struct {
		at       time.Duration
		failures int
	}
	random := rand.New(rand.NewPCG(1, 2))
	wait := func(share time.Duration) time.Duration {
		return time.Duration(random.Int64N(int64(spreadWindow(agents, share))))
	}
	byTime := func(a, b attempt) int { return cmp.Compare(a.at, b.at) }
	for _, share := range []time.Duration{adoptionShare, renewalShare, reconnectShare} {
		cost := 4 * share
		waiting := make([]attempt, agents)
		for i := range waiting {
			waiting[i].at = wait(share)
		}
		slices.SortFunc(waiting, byTime)
		var busyUntil time.Duration
		for attempts := 1; len(waiting) > 0; attempts++ {
			if attempts > 10*agents {
				t.Fatalf("with a share of %s, %d agents have not succeeded after %s", share, len(waiting), waiting[0].at)
			}
			a := waiting[0]
			waiting = waiting[1:]
			busyUntil = max(busyUntil, a.at) + cost
			if busyUntil > a.at+timeout {
				again := attempt{a.at + timeout + wait(widened(share, a.failures+1)), a.failures + 1}
				i, _ := slices.BinarySearchFunc(waiting, again, byTime)
				waiting = slices.Insert(waiting, i, again)
			}
		}
	}
}
