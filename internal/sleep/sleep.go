// Package sleep has the ways to wait: for a time, between two attempts (Backoff and Jitter), and for an event (Signal).
package sleep

import (
	"context"
	"math/rand/v2"
	"time"
)

// For waits until d has passed. It returns false if ctx ends first.
func For(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// Tick is For, for the pause between two rounds of a periodic job. See Aligned.
func Tick(ctx context.Context, period time.Duration) bool { return For(ctx, Aligned(period)) }

// Aligned returns a pause of about one period that ends together with the pauses of other periodic jobs. Waking an idle process costs
// more than most of these jobs, so they share their wake-ups.
//
// The end moves to the nearest whole second if the period has whole seconds, and likewise for halves, quarters and eighths. Other periods
// stay as they are. A pause can be shorter than period, so it is no timeout.
func Aligned(period time.Duration) time.Duration { return aligned(time.Since(epoch), period) }

// Rounded returns d, changed by at most half a step, so that the pause ends a whole number of steps after the start of one of the
// seconds of Aligned. step must divide a second.
func Rounded(d, step time.Duration) time.Duration { return rounded(time.Since(epoch), d, step) }

// epoch is where the seconds of this process begin. It is random, so that agents which start together do not act together.
var epoch = time.Now().Add(-rand.N(time.Second))

func aligned(sinceEpoch, period time.Duration) time.Duration {
	for step := time.Second; step >= time.Second/8; step /= 2 {
		if period > 0 && period%step == 0 {
			return rounded(sinceEpoch, period, step)
		}
	}
	return period
}

func rounded(sinceEpoch, d, step time.Duration) time.Duration {
	if isSimulatedClock := sinceEpoch < 0; isSimulatedClock {
		return d
	}
	return (sinceEpoch + d).Round(step) - sinceEpoch
}
