package acl

import (
	"maps"
	"sync"
	"time"

	"lictor/rpc/wire"
)

const (
	maxGuesses       = 200             // the burst: how many unknown tokens may be looked up at once
	guessesPerSec    = 20              // the rate after the burst
	refuseRepeatsFor = 2 * time.Second // how long an unknown token is refused without a lookup, if there are many guesses
)

// Guesses is a leaky bucket that limits how many unknown tokens ("guesses") an agent looks up at other servers, so that nobody can
// flood the servers through this agent. The zero value is ready to use. It is safe for concurrent use.
//
// Unknown tokens are normally not cached, because a token may be created at any time and must then work at once. Only while the
// bucket is at least half full, a token that was just looked up is refused without another lookup. So a program that repeats a
// deleted token does not use up the limit of other callers.
type Guesses struct {
	mu       sync.Mutex           // guards the fields below
	level    float64              // each guess adds 1, and guessesPerSec leak out each second
	leakedAt time.Time            // when level was last reduced
	recent   map[string]time.Time // when each unknown token was last looked up, by secret
}

// Begin counts a guess, or returns an error if the token must not be looked up. The error is wire.ErrACLNotFound if the token was
// unknown a moment ago, and wire.ErrRateLimited if there were too many guesses.
func (g *Guesses) Begin(secret string, now time.Time) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.level = max(0, g.level-now.Sub(g.leakedAt).Seconds()*guessesPerSec)
	g.leakedAt = now
	if g.level >= maxGuesses/2 && now.Sub(g.recent[secret]) < refuseRepeatsFor {
		return wire.ErrACLNotFound
	}
	if g.level+1 > maxGuesses {
		return wire.ErrRateLimited
	}
	g.level++
	if len(g.recent) >= maxGuesses {
		maps.DeleteFunc(g.recent, func(_ string, lookedUpAt time.Time) bool { return now.Sub(lookedUpAt) >= refuseRepeatsFor })
	}
	if g.recent == nil {
		g.recent = map[string]time.Time{}
	}
	if len(g.recent) < 2*maxGuesses {
		g.recent[secret] = now
	}
	return nil
}

// TakeBack undoes Begin, for a lookup that should not count as a guess, such as that of a token which exists.
func (g *Guesses) TakeBack(secret string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.level = max(0, g.level-1)
	delete(g.recent, secret)
}
