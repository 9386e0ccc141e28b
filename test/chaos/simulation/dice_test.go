package simulation

import (
	"math"
	"math/rand/v2"
	"time"

	"lictor/test/harness/expect"
)

// dice makes random choices. Its methods may be called from any goroutine.
type dice struct{ *rand.Rand }

func newDice(seed uint64) dice { return dice{expect.Random(seed)} }

// split returns dice of their own for a part, so that the number of its choices does not change those of other parts.
func (d dice) split() dice { return newDice(d.Uint64()) }

func (d dice) chance(p float64) bool { return d.Float64() < p }

// between returns a duration from shortest to longest. Each order of magnitude is equally likely.
func (d dice) between(shortest, longest time.Duration) time.Duration {
	return time.Duration(float64(shortest) * math.Pow(float64(longest)/float64(shortest), d.Float64()))
}

func pick[T any](d dice, from ...T) T { return from[d.IntN(len(from))] }
