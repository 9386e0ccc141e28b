package connlimit

import (
	"net/netip"
	"sync"
)

// Counter counts how much of a resource is in use, such as connections or bytes: for each address, and in total. Its owner sets the
// limits, and chooses the address under which a peer counts. The zero Counter is ready to use, and is safe for concurrent use.
type Counter struct {
	mu     sync.Mutex // guards the fields below
	total  int64
	byAddr map[netip.Addr]int64 // has no zero values
}

// Usage is the amount that is in use at one moment.
type Usage struct {
	ByAddr int64 // by one address
	Total  int64 // by all addresses, including that one
}

// TryAdd counts n more for addr, if hasRoom returns true for the current usage. It reports whether it has counted n. hasRoom must not
// call the Counter.
func (c *Counter) TryAdd(addr netip.Addr, n int64, hasRoom func(Usage) bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !hasRoom(Usage{ByAddr: c.byAddr[addr], Total: c.total}) {
		return false
	}
	c.addLocked(addr, n)
	return true
}

// Add counts n more for addr, and returns the previous usage. It is for a resource that the peer has already taken.
func (c *Counter) Add(addr netip.Addr, n int64) (before Usage) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before = Usage{ByAddr: c.byAddr[addr], Total: c.total}
	c.addLocked(addr, n)
	return before
}

// Release gives back n that was counted for addr.
func (c *Counter) Release(addr netip.Addr, n int64) { c.Add(addr, -n) }

// Total returns how much all addresses use together.
func (c *Counter) Total() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.total
}

func (c *Counter) addLocked(addr netip.Addr, n int64) {
	if c.byAddr == nil {
		c.byAddr = map[netip.Addr]int64{}
	}
	c.total += n
	c.byAddr[addr] += n
	if c.byAddr[addr] <= 0 {
		delete(c.byAddr, addr)
	}
}
