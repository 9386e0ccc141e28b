package servertest

import (
	"context"
	"net"
	"net/netip"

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

// Dial implements rpc.Dialer.
func (n *Network) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return n.memory.Dial(ctx, callerAddr, addr)
}
