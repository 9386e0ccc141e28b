package identity

import (
	"math/rand/v2"
	"testing"
	"time"
)

func spreadOver(agents int, share time.Duration) time.Duration {
	return rand.N(spreadWindow(agents, share) + 1)
}

// Whatever the size of the cluster, the servers get about the same number of agents in a second. Small clusters do not wait.
func TestSpreadKeepsTheRate(t *testing.T) {
	for _, share := range []time.Duration{adoptionShare, handshakeShare, callShare} {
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
