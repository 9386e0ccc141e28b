package filter

import (
	"runtime"
	"slices"
	"sync"
	"time"
)

// slots is a semaphore for parsing. An expression with more than supportedLevels gets a slot only when no other one waits, so a flood of
// such expressions does not hold up those within the limits.
type slots struct {
	size int

	mu    sync.Mutex // guards the fields below
	taken int
	// The queues are in the order of arrival. Closing a channel hands over a slot.
	supported, tooDeep []chan struct{}
}

// newSlots returns slots for half of the processors, so that the rest stay free for other work.
func newSlots() *slots { return &slots{size: max(1, runtime.GOMAXPROCS(0)/2)} }

// acquire waits for a slot for an expression with this many levels of parentheses. It returns false if the expression is too deep, and
// has waited for tooDeepWait.
func (s *slots) acquire(levels int) bool {
	s.mu.Lock()
	if s.taken < s.size {
		s.taken++
		s.mu.Unlock()
		return true
	}
	turn := make(chan struct{})
	if levels <= supportedLevels {
		s.supported = append(s.supported, turn)
		s.mu.Unlock()
		<-turn
		return true
	}
	s.tooDeep = append(s.tooDeep, turn)
	s.mu.Unlock()
	select {
	case <-turn:
		return true
	case <-time.After(tooDeepWait):
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.tooDeep, turn)
	if i < 0 { // the slot has come at the same time
		return true
	}
	s.tooDeep = slices.Delete(s.tooDeep, i, i+1)
	return false
}

func (s *slots) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case len(s.supported) > 0:
		close(s.supported[0])
		s.supported = s.supported[1:]
	case len(s.tooDeep) > 0:
		close(s.tooDeep[0])
		s.tooDeep = s.tooDeep[1:]
	default:
		s.taken--
	}
}
