package sleep

import (
	"cmp"
	"math/rand/v2"
	"time"
)

// Backoff describes pauses that grow while attempts fail. It has no state. The caller keeps the last pause, and sets it to 0 to begin anew:
//
//	pause = backoff.After(pause)
//	sleep.For(ctx, sleep.Jitter(pause, 0.5, 1))
type Backoff struct {
	First  time.Duration
	Limit  time.Duration // no pause is longer, not even the first one
	Growth float64       // the factor from one pause to the next; 0 means 2
}

// After returns the pause that follows last, which is 0 before the first pause.
func (b Backoff) After(last time.Duration) time.Duration {
	next := max(float64(last)*cmp.Or(b.Growth, 2), float64(b.First))
	if next >= float64(b.Limit) { // before the conversion, which could overflow
		return b.Limit
	}
	return time.Duration(next)
}

// Nth returns the nth pause, for a caller that counts its failures. The first pause has the number 1.
func (b Backoff) Nth(n int) time.Duration {
	pause := b.After(0)
	for ; n > 1 && pause < b.Limit; n-- {
		pause = b.After(pause)
	}
	return pause
}

// Jitter returns a random time between low*d and high*d, so that agents that have failed together do not try again together. d may be 0.
func Jitter(d time.Duration, low, high float64) time.Duration {
	shortest, spread := time.Duration(low*float64(d)), time.Duration((high-low)*float64(d))
	return shortest + rand.N(max(spread, 1))
}
