package areas

import (
	"testing"

	"lictor/rpc/wire"
)

// Shutdown stops the areas that it finds, and waits for those that are being left. No area may go over from the first to the second meanwhile.
func TestNoAreaIsLeftDuringTheShutdown(t *testing.T) {
	t.Parallel()
	s := New(Config{Changed: func() {}})
	s.links["dc2"] = &Link{s: s, area: wire.Area{ID: "deleted", PeerDatacenter: "dc2"}}
	s.closed = true // as Shutdown begins
	s.apply(nil)
	if len(s.Links()) != 1 {
		t.Error("Shutdown does not find the area")
	}
}
