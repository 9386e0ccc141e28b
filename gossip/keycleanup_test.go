package gossip

import (
	"testing"
	"time"
)

// Every member passes on the query of a cleanup, so the number of queries in a second must not grow with the pool.
func TestKeyCleanupsAreSpread(t *testing.T) {
	t.Parallel()
	start := time.Now()
	for _, size := range []int{1, keyCleanupsAtOnce, 500, 5000} {
		atOnce, perStep := 0, map[time.Duration]int{}
		for range size {
			var c keyCleanup
			if c.isDue(size, start) {
				atOnce++
				continue
			}
			wait := c.due.Sub(start)
			perStep[wait.Truncate(keyCleanupEvery)]++
			if wait > time.Duration(size)*keyCleanupEvery || c.isDue(size, start.Add(wait-1)) || !c.isDue(size, start.Add(wait)) {
				t.Fatalf("%d members: an attempt that is planned after %s is too late, or is not due then", size, wait)
			}
		}
		if isSmall := size <= keyCleanupsAtOnce; (isSmall && atOnce != size) || atOnce > 4*keyCleanupsAtOnce {
			t.Errorf("%d members: %d ask at once", size, atOnce)
		}
		for wait, n := range perStep {
			if n > keyCleanupsAtOnce {
				t.Errorf("%d members: %d ask after %s", size, n, wait)
			}
		}
	}
}
