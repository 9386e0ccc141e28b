//go:build linux && scale

package scale

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"lictor/gossip"
)

// sharedPort is the gossip port of all light agents, each at its own loopback address. It takes two files for all of them.
// It implements gossip.Network.
type sharedPort struct {
	number  uint16
	tcp     net.Listener
	udp     *net.UDPConn
	sockets sync.Map // netip.Addr -> *socket
}

// openSharedPort binds a free port at all addresses of the loopback interface.
func openSharedPort() (*sharedPort, error) {
	loopback := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var device, info error
		err := c.Control(func(fd uintptr) {
			device = unix.BindToDevice(int(fd), "lo")
			info = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_PKTINFO, 1) // packets say which address they were sent to
		})
		return errors.Join(err, device, info)
	}}
	for {
		tcp, err := loopback.Listen(context.Background(), "tcp4", ":0")
		if err != nil {
			return nil, err
		}
		udp, err := loopback.ListenPacket(context.Background(), "udp4", tcp.Addr().String())
		if err != nil {
			tcp.Close()
			if errors.Is(err, syscall.EADDRINUSE) {
				continue
			}
			return nil, err
		}
		p := &sharedPort{number: uint16(tcp.Addr().(*net.TCPAddr).Port), tcp: tcp, udp: udp.(*net.UDPConn)}
		p.udp.SetReadBuffer(16 << 20) // the kernel gives as much as it may
		go p.acceptStreams()
		go p.readPackets()
		return p, nil
	}
}

func (p *sharedPort) close() {
	p.tcp.Close()
	p.udp.Close()
}

// socketAt returns nil if no agent runs at addr.
func (p *sharedPort) socketAt(addr netip.Addr) *socket {
	found, _ := p.sockets.Load(addr)
	s, _ := found.(*socket)
	return s
}

func (p *sharedPort) acceptStreams() {
	for {
		c, err := p.tcp.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // the process is out of files
			time.Sleep(10 * time.Millisecond) // real time: the backoff after a failure
			continue
		}
		s := p.socketAt(c.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap())
		if s == nil || !offer(s.streams, c) {
			c.Close()
		}
	}
}

func (p *sharedPort) readPackets() {
	buf, control := make([]byte, 1<<16), make([]byte, 128)
	for {
		n, controlLen, _, from, err := p.udp.ReadMsgUDPAddrPort(buf, control)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue
		}
		_, info, _, err := unix.ParseOneSocketControlMessage(control[:controlLen])
		if err != nil {
			continue
		}
		to := netip.AddrFrom4([4]byte(info[8:12])) // unix.Inet4Pktinfo.Addr
		if s := p.socketAt(to); s != nil {
			offer(s.packets, packet{slices.Clone(buf[:n]), from})
		}
	}
}

// offer sends v to c, and returns false if c is full.
func offer[T any](c chan<- T, v T) bool {
	select {
	case c <- v:
		return true
	default:
		return false
	}
}

// Listen implements gossip.Network.
func (p *sharedPort) Listen(at netip.AddrPort) (net.Listener, gossip.PacketSocket, error) {
	s := &socket{port: p, addr: at, packets: make(chan packet, 64), streams: make(chan net.Conn, 16), closed: make(chan struct{})}
	p.sockets.Store(at.Addr(), s)
	return s, s, nil
}

// Dial implements gossip.Network.
func (p *sharedPort) Dial(ctx context.Context, from *net.TCPAddr, to string, timeout time.Duration) (net.Conn, error) {
	return (&net.Dialer{Timeout: timeout, LocalAddr: from}).DialContext(ctx, "tcp", to)
}

type packet struct {
	data []byte
	from netip.AddrPort
}

// socket is one agent's part of a sharedPort. It implements net.Listener and gossip.PacketSocket.
type socket struct {
	port    *sharedPort
	addr    netip.AddrPort
	packets chan packet
	streams chan net.Conn
	closed  chan struct{}
	once    sync.Once
}

func (s *socket) Addr() net.Addr          { return net.TCPAddrFromAddrPort(s.addr) }
func (s *socket) LocalAddr() net.Addr     { return net.UDPAddrFromAddrPort(s.addr) }
func (s *socket) SetReadBuffer(int) error { return nil }

func (s *socket) Accept() (net.Conn, error) {
	select {
	case c := <-s.streams:
		return c, nil
	case <-s.closed:
		return nil, net.ErrClosed
	}
}

func (s *socket) ReadFromUDPAddrPort(b []byte) (int, netip.AddrPort, error) {
	select {
	case p := <-s.packets:
		return copy(b, p.data), p.from, nil
	case <-s.closed:
		return 0, netip.AddrPort{}, net.ErrClosed
	}
}

func (s *socket) WriteToUDPAddrPort(b []byte, to netip.AddrPort) (int, error) {
	source := unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: s.addr.Addr().As4()})
	n, _, err := s.port.udp.WriteMsgUDPAddrPort(b, source, to)
	return n, err
}

func (s *socket) Close() error {
	s.once.Do(func() {
		s.port.sockets.Delete(s.addr.Addr())
		close(s.closed)
	})
	return nil
}
