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
	maxQueued           = 256 // packets queued for one server; further packets are dropped
	maxNonMemberSenders = 64  // connections to non-members; a peer could cause many, by asking for replies to any address
	maxSenders          = 1024
	idleOutgoing        = 2 * time.Minute
	idleIncoming        = 5 * time.Minute
	dialTimeout         = 10 * time.Second
	writeTimeout        = 5 * time.Second
	dialPause           = time.Second // after a connection has failed
)

// network carries the gossip of one area over the RPC ports of its servers. It implements gossip.Network. Each gossip
// stream has its own connection. All packets to one server share a connection, which is opened on demand and closed
// when it is idle.
type network struct {
	dial func(ctx context.Context, addr string, kind byte) (net.Conn, error)
	// encrypts reports whether connections must use TLS now.
	encrypts func() bool
	// failed is called when a packet could not be sent to the server at addr.
	failed func(addr string, err error)
	// isMember reports whether the server at an address is a member of the area, or a server of this datacenter.
	isMember func(addr string) bool

	ctx       context.Context // ends when the network is closed
	cancel    context.CancelFunc
	localAddr *net.TCPAddr
	streams   chan net.Conn // incoming streams, for listener.Accept
	packets   chan packet   // incoming packets, for socket.ReadFromUDPAddrPort
	tasks     sync.WaitGroup

	mu               sync.Mutex // guards the fields below, and starting tasks
	senders          map[string]*packetSender
	nonMemberSenders int // number of senders whose server was not a member when they started
}

type packet struct {
	b    []byte
	from netip.AddrPort
}

func newNetwork() *network {
	n := &network{streams: make(chan net.Conn), packets: make(chan packet, maxQueued), senders: map[string]*packetSender{}}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	return n
}

// Listen implements gossip.Network. The server's RPC port is open already.
func (n *network) Listen(addr netip.AddrPort) (net.Listener, gossip.PacketSocket, error) {
	n.localAddr = net.TCPAddrFromAddrPort(addr)
	return listener{n}, socket{n}, nil
}

// Dial implements gossip.Network. The source address is that of all RPC connections.
func (n *network) Dial(ctx context.Context, _ *net.TCPAddr, destination string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return n.dial(ctx, destination, kindStream)
}

// close closes all connections for packets, and waits until nothing uses them.
func (n *network) close() {
	n.mu.Lock()
	n.cancel()
	n.mu.Unlock()
	n.tasks.Wait()
}

// deliver gives an accepted connection to the pool. For a stream, it returns when the pool has taken the connection. For a packet
// connection, it reads packets until the connection or the network ends, and then closes the connection.
func (n *network) deliver(c net.Conn, kind byte) {
	if kind == kindStream {
		s := &stream{Conn: c}
		s.cancelAutoClose = context.AfterFunc(n.ctx, func() { c.Close() })
		select {
		case n.streams <- s:
		case <-n.ctx.Done():
			c.Close()
		}
		return
	}
	defer c.Close()
	defer context.AfterFunc(n.ctx, func() { c.Close() })()
	from := c.RemoteAddr().(*net.TCPAddr).AddrPort()
	buf := make([]byte, math.MaxUint16)
	for {
		b, err := readPacket(c, buf)
		if err != nil {
			return
		}
		select {
		case n.packets <- packet{slices.Clone(b), from}:
		case <-n.ctx.Done():
			return
		}
	}
}

// stream is an incoming stream. It is closed when its area stops, if not earlier.
type stream struct {
	net.Conn
	cancelAutoClose func() bool // undoes the context.AfterFunc that closes the stream when the area stops
}

func (s *stream) Close() error {
	s.cancelAutoClose()
	return s.Conn.Close()
}

// readPacket reads a packet into buf, which must have room for math.MaxUint16 bytes.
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
	case <-l.n.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (l listener) Addr() net.Addr { return l.n.localAddr }
func (l listener) Close() error   { l.n.cancel(); return nil }

// socket sends and receives the packets of an area.
type socket struct{ n *network }

func (s socket) LocalAddr() net.Addr     { return net.UDPAddrFromAddrPort(s.n.localAddr.AddrPort()) }
func (s socket) SetReadBuffer(int) error { return nil }
func (s socket) Close() error            { s.n.cancel(); return nil }

func (s socket) ReadFromUDPAddrPort(b []byte) (int, netip.AddrPort, error) {
	select {
	case p := <-s.n.packets:
		return copy(b, p.b), p.from, nil
	case <-s.n.ctx.Done():
		return 0, netip.AddrPort{}, net.ErrClosed
	}
}

// WriteToUDPAddrPort queues a packet for the server at destination. Like UDP, it reports success even if it drops the packet,
// which it does if the queue is full or if there are too many senders.
func (s socket) WriteToUDPAddrPort(b []byte, destination netip.AddrPort) (int, error) {
	if len(b) > math.MaxUint16 {
		return 0, errors.New("the packet is too large")
	}
	frame := append(binary.BigEndian.AppendUint16(make([]byte, 0, 2+len(b)), uint16(len(b))), b...)
	n, addr := s.n, destination.String()
	n.mu.Lock()
	defer n.mu.Unlock()
	c := n.senders[addr]
	if c == nil {
		// isMember searches the gossip pools, so it runs without the lock. senderLocked looks for an existing sender again.
		n.mu.Unlock()
		toNonMember := !n.isMember(addr)
		n.mu.Lock()
		c = n.senderLocked(addr, toNonMember)
	}
	if n.ctx.Err() != nil {
		return 0, net.ErrClosed
	}
	if c != nil {
		select {
		case c.queue <- frame:
		default: // the queue is full: drop the packet, as UDP would
		}
	}
	return len(b), nil
}

// senderLocked returns the sender for an address, and starts it if necessary. It returns nil if there are too many
// senders, or if the network is closed.
func (n *network) senderLocked(addr string, toNonMember bool) *packetSender {
	c := n.senders[addr]
	if c != nil {
		return c
	}
	tooManyNonMembers := toNonMember && n.nonMemberSenders >= maxNonMemberSenders
	if n.ctx.Err() != nil || len(n.senders) >= maxSenders || tooManyNonMembers {
		return nil
	}
	c = &packetSender{n: n, addr: addr, toNonMember: toNonMember, queue: make(chan []byte, maxQueued)}
	if toNonMember {
		n.nonMemberSenders++
	}
	n.senders[addr] = c
	n.tasks.Go(c.run)
	return c
}

// packetSender sends the packets for one server, in order.
type packetSender struct {
	n           *network
	addr        string
	toNonMember bool // see network.nonMemberSenders
	queue       chan []byte

	conn      net.Conn
	encrypted bool            // what network.encrypts returned when conn was opened
	connCtx   context.Context // ends when the server has closed conn
}

// run sends the queued packets until the network is closed. After idleOutgoing without a packet, it removes the sender from the
// network and returns.
func (c *packetSender) run() {
	defer c.disconnect()
	idle := time.NewTimer(idleOutgoing)
	defer idle.Stop()
	for {
		select {
		case <-c.n.ctx.Done():
			return
		case <-idle.C:
			if c.removeIfIdle() {
				return
			}
			idle.Reset(idleOutgoing)
		case frame := <-c.queue:
			idle.Reset(idleOutgoing)
			if err := c.send(frame); err != nil && c.n.ctx.Err() == nil {
				c.n.failed(c.addr, err)
				select {
				case <-c.n.ctx.Done():
				case <-time.After(dialPause):
				}
				for len(c.queue) > 0 { // drop the queued packets: they are stale, and each would cause another dial
					<-c.queue
				}
			}
		}
	}
}

// removeIfIdle removes the sender from the network, unless a packet is queued. Packets are queued under the same lock, so none can
// arrive after the removal.
func (c *packetSender) removeIfIdle() (removed bool) {
	c.n.mu.Lock()
	defer c.n.mu.Unlock()
	if len(c.queue) > 0 {
		return false
	}
	delete(c.n.senders, c.addr)
	if c.toNonMember {
		c.n.nonMemberSenders--
	}
	return true
}

// send sends a packet. It first connects if there is no open connection, or if the TLS setting has changed. If the write fails on
// an old connection, send tries once more on a new one.
func (c *packetSender) send(frame []byte) error {
	justConnected := false
	for {
		if c.conn == nil || c.connCtx.Err() != nil || c.encrypted != c.n.encrypts() {
			if err := c.connect(); err != nil {
				return err
			}
			justConnected = true
		}
		c.conn.SetWriteDeadline(time.Now().Add(writeTimeout))
		_, err := c.conn.Write(frame)
		if err == nil {
			return nil
		}
		c.disconnect()
		if justConnected {
			return err
		}
	}
}

// connect opens a new connection. It closes the previous connection afterwards, even if the new one could not be opened.
func (c *packetSender) connect() error {
	ctx, cancel := context.WithTimeout(c.n.ctx, dialTimeout)
	defer cancel()
	encrypted := c.n.encrypts()
	conn, err := c.n.dial(ctx, c.addr, kindPackets)
	c.disconnect()
	if err != nil {
		return err
	}
	connCtx, cancelConnCtx := context.WithCancel(c.n.ctx)
	c.conn, c.encrypted, c.connCtx = conn, encrypted, connCtx
	c.n.tasks.Go(func() {
		defer cancelConnCtx()
		io.Copy(io.Discard, conn) // the server sends nothing; this ends with the connection
	})
	return nil
}

func (c *packetSender) disconnect() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}
