package servertest

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"time"

	"lictor/gossip"
	"lictor/test/harness/memnet"
)

// Network connects servers in memory, so that they can run on the simulated clock of expect.BubbleWithYamux. There, a busy
// machine cannot make one of their timeouts expire. The zero value has no servers.
type Network struct{ memory memnet.Network }

// All servers have the loopback address, and so have their callers, because a server judges callers by their address.
var anyPort, callerAddr = netip.MustParseAddrPort("127.0.0.1:0"), netip.MustParseAddrPort("127.0.0.1:40000")

// Listen opens a free port. For a nil Network, that is a real one.
func (n *Network) Listen() (net.Listener, error) {
	if n == nil {
		return net.Listen("tcp", anyPort.String())
	}
	return n.memory.Listen(anyPort)
}

// Dial implements rpcclient.Dialer.
func (n *Network) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return n.memory.Dial(ctx, callerAddr, addr)
}

// SimulatedPool opens an encrypted LAN pool whose only member is a server with this name. It is for tests on the simulated clock.
func SimulatedPool(t *testing.T, name string) *gossip.Pool {
	t.Helper()
	pool, err := gossip.Open(t.Context(), gossip.Config{
		Kind: gossip.LAN, Node: name, NodeID: name, Datacenter: "dc1", Server: true,
		Tags:    map[string]string{"role": "consul", "dc": "dc1", "id": name, "port": "8300"},
		Bind:    netip.MustParseAddrPort("127.0.0.1:8301"),
		Keyring: gossip.KeyringConfig{Key: make([]byte, 32), VerifyIncoming: true, VerifyOutgoing: true},
		Network: &gossipNetwork{},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { pool.Shutdown() })
	return pool
}

// gossipNetwork implements gossip.Network in memory.
type gossipNetwork struct{ memory memnet.Network }

func (n *gossipNetwork) Listen(at netip.AddrPort) (net.Listener, gossip.PacketSocket, error) {
	streams, err := n.memory.Listen(at)
	if err != nil {
		return nil, nil, err
	}
	packets, err := n.memory.ListenPacket(at)
	return streams, packets, err
}

func (n *gossipNetwork) Dial(ctx context.Context, _ *net.TCPAddr, target string, _ time.Duration) (net.Conn, error) {
	return n.memory.Dial(ctx, callerAddr, target)
}
