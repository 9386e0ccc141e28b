package gossip

import (
	"context"
	"net"
	"net/netip"
	"time"
)

// Network opens the sockets of a pool. A pool without a Network uses the host's network.
type Network interface {
	// Listen opens a listener for streams and a socket for packets, both at the same address. The
	// listener's address is a *net.TCPAddr.
	Listen(addr netip.AddrPort) (net.Listener, PacketSocket, error)
	// Dial opens a stream to the target address. source is the local address, or nil for any.
	Dial(ctx context.Context, source *net.TCPAddr, target string, timeout time.Duration) (net.Conn, error)
}

// PacketSocket is what a pool needs of a UDP socket. After Close, the other methods return
// net.ErrClosed. A packet may be lost, or arrive twice.
type PacketSocket interface {
	ReadFromUDPAddrPort(b []byte) (int, netip.AddrPort, error)
	WriteToUDPAddrPort(b []byte, target netip.AddrPort) (int, error)
	SetReadBuffer(bytes int) error
	LocalAddr() net.Addr
	Close() error
}

// probeNetwork opens the sockets of a Probe, the test of which encryption a member accepts (see Pool.Probe).
type probeNetwork interface {
	// listenPacket opens a socket on any port of the source address. If source is the zero Addr, it listens on all
	// addresses.
	listenPacket(source netip.Addr) (probeSocket, error)
	Dial(ctx context.Context, source *net.TCPAddr, target string, timeout time.Duration) (net.Conn, error)
}

// probeSocket is what a Probe needs of a UDP socket.
type probeSocket interface {
	ReadFromUDPAddrPort(b []byte) (int, netip.AddrPort, error)
	WriteToUDPAddrPort(b []byte, target netip.AddrPort) (int, error)
	SetReadDeadline(time.Time) error
	Close() error
}

// hostNetwork is the network of this machine.
type hostNetwork struct{}

func (hostNetwork) Listen(addr netip.AddrPort) (net.Listener, PacketSocket, error) {
	for attempt := 1; ; attempt++ {
		tcp, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(addr))
		if err != nil {
			return nil, nil, err
		}
		port := uint16(tcp.Addr().(*net.TCPAddr).Port)
		udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr.Addr(), port)))
		if err == nil {
			return tcp, udp, nil
		}
		tcp.Close()
		// The system chose a port that is free for streams. Another program may hold it for packets.
		if addr.Port() != 0 || attempt == 50 {
			return nil, nil, err
		}
	}
}

// listenPacket opens the socket from which a Probe sends its packets.
func (hostNetwork) listenPacket(source netip.Addr) (probeSocket, error) {
	return net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(source, 0)))
}

func (hostNetwork) Dial(ctx context.Context, source *net.TCPAddr, target string, timeout time.Duration) (net.Conn, error) {
	d := net.Dialer{Timeout: timeout}
	if source != nil { // an interface that holds a nil address would not be nil
		d.LocalAddr = source
	}
	return d.DialContext(ctx, "tcp", target)
}
