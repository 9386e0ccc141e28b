package consensus

import "sync"

// signal wakes all goroutines that wait for an event. Its zero value is ready to use.
type signal struct {
	mu     sync.Mutex
	raised chan struct{} // nil while nobody waits
}

// next returns a channel that the next call of raise closes. Call next before reading the state that the event changes,
// so that no event is missed.
func (s *signal) next() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.raised == nil {
		s.raised = make(chan struct{})
	}
	return s.raised
}

func (s *signal) raise() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.raised != nil {
		close(s.raised)
		s.raised = nil
	}
}
