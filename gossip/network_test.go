package gossip

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/test/bufconn"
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

// simulated is a network in memory. A packet is lost if its receiver's buffer is full.
type simulated struct {
	mu    sync.Mutex // guards hosts
	hosts map[netip.AddrPort]*host

	packets, bytes, streams, lost atomic.Int64
	streamBytes                   atomic.Int64
	ports                         atomic.Uint32 // that listenPacket has used
}

// memory is the network of all pools of these tests that have no real sockets. Each has an address
// of its own there.
var memory = newSimulated()

func newSimulated() *simulated { return &simulated{hosts: map[netip.AddrPort]*host{}} }

// host is the two sockets of one member.
type host struct {
	net     *simulated
	at      netip.AddrPort
	packets chan packet
	streams chan net.Conn
	closed  chan struct{}
	once    sync.Once

	mu       sync.Mutex // guards the fields below
	deadline time.Time  // for reading packets; zero for none
	changed  chan struct{}
}

type packet struct {
	b    []byte
	from netip.AddrPort
}

func (s *simulated) Listen(at netip.AddrPort) (net.Listener, PacketSocket, error) {
	h := &host{net: s, at: at, packets: make(chan packet, 4096), streams: make(chan net.Conn), closed: make(chan struct{}), changed: make(chan struct{})}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hosts[at] != nil {
		return nil, nil, syscall.EADDRINUSE
	}
	s.hosts[at] = h
	return h, hostPackets{h}, nil
}

func (s *simulated) listenPacket(from netip.Addr) (probeSocket, error) {
	_, packets, err := s.Listen(netip.AddrPortFrom(from, uint16(s.ports.Add(1))))
	if err != nil {
		return nil, err
	}
	return packets.(hostPackets), nil
}

func (s *simulated) host(at netip.AddrPort) *host {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hosts[at]
}

func (s *simulated) Dial(ctx context.Context, from *net.TCPAddr, to string, timeout time.Duration) (net.Conn, error) {
	at, err := netip.ParseAddrPort(to)
	if err != nil {
		return nil, err
	}
	refused := &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(at), Err: syscall.ECONNREFUSED}
	h := s.host(at)
	if h == nil {
		return nil, refused
	}
	s.streams.Add(1)
	near, far := connected()
	select {
	case h.streams <- &streamEnd{Conn: far, net: s, peer: from}:
		return &streamEnd{Conn: near, net: s, peer: net.TCPAddrFromAddrPort(h.at)}, nil
	case <-h.closed:
		return nil, refused
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-time.After(timeout):
		return nil, context.DeadlineExceeded
	}
}

// connected returns both ends of a stream with buffers.
func connected() (near, far net.Conn) {
	ln := bufconn.Listen(64 << 10)
	accepted := make(chan net.Conn)
	go func() {
		c, _ := ln.Accept() // the listener is not closed
		accepted <- c
	}()
	near, _ = ln.Dial()
	return near, <-accepted
}

// streamEnd is an end of a stream that knows who is at the other one.
type streamEnd struct {
	net.Conn
	net  *simulated
	peer *net.TCPAddr
	lost atomic.Bool
}

func (c *streamEnd) RemoteAddr() net.Addr { return c.peer }

// Write succeeds once after the peer has closed its end, as with TCP.
func (c *streamEnd) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.net.streamBytes.Add(int64(n))
	if !errors.Is(err, io.ErrClosedPipe) {
		return n, err
	}
	if c.lost.Swap(true) {
		return 0, syscall.EPIPE
	}
	return len(b), nil
}

func (h *host) Accept() (net.Conn, error) {
	select {
	case c := <-h.streams:
		return c, nil
	case <-h.closed:
		return nil, net.ErrClosed
	}
}

func (h *host) Addr() net.Addr { return net.TCPAddrFromAddrPort(h.at) }

func (h *host) Close() error {
	h.once.Do(func() {
		close(h.closed)
		h.net.mu.Lock()
		defer h.net.mu.Unlock()
		delete(h.net.hosts, h.at)
	})
	return nil
}

// hostPackets is the packet socket of a host.
type hostPackets struct{ *host }

func (h hostPackets) LocalAddr() net.Addr     { return net.UDPAddrFromAddrPort(h.at) }
func (h hostPackets) SetReadBuffer(int) error { return nil }

func (h hostPackets) ReadFromUDPAddrPort(b []byte) (int, netip.AddrPort, error) {
	for {
		h.mu.Lock()
		deadline, changed := h.deadline, h.changed
		h.mu.Unlock()
		var late <-chan time.Time
		if !deadline.IsZero() {
			late = time.After(time.Until(deadline))
		}
		select {
		case p := <-h.packets:
			return copy(b, p.b), p.from, nil
		case <-changed:
		case <-late:
			return 0, netip.AddrPort{}, os.ErrDeadlineExceeded
		case <-h.closed:
			return 0, netip.AddrPort{}, net.ErrClosed
		}
	}
}

func (h hostPackets) SetReadDeadline(t time.Time) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	close(h.changed)
	h.deadline, h.changed = t, make(chan struct{})
	return nil
}

func (h hostPackets) WriteToUDPAddrPort(b []byte, to netip.AddrPort) (int, error) {
	h.net.packets.Add(1)
	h.net.bytes.Add(int64(len(b)))
	peer := h.net.host(to)
	if peer == nil {
		return len(b), nil // nobody hears it
	}
	select {
	case peer.packets <- packet{append([]byte(nil), b...), h.at}:
	default:
		h.net.lost.Add(1)
	}
	return len(b), nil
}
