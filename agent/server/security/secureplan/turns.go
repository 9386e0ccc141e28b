package secureplan

import (
	"sync"
	"time"

	"lictor/rpc/wire"
)

// Limits of a wire.TurnRequest. A caller that fills the queue only makes the others choose their turns at random.
const (
	maxTurnLength = time.Second
	maxTurnWait   = 2 * time.Minute
)

// Turns is a server's queue for the agents that have to repeat work. The zero value is empty, and safe for concurrent use.
type Turns struct {
	mu   sync.Mutex // guards free
	free time.Time  // the end of the last turn
}

// Take returns the wait for the next free turn, and reserves that turn unless the wait is too long.
func (t *Turns) Take(req *wire.TurnRequest) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	wait := max(time.Until(t.free), 0)
	if wait <= min(req.MaxWait, maxTurnWait) && req.Length > 0 {
		t.free = time.Now().Add(wait + min(req.Length, maxTurnLength))
	}
	return wait
}
