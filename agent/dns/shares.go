package dns

import (
	"net/netip"
	"sync"

	"lictor/internal/connlimit"
)

// sharedLimit limits how many questions wait at the same time. Each such question holds one slot. A client network may hold only a
// share of the free slots (connlimit.Share), so its slow questions cannot block other networks. A quarter of the slots is reserved for
// questions from this machine.
type sharedLimit struct {
	total int // maximum number of questions; never changes

	mu      sync.Mutex // guards the fields below
	inUse   int
	inUseBy map[netip.Addr]int // slots in use by connlimit.Network, excluding loopback
}

// acquire takes a slot for a question from addr. It returns false if no slot is available to addr.
func (s *sharedLimit) acquire(addr netip.Addr) bool {
	network := connlimit.Network(addr)
	s.mu.Lock()
	defer s.mu.Unlock()
	if addr.IsLoopback() {
		if s.inUse >= s.total {
			return false
		}
		s.inUse++
		return true
	}
	const mayUseReserve = false
	if s.inUseBy[network] >= connlimit.Share(s.total, s.inUse, mayUseReserve) {
		return false
	}
	if s.inUseBy == nil {
		s.inUseBy = map[netip.Addr]int{}
	}
	s.inUseBy[network]++
	s.inUse++
	return true
}

// release frees a slot that was acquired for addr.
func (s *sharedLimit) release(addr netip.Addr) {
	network := connlimit.Network(addr)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inUse--
	if addr.IsLoopback() {
		return
	}
	s.inUseBy[network]--
	if s.inUseBy[network] == 0 {
		delete(s.inUseBy, network)
	}
}
