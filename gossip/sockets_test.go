package gossip

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

// A link that asks for any port gets one that is free for streams and for packets, even
// where other programs hold many ports for packets only.
func TestListenAnyPort(t *testing.T) {
	addr := netip.MustParseAddr("127.0.0.91")
	for range 3000 {
		busy, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, 0)))
		if err != nil {
			t.Fatal(err)
		}
		defer busy.Close()
	}
	for range 200 {
		streams, packets, err := hostNetwork{}.Listen(netip.AddrPortFrom(addr, 0))
		if err != nil {
			t.Fatal(err)
		}
		streams.Close()
		packets.Close()
	}
}

// If the configured port is taken for packets only, Listen fails, and releases the port for streams.
func TestListenOnAPortTakenForPackets(t *testing.T) {
	streams, packets, err := hostNetwork{}.Listen(netip.AddrPortFrom(newIP(), 0))
	if err != nil {
		t.Fatal(err)
	}
	defer packets.Close()
	addr := streams.Addr().(*net.TCPAddr).AddrPort()
	streams.Close()
	if _, _, err := (hostNetwork{}).Listen(addr); err == nil {
		t.Fatal("Listen has opened a port that is taken")
	}
	streams, err = net.Listen("tcp", addr.String())
	if err != nil {
		t.Fatalf("the port for streams was not released: %v", err)
	}
	streams.Close()
}

// A stream on which the peer says nothing ends after a time, in every pool.
func TestSilentStreamsHaveADeadline(t *testing.T) {
	for _, kind := range []Kind{LAN, WAN, Area} {
		p := &Pool{cfg: Config{Kind: kind}, log: hclog.NewNullLogger(), link: &link{}}
		if d := p.serfConfig(nil).MemberlistConfig.TCPTimeout; d <= 0 || d > 30*time.Second {
			t.Errorf("%s: a stream may be silent for %s", kind, d)
		}
	}
}
