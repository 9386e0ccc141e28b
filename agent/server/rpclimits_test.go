package server

import (
	"testing"

	"lictor/rpc/memory"
)

// A server has room for the largest request that its settings permit, and not only if nobody else sends one.
func TestMemoryForTheLargestRequest(t *testing.T) {
	t.Parallel()
	for _, size := range []int{512 << 10, 100 << 20} {
		l := rpcLimits(PortLimits{LargestValue: size})
		if needs := 2 * int64(size+bodyOverhead); l.PeerMemory < needs || l.TotalMemory < 2*l.PeerMemory {
			t.Errorf("for values of %d bytes: %+v", size, l)
		}
	}
}

// The limit of open files bounds the connections, if there is one.
func TestConnectionsFollowTheFiles(t *testing.T) {
	t.Parallel()
	if got := rpcLimits(PortLimits{MaxConns: 300}).MaxConns; got != 300 {
		t.Errorf("%d connections with files for 300", got)
	}
	if got := rpcLimits(PortLimits{}).MaxConns; got != memory.Conns() {
		t.Errorf("%d connections with memory for %d", got, memory.Conns())
	}
}
