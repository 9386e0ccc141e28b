package filter

import (
	"runtime"
	"slices"
	"sync"
	"time"

	"lictor/rpc/wire/parselimit"
)

// slots is a semaphore for parsing. A free slot goes to the waiting expression with the fewest levels of parentheses, because the
// parser's cost multiplies with each level. So a flood of expressions with too many levels does not hold up the others.
type slots struct {
	size int

	mu      sync.Mutex // guards the fields below
	taken   int
	waiting [parselimit.MaxDepth + 1][]chan struct{} // by levels, in the order of arrival; closing a channel hands over a slot
}

// usualLevels is how many levels count as none. Otherwise a busy agent would never parse an ordinary expression with parentheses.
const usualLevels = 3

// newSlots returns slots for half of the processors, so that the rest stay free for other work.
func newSlots() *slots { return &slots{size: max(1, runtime.GOMAXPROCS(0)/2)} }

// acquire waits for a slot. It returns false if timeout comes first. A nil timeout never comes.
func (s *slots) acquire(levels int, timeout <-chan time.Time) bool {
	levels = max(levels, usualLevels)
	s.mu.Lock()
	if s.taken < s.size {
		s.taken++
		s.mu.Unlock()
		return true
	}
	turn := make(chan struct{})
	s.waiting[levels] = append(s.waiting[levels], turn)
	s.mu.Unlock()
	select {
	case <-turn:
		return true
	case <-timeout:
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.waiting[levels], turn)
	if i < 0 { // the slot has come at the same time
		return true
	}
	s.waiting[levels] = slices.Delete(s.waiting[levels], i, i+1)
	return false
}

func (s *slots) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for levels, queue := range s.waiting {
		if len(queue) > 0 {
			close(queue[0])
			s.waiting[levels] = queue[1:]
			return
		}
	}
	s.taken--
}
