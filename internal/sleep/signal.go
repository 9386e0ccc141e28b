package sleep

import "sync"

// Signal wakes all goroutines that wait for an event. Its zero value is ready to use. Its methods may be called from any goroutine, also
// while the caller holds a lock.
type Signal struct {
	mu     sync.Mutex
	raised chan struct{} // nil while nobody waits
}

// Next returns a channel that the next call of Raise closes. Until then, it returns the same channel. To miss no event, call Next before
// reading the state that the event changes, or do both under the lock of that state.
func (s *Signal) Next() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.raised == nil {
		s.raised = make(chan struct{})
	}
	return s.raised
}

// Raise wakes the goroutines that have called Next. Call it after changing the state. It does not allocate.
func (s *Signal) Raise() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.raised != nil {
		close(s.raised)
		s.raised = nil
	}
}

// Wake tells the one loop that receives from c that it has work. c must have a buffer of one, which keeps the wake-up while the loop is
// busy. Wake never blocks: a pending wake-up stands for this one, too.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
