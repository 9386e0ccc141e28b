package secureplan

import (
	"sync"
	"time"

	"lictor/rpc/wire"
)

// Limits of a wire.TurnRequest. A caller that fills the queue only makes the others choose their slots at random.
const (
	maxSlotLength = time.Second
	maxSlotWait   = 2 * time.Minute
)

// TimeSlots is a server's queue for the agents that have to repeat work. The zero value is empty, and safe for concurrent use.
type TimeSlots struct {
	mu   sync.Mutex // guards free
	free time.Time  // the end of the last slot
}

// Take returns the wait for the next free slot, and reserves that slot unless the wait is too long.
func (t *TimeSlots) Take(req *wire.TurnRequest) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	wait := max(time.Until(t.free), 0)
	if wait <= min(req.MaxWait, maxSlotWait) && req.Length > 0 {
		t.free = time.Now().Add(wait + min(req.Length, maxSlotLength))
	}
	return wait
}
