package memnet

import (
	"bytes"
	"net"
	"net/netip"
	"os"
	"time"
)

// packetBuffer is the number of unread packets at which a socket drops further ones.
const packetBuffer = 4096

// PacketConn is a socket for packets, with the methods of a *net.UDPConn that the product uses. Packets arrive at once.
type PacketConn struct {
	network *Network
	at      netip.AddrPort

	monitor  // guards the fields below
	incoming []packet
	deadline time.Time // of reads
	closed   bool
}

type packet struct {
	data []byte
	from netip.AddrPort
}

// ListenPacket opens a socket for packets. Port 0 means a free port.
func (n *Network) ListenPacket(at netip.AddrPort) (*PacketConn, error) {
	return bind(n, &n.sockets, at, func(at netip.AddrPort) *PacketConn { return &PacketConn{network: n, at: at} })
}

// WriteToUDPAddrPort succeeds also if nobody receives the packet.
func (c *PacketConn) WriteToUDPAddrPort(b []byte, to netip.AddrPort) (int, error) {
	n := c.network
	n.Packets.Add(1)
	n.PacketBytes.Add(int64(len(b)))
	n.mu.Lock()
	peer := n.sockets[to]
	n.mu.Unlock()
	if peer != nil {
		peer.change(func() {
			if len(peer.incoming) < packetBuffer {
				peer.incoming = append(peer.incoming, packet{bytes.Clone(b), c.at})
			}
		})
	}
	return len(b), nil
}

func (c *PacketConn) ReadFromUDPAddrPort(b []byte) (int, netip.AddrPort, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		switch {
		case c.closed:
			return 0, netip.AddrPort{}, net.ErrClosed
		case hasCome(c.deadline):
			return 0, netip.AddrPort{}, os.ErrDeadlineExceeded
		case len(c.incoming) > 0:
			p := c.incoming[0]
			c.incoming[0], c.incoming = packet{}, c.incoming[1:]
			return copy(b, p.data), p.from, nil
		}
		c.wait(c.deadline)
	}
}

func (c *PacketConn) Close() error {
	c.change(func() { c.closed = true })
	c.network.mu.Lock()
	defer c.network.mu.Unlock()
	if c.network.sockets[c.at] == c {
		delete(c.network.sockets, c.at)
	}
	return nil
}

func (c *PacketConn) SetReadDeadline(t time.Time) error {
	c.change(func() { c.deadline = t })
	return nil
}

func (c *PacketConn) SetReadBuffer(int) error { return nil }
func (c *PacketConn) LocalAddr() net.Addr     { return net.UDPAddrFromAddrPort(c.at) }
