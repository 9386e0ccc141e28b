package registry

import (
	"context"
	"sync"
	"time"
)

// settleTimeout is the longest time that a read waits for registrations to be sent. Sending usually takes a few
// milliseconds. If the servers are slower, the read proceeds without the registration.
const settleTimeout = time.Second

// settling lets a read wait for earlier registrations of this agent, so that a program
// finds in the catalog what it has just registered.
type settling struct {
	mu      sync.Mutex    // guards the fields below
	pending bool          // there are registrations or removals that no round of sync has begun to send
	sent    chan struct{} // closed when the round with the latest change ends; nil after that
}

// add notes a registration or a removal.
func (s *settling) add() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.pending {
		s.pending, s.sent = true, make(chan struct{})
	}
}

// awaited returns a channel that is closed when the latest change has been sent, or nil if there is nothing to wait for.
func (s *settling) awaited() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sent
}

// begin is called before a round of sync. The round calls end to wake the readers that wait for the registrations made
// before begin. It also calls end if no server answers, because waiting longer would not help.
func (s *settling) begin() (end func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.pending {
		return func() {}
	}
	sent := s.sent
	s.pending = false
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		close(sent)
		if s.sent == sent {
			s.sent = nil
		}
	}
}

// Settle waits until everything that was registered before the call has been sent to the
// servers. It returns early if no server answers, after one second, or when ctx ends.
func (reg *Registry) Settle(ctx context.Context) {
	sent := reg.settling.awaited()
	if sent == nil {
		return
	}
	select {
	case <-sent:
	case <-time.After(settleTimeout):
	case <-ctx.Done():
	}
}
