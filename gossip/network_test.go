package gossip

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"lictor/test/harness/memnet"
)

// simulate runs a test with a clock of its own, which goes on only while everything waits. So long
// waits take no time, and a busy machine changes nothing. The pools must not use real sockets.
func simulate(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// memberlist leaves probes behind, which end by their timeout.
		t.Cleanup(func() { time.Sleep(time.Minute) })
		test(t)
	})
}

// simulated implements Network and probeNetwork in memory.
type simulated struct{ memnet.Network }

// memory is the network of all pools of these tests that have no real sockets. Each has an address
// of its own there.
var memory = newSimulated()

func newSimulated() *simulated { return new(simulated) }

func (s *simulated) Listen(at netip.AddrPort) (net.Listener, PacketSocket, error) {
	streams, err := s.Network.Listen(at)
	if err != nil {
		return nil, nil, err
	}
	packets, err := s.ListenPacket(at)
	if err != nil {
		streams.Close()
		return nil, nil, err
	}
	return streams, packets, nil
}

func (s *simulated) listenPacket(from netip.Addr) (probeSocket, error) {
	return s.ListenPacket(netip.AddrPortFrom(from, 0))
}

func (s *simulated) Dial(ctx context.Context, from *net.TCPAddr, to string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return s.Network.Dial(ctx, from.AddrPort(), to)
}
