package filter

import (
	"runtime"
	"sync"
	"time"
)

// slots is a semaphore for parsing. An expression with more than supportedLevels gets a slot only when no other one waits, so a flood of
// such expressions does not hold up those within the limits.
type slots struct {
	size int

	mu                 sync.Mutex // guards taken, and the queues
	taken              int
	supported, tooDeep queue
}

// queue hands slots to those who wait, in the order of arrival. It has one channel for all of them: the slots belong to the whole
// process, and a channel that a waiter creates in a synctest bubble could not be used outside it.
type queue struct {
	waiting int // not counting those for whom turns has a slot
	turns   chan struct{}
}

// newSlots returns slots for half of the processors, so that the rest stay free for other work.
func newSlots() *slots {
	size := max(1, runtime.GOMAXPROCS(0)/2)
	return &slots{size: size, supported: queue{turns: make(chan struct{}, size)}, tooDeep: queue{turns: make(chan struct{}, size)}}
}

// acquire waits for a slot for an expression with this many levels of parentheses. It returns false if the expression is too deep, and
// has waited for tooDeepWait.
func (s *slots) acquire(levels int) bool {
	s.mu.Lock()
	if s.taken < s.size {
		s.taken++
		s.mu.Unlock()
		return true
	}
	if levels <= supportedLevels {
		s.supported.waiting++
		s.mu.Unlock()
		<-s.supported.turns
		return true
	}
	s.tooDeep.waiting++
	s.mu.Unlock()
	select {
	case <-s.tooDeep.turns:
		return true
	case <-time.After(tooDeepWait):
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tooDeep.waiting == 0 { // the slot has come at the same time
		<-s.tooDeep.turns
		return true
	}
	s.tooDeep.waiting--
	return false
}

func (s *slots) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, q := range []*queue{&s.supported, &s.tooDeep} {
		if q.waiting > 0 {
			q.waiting--
			q.turns <- struct{}{}
			return
		}
	}
	s.taken--
}
