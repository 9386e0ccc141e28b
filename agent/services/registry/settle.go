package registry

import (
	"context"
	"sync"
	"time"
)

// settleTimeout is the longest time that a read waits for registrations. Sending one
// usually takes some milliseconds. If the servers are slower, the read does not wait for
// it.
const settleTimeout = time.Second

// settling lets a read wait for earlier registrations of this agent, so that a program
// finds in the catalog what it has just registered.
type settling struct {
	mu      sync.Mutex    // guards the fields below
	pending bool          // there are registrations or removals that no round of sync has begun to send
	sent    chan struct{} // closed after the round that has the latest of them; nil if that is over
}

// add notes a registration or a removal.
func (s *settling) add() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.pending {
		s.pending, s.sent = true, make(chan struct{})
	}
}

func (s *settling) state() (pending bool, sent <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pending, s.sent
}

// begin is called before a round of sync. end wakes those who wait for the registrations so far. The
// round also calls it if no server answers: then there is nothing to wait for.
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
	_, sent := reg.settling.state()
	if sent == nil {
		return
	}
	select {
	case <-sent:
	case <-time.After(settleTimeout):
	case <-ctx.Done():
	}
}
