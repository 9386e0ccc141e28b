// Package memnet is a network in memory, for tests that run on the simulated clock of testing/synctest. There, long waits take no
// time, and a busy machine cannot make a timeout expire. The package imports nothing of the product, so every test can use it.
//
// Connections behave like those of TCP: the bytes of one connection arrive in order, or not at all. So all their faults are delays.
// Packets behave like those of UDP. The package makes no random choices.
package memnet

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	defaultWindow = 64 << 10
	firstFreePort = 10000
)

// Network has listeners and packet sockets at IP addresses. The zero value has none, and no delays. Its methods may be called from
// several goroutines.
type Network struct {
	// Delay is End.Delay for all connections. It may be nil.
	Delay func(from, to netip.AddrPort, size int) time.Duration
	// Window is End.Window for all connections. Zero means 64 KB.
	Window int

	// These count what was sent.
	Conns, ConnBytes, Packets, PacketBytes atomic.Int64

	mu        sync.Mutex // guards the fields below
	listeners map[netip.AddrPort]*listener
	sockets   map[netip.AddrPort]*PacketConn
	lastPort  uint16 // that was chosen for port 0
}

// bind enters a socket at an address. For port 0, it chooses a free port.
func bind[Socket any](n *Network, table *map[netip.AddrPort]*Socket, at netip.AddrPort, open func(netip.AddrPort) *Socket) (*Socket, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if *table == nil {
		*table = map[netip.AddrPort]*Socket{}
	}
	for anyPort := at.Port() == 0; anyPort && (at.Port() == 0 || (*table)[at] != nil); {
		n.lastPort = max(n.lastPort+1, firstFreePort)
		at = netip.AddrPortFrom(at.Addr(), n.lastPort)
	}
	if (*table)[at] != nil {
		return nil, syscall.EADDRINUSE
	}
	(*table)[at] = open(at)
	return (*table)[at], nil
}

// Listen opens a listener, whose address is a *net.TCPAddr. Port 0 means a free port.
func (n *Network) Listen(at netip.AddrPort) (net.Listener, error) {
	l, err := bind(n, &n.listeners, at, func(at netip.AddrPort) *listener {
		return &listener{network: n, at: at, dialed: make(chan net.Conn), closed: make(chan struct{})}
	})
	if err != nil {
		return nil, err
	}
	return l, nil
}

// Forward makes the listener and the packet socket at one address also reachable at another one, as behind a NAT.
func (n *Network) Forward(outside, inside netip.AddrPort) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.listeners[outside], n.sockets[outside] = n.listeners[inside], n.sockets[inside]
}

// Dial opens a connection from any address. It blocks until the listener accepts the connection. If there is no listener, the
// connection is refused.
func (n *Network) Dial(ctx context.Context, from netip.AddrPort, target string) (net.Conn, error) {
	to, _ := netip.ParseAddrPort(target) // nobody listens at an invalid address
	refused := &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(to), Err: syscall.ECONNREFUSED}
	n.mu.Lock()
	l := n.listeners[to]
	n.mu.Unlock()
	if l == nil {
		return nil, refused
	}
	n.Conns.Add(1)
	near, far := Pipe(n.end(from, to), n.end(to, from))
	select {
	case l.dialed <- far:
		return near, nil
	case <-l.closed:
		return nil, refused
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (n *Network) end(own, peer netip.AddrPort) End {
	return End{Addr: net.TCPAddrFromAddrPort(own), Window: cmp.Or(n.Window, defaultWindow), Delay: func(size int) time.Duration {
		n.ConnBytes.Add(int64(size))
		if n.Delay == nil {
			return 0
		}
		return n.Delay(own, peer, size)
	}}
}

type listener struct {
	network *Network
	at      netip.AddrPort
	dialed  chan net.Conn
	closed  chan struct{}
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.at) }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.dialed:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	if l.network.listeners[l.at] == l {
		delete(l.network.listeners, l.at)
		close(l.closed)
	}
	return nil
}
