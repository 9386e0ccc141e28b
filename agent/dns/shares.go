package dns

import (
	"net/netip"

	"lictor/internal/connlimit"
)

// sharedLimit limits how many questions wait at the same time. Each such question holds one slot. A client network may hold only a
// share of the free slots (connlimit.Share), so its slow questions cannot block other networks. A quarter of the slots is reserved for
// questions from this machine.
type sharedLimit struct {
	total int // maximum number of questions; never changes
	inUse connlimit.Counter
}

// acquire takes a slot for a question from addr. It returns false if no slot is available to addr.
func (s *sharedLimit) acquire(addr netip.Addr) bool {
	return s.inUse.TryAdd(slotOwner(addr), 1, func(used connlimit.Usage) bool {
		if addr.IsLoopback() {
			return int(used.Total) < s.total
		}
		const mayUseReserve = false
		return int(used.ByAddr) < connlimit.Share(s.total, int(used.Total), mayUseReserve)
	})
}

// release frees a slot that was acquired for addr.
func (s *sharedLimit) release(addr netip.Addr) { s.inUse.Release(slotOwner(addr), 1) }

// slotOwner returns the address under which the slots of a client count. This machine does not use up the share of any network.
func slotOwner(addr netip.Addr) netip.Addr {
	if addr.IsLoopback() {
		return addr
	}
	return connlimit.Network(addr)
}
