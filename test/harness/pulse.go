package harness

import (
	"sync"
	"time"
)

// On a busy machine, agents may get no processor time for seconds. Others then rightly see them as failed, and requests rightly time
// out. Agents sleep most of the time, as the pulse of the test program does, so when the pulse comes late, the agents do, too.

const (
	pulseEvery = 50 * time.Millisecond
	// late is the delay of one beat from which on agents may miss each other's messages. Memberlist
	// waits half a second for an answer, and some tests let it wait for less.
	late = 200 * time.Millisecond
	// consequences is how long a late beat can have effects. In that time, agents suspect each
	// other, and servers elect a leader.
	consequences = 15 * time.Second
)

// heart is the pulse of this test program.
var heart pulse

// pulse notes when it last came late.
type pulse struct {
	mu   sync.Mutex // guards last
	last time.Time
}

func (p *pulse) beat() {
	for before := time.Now(); ; {
		time.Sleep(pulseEvery) // real time: a sleep that ends late shows a busy machine
		now := time.Now()
		if now.Sub(before) > pulseEvery+late {
			p.mu.Lock()
			p.last = now
			p.mu.Unlock()
		}
		before = now
	}
}

// pausedSince reports whether the machine has paused shortly before since, or at any time from then until now.
func pausedSince(since time.Time) bool {
	time.Sleep(pulseEvery) // real time: a beat that should come now may be the late one
	heart.mu.Lock()
	defer heart.mu.Unlock()
	return heart.last.After(since.Add(-consequences))
}
