package coordinates

import (
	"testing"
	"testing/synctest"
	"time"
)

// An agent that starts knows only itself. It must not report after a second if it has joined thousands by then.
func TestTheFirstCoordinateWaitsForTheSizeOfTheCluster(t *testing.T) {
	for agents, interval := range map[int]time.Duration{3: time.Second, 6400: 100 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			begun := time.Now()
			awaitNextUpdate(t.Context(), time.Second, 64, func() int {
				if time.Since(begun) == 0 {
					return 1
				}
				return agents
			})
			if took := time.Since(begun); took < interval || took > 2*interval { // of the fake clock
				t.Errorf("one of %d agents has waited for %s", agents, took)
			}
		})
	}
}
