package areas

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"lictor/gossip"
)

// Limits of the connections for packets.
const (
	maxQueued    = 256 // packets that wait for a connection to one server; more are lost
	maxStrangers = 64  // connections to servers that are not members yet; a peer can ask for an answer to any address
	maxCouriers  = 1024
	idleOutgoing = 2 * time.Minute
	idleIncoming = 5 * time.Minute
	dialTimeout  = 10 * time.Second
	writeTimeout = 5 * time.Second
	dialPause    = time.Second // after a connection has failed
)

// network carries the gossip of one area over the RPC ports of its servers. It implements
// gossip.Network. Each gossip stream is a connection. The packets to a server share one, which is
// opened when there is a packet and closed after a while without any.
type network struct {
	dial func(ctx context.Context, addr string, kind byte) (net.Conn, error)
	// encrypts reports whether connections must use TLS now.
	encrypts func() bool
	failed   func(addr string, err error)
	// member reports whether the server at an address is a member of the area.
	member func(addr string) bool

	life    context.Context
	end     context.CancelFunc
	at      *net.TCPAddr
	streams chan net.Conn
	packets chan packet
	tasks   sync.WaitGroup

	mu        sync.Mutex // guards the fields below, and starting tasks
	couriers  map[string]*courier
	strangers int // couriers to servers that were no members when they started
}

type packet struct {
	b    []byte
	from netip.AddrPort
}

func newNetwork() *network {
	n := &network{streams: make(chan net.Conn), packets: make(chan packet, maxQueued), couriers: map[string]*courier{}}
	n.life, n.end = context.WithCancel(context.Background())
	return n
}

// Listen implements gossip.Network. The server's RPC port is open already.
func (n *network) Listen(at netip.AddrPort) (net.Listener, gossip.PacketSocket, error) {
	n.at = net.TCPAddrFromAddrPort(at)
	return listener{n}, socket{n}, nil
}

// Dial implements gossip.Network. The source address is that of all RPC connections.
func (n *network) Dial(ctx context.Context, _ *net.TCPAddr, to string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return n.dial(ctx, to, kindStream)
}

// close closes all connections for packets, and waits until nothing uses them.
func (n *network) close() {
	n.mu.Lock()
	n.end()
	n.mu.Unlock()
	n.tasks.Wait()
}

// take gives an accepted connection to the pool.
func (n *network) take(c net.Conn, kind byte) {
	if kind == kindStream {
		s := &stream{Conn: c}
		s.forget = context.AfterFunc(n.life, func() { c.Close() })
		select {
		case n.streams <- s:
		case <-n.life.Done():
			c.Close()
		}
		return
	}
	defer c.Close()
	defer context.AfterFunc(n.life, func() { c.Close() })()
	from := c.RemoteAddr().(*net.TCPAddr).AddrPort()
	buf := make([]byte, math.MaxUint16)
	for {
		b, err := readPacket(c, buf)
		if err != nil {
			return
		}
		select {
		case n.packets <- packet{slices.Clone(b), from}:
		case <-n.life.Done():
			return
		}
	}
}

// stream is an incoming stream. It is closed with its area at the latest.
type stream struct {
	net.Conn
	forget func() bool
}

func (s *stream) Close() error {
	s.forget()
	return s.Conn.Close()
}

// readPacket reads a packet into buf, which has room for every packet.
func readPacket(c net.Conn, buf []byte) ([]byte, error) {
	c.SetReadDeadline(time.Now().Add(idleIncoming))
	var size [2]byte
	if _, err := io.ReadFull(c, size[:]); err != nil {
		return nil, err
	}
	c.SetReadDeadline(time.Now().Add(greetingTimeout))
	b := buf[:binary.BigEndian.Uint16(size[:])]
	_, err := io.ReadFull(c, b)
	return b, err
}

// listener returns the incoming streams of an area.
type listener struct{ n *network }

func (l listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.n.streams:
		return c, nil
	case <-l.n.life.Done():
		return nil, net.ErrClosed
	}
}

func (l listener) Addr() net.Addr { return l.n.at }
func (l listener) Close() error   { l.n.end(); return nil }

// socket sends and receives the packets of an area.
type socket struct{ n *network }

func (s socket) LocalAddr() net.Addr     { return net.UDPAddrFromAddrPort(s.n.at.AddrPort()) }
func (s socket) SetReadBuffer(int) error { return nil }
func (s socket) Close() error            { s.n.end(); return nil }

func (s socket) ReadFromUDPAddrPort(b []byte) (int, netip.AddrPort, error) {
	select {
	case p := <-s.n.packets:
		return copy(b, p.b), p.from, nil
	case <-s.n.life.Done():
		return 0, netip.AddrPort{}, net.ErrClosed
	}
}

func (s socket) WriteToUDPAddrPort(b []byte, to netip.AddrPort) (int, error) {
	if len(b) > math.MaxUint16 {
		return 0, errors.New("the packet is too large")
	}
	frame := append(binary.BigEndian.AppendUint16(make([]byte, 0, 2+len(b)), uint16(len(b))), b...)
	n, addr := s.n, to.String()
	n.mu.Lock()
	defer n.mu.Unlock()
	c := n.couriers[addr]
	if c == nil {
		n.mu.Unlock()
		member := n.member(addr) // reads all members
		n.mu.Lock()
		c = n.startLocked(addr, !member)
	}
	if n.life.Err() != nil {
		return 0, net.ErrClosed
	}
	if c != nil {
		select {
		case c.queue <- frame:
		default: // lost, as on any network
		}
	}
	return len(b), nil
}

// startLocked returns the courier for an address, or nil if there are too many.
func (n *network) startLocked(addr string, stranger bool) *courier {
	c := n.couriers[addr]
	if c != nil || n.life.Err() != nil || len(n.couriers) >= maxCouriers || stranger && n.strangers >= maxStrangers {
		return c
	}
	c = &courier{n: n, addr: addr, stranger: stranger, queue: make(chan []byte, maxQueued)}
	if stranger {
		n.strangers++
	}
	n.couriers[addr] = c
	n.tasks.Go(c.run)
	return c
}

// courier sends the packets for one server, in order.
type courier struct {
	n        *network
	addr     string
	stranger bool // see network.strangers
	queue    chan []byte

	conn      net.Conn
	encrypted bool            // see network.encrypts
	open      context.Context // ends when the server has closed conn
}

func (c *courier) run() {
	defer c.hangUp()
	idle := time.NewTimer(idleOutgoing)
	defer idle.Stop()
	for {
		select {
		case <-c.n.life.Done():
			return
		case <-idle.C:
			c.n.mu.Lock()
			done := len(c.queue) == 0
			if done {
				delete(c.n.couriers, c.addr)
				if c.stranger {
					c.n.strangers--
				}
			}
			c.n.mu.Unlock()
			if done {
				return
			}
			idle.Reset(idleOutgoing)
		case frame := <-c.queue:
			idle.Reset(idleOutgoing)
			if err := c.send(frame); err != nil && c.n.life.Err() == nil {
				c.n.failed(c.addr, err)
				select {
				case <-c.n.life.Done():
				case <-time.After(dialPause):
				}
				for len(c.queue) > 0 { // they are too old, and each would cost another attempt
					<-c.queue
				}
			}
		}
	}
}

// send sends a packet. If the connection has just ended, it opens another one.
func (c *courier) send(frame []byte) error {
	fresh := false
	for {
		if c.conn == nil || c.open.Err() != nil || c.encrypted != c.n.encrypts() {
			if err := c.connect(); err != nil {
				return err
			}
			fresh = true
		}
		c.conn.SetWriteDeadline(time.Now().Add(writeTimeout))
		_, err := c.conn.Write(frame)
		if err == nil {
			return nil
		}
		c.hangUp()
		if fresh {
			return err
		}
	}
}

// connect opens a connection, and then closes the one before.
func (c *courier) connect() error {
	ctx, cancel := context.WithTimeout(c.n.life, dialTimeout)
	defer cancel()
	encrypted := c.n.encrypts()
	conn, err := c.n.dial(ctx, c.addr, kindPackets)
	c.hangUp()
	if err != nil {
		return err
	}
	open, closed := context.WithCancel(c.n.life)
	c.conn, c.encrypted, c.open = conn, encrypted, open
	c.n.tasks.Go(func() {
		defer closed()
		io.Copy(io.Discard, conn) // the server sends nothing; this ends with the connection
	})
	return nil
}

func (c *courier) hangUp() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}
