package acl

import (
	"maps"
	"sync"
	"time"

	"lictor/rpc/wire"
)

const (
	maxGuesses    = 200             // unknown tokens that the servers are asked about at once
	guessesPerSec = 20              // after that
	repeatedGuess = 2 * time.Second // how long a token is known to be unknown if there are too many guesses
)

// Guesses limits how many unknown tokens an agent asks other servers about, so that nobody can flood
// them through this agent. The zero value is ready to use. It is safe for concurrent use.
//
// Unknown tokens are not cached: the token may be created at any time, and must then work at
// once. Only while there are too many guesses, the ones that were just made are refused without
// asking. A program that repeats a dead token then does not use up the limit for others.
type Guesses struct {
	mu     sync.Mutex // guards the fields below
	made   float64    // guesses that count now
	at     time.Time  // when made was last reduced
	recent map[string]time.Time
}

// Begin returns an error if the servers must not be asked about a token. The error is
// wire.ErrACLNotFound if they did not know it a moment ago, and wire.ErrRateLimited if there were too
// many guesses.
func (g *Guesses) Begin(secret string, now time.Time) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.made = max(0, g.made-now.Sub(g.at).Seconds()*guessesPerSec)
	g.at = now
	if g.made >= maxGuesses/2 && now.Sub(g.recent[secret]) < repeatedGuess {
		return wire.ErrACLNotFound
	}
	if g.made+1 > maxGuesses {
		return wire.ErrRateLimited
	}
	g.made++
	if len(g.recent) >= maxGuesses {
		maps.DeleteFunc(g.recent, func(_ string, at time.Time) bool { return now.Sub(at) >= repeatedGuess })
	}
	if g.recent == nil {
		g.recent = map[string]time.Time{}
	}
	if len(g.recent) < 2*maxGuesses {
		g.recent[secret] = now
	}
	return nil
}

// TakeBack is for a token that exists, or about which no server has answered. It does not count as a
// guess.
func (g *Guesses) TakeBack(secret string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.made = max(0, g.made-1)
	delete(g.recent, secret)
}
