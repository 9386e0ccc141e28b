package rpc

import (
	"testing"
	"time"
)

// While no server answers, the agents together search at a rate that does not grow with their number. A small cluster waits hardly
// longer than between any two searches.
func TestFailedSearchesAreSpread(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{0, 5, 500, 5000} {
		var sum time.Duration
		for range 1000 {
			pause := pauseAfterFailedSearch(nodes)
			if pause < searchPause || pause > searchPause+time.Duration(nodes)*searchPausePerNode {
				t.Fatalf("one of %d agents waits %s", nodes, pause)
			}
			sum += pause
		}
		if perSecond := float64(nodes) / (sum / 1000).Seconds(); perSecond > 1200 {
			t.Errorf("%d agents search %.0f times a second", nodes, perSecond)
		}
	}
}
