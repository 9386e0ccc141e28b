package areas

import (
	"net"
	"net/netip"
	"testing"
)

// A peer opens a stream and says nothing. It ends with the area, so that the server can stop.
func TestSilentStreamEnds(t *testing.T) {
	t.Parallel()
	n := newNetwork()
	streams, _, err := n.Listen(netip.MustParseAddrPort("127.0.0.1:8300"))
	if err != nil {
		t.Fatal(err)
	}
	near, far := net.Pipe()
	go n.deliver(far, kindStream)
	if _, err := streams.Accept(); err != nil {
		t.Fatal(err)
	}
	n.close()
	if _, err := near.Read(make([]byte, 1)); err == nil {
		t.Error("the stream goes on")
	}
}
