package listener

import (
	"net/netip"
	"testing"
)

// The total number of connections is limited even if the number for each client is not.
func TestConnectionTotal(t *testing.T) {
	l := newConnLimit(0, 3)
	addr := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}) }
	var done []func()
	for i := range 3 {
		d, ok := l.admit(addr(i), false, 0)
		if !ok {
			t.Fatalf("connection %d was refused", i+1)
		}
		done = append(done, d)
	}
	if _, ok := l.admit(addr(9), false, 0); ok {
		t.Error("one too many was admitted")
	}
	done[0]()
	done[0]() // closing twice frees only one place
	if _, ok := l.admit(addr(9), false, 0); !ok {
		t.Error("a place that became free was not given away")
	}
	if _, ok := l.admit(netip.Addr{}, true, 0); ok {
		t.Error("one too many was admitted, over a unix socket")
	}
}
