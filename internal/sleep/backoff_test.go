package sleep

import (
	"math"
	"testing"
	"time"
)

func TestBackoff(t *testing.T) {
	for backoff, pauses := range map[Backoff][]time.Duration{
		{First: 10, Limit: 50}:                 {10, 20, 40, 50, 50},
		{First: 100, Limit: 300, Growth: 1.5}:  {100, 150, 225, 300},
		{First: 10, Limit: 5}:                  {5, 5},
		{First: 1 << 62, Limit: math.MaxInt64}: {1 << 62, math.MaxInt64, math.MaxInt64},
		{}:                                     {0, 0},
	} {
		var pause time.Duration
		for i, want := range pauses {
			pause = backoff.After(pause)
			if nth := backoff.Nth(i + 1); pause != want || nth != want {
				t.Errorf("%+v, pause %d: After returns %s and Nth %s, want %s", backoff, i+1, pause, nth, want)
			}
		}
	}
}

func TestJitterCoversItsRange(t *testing.T) {
	for _, tc := range []struct {
		d                 time.Duration
		low, high         float64
		shortest, longest time.Duration
	}{{8, 0.5, 1, 4, 7}, {8, 0.5, 1.5, 4, 11}, {8, 1, 2, 8, 15}, {1, 1, 1.5, 1, 1}, {0, 1, 2, 0, 0}, {-8, 1, 2, -8, -8}} {
		shortest, longest := time.Hour, -time.Hour
		for range 1000 {
			got := Jitter(tc.d, tc.low, tc.high)
			shortest, longest = min(shortest, got), max(longest, got)
		}
		if shortest != tc.shortest || longest != tc.longest {
			t.Errorf("%+v: got %s to %s", tc, shortest, longest)
		}
	}
}
