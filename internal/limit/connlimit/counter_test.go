package connlimit

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
)

// A Counter keeps nothing about an address that holds nothing, so peers cannot fill its map.
func TestCounterForgetsAddresses(t *testing.T) {
	t.Parallel()
	addr := func(n byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, n}) }
	var c Counter
	c.Add(addr(1), 5)
	c.Add(addr(2), 7)
	c.Add(addr(3), 0)
	if c.TryAdd(addr(4), 1, func(Usage) bool { return false }) {
		t.Error("an amount without room was counted")
	}
	if got, want := c.Add(addr(1), 1), (Usage{ByAddr: 5, Total: 12}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	c.Release(addr(1), 6)
	c.Release(addr(2), 7)
	if c.Total() != 0 || len(c.byAddr) != 0 {
		t.Errorf("%d and %v are left", c.Total(), c.byAddr)
	}
}

func TestConcurrentCallersStayWithinTheLimit(t *testing.T) {
	t.Parallel()
	const limit = 10
	var c Counter
	var admitted atomic.Int64
	var callers sync.WaitGroup
	for range 10 * limit {
		callers.Go(func() {
			if c.TryAdd(netip.Addr{}, 1, func(used Usage) bool { return used.ByAddr < limit }) {
				admitted.Add(1)
			}
		})
	}
	callers.Wait()
	if admitted.Load() != limit || c.Total() != limit {
		t.Errorf("%d were admitted and %d counted, want %d", admitted.Load(), c.Total(), limit)
	}
}
