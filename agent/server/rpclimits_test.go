package server

import (
	"testing"

	"lictor/agent/config"
)

// A server has room for the largest request that its settings permit, and not only if nobody else sends one.
func TestRoomForTheLargestRequest(t *testing.T) {
	t.Parallel()
	for _, size := range []int{512 << 10, 100 << 20} {
		l := rpcLimits(config.Limits{KVMaxValueSize: size})
		if needs := 2 * int64(size+bodyRoom); l.PeerMemory < needs || l.TotalMemory < 2*l.PeerMemory {
			t.Errorf("for values of %d bytes: %+v", size, l)
		}
	}
}
