package simulation

import (
	"bytes"
	"context"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"time"
)

// network carries connections that behave like those of TCP: the bytes of one connection arrive in order, or not at all. So all
// its faults are delays. A lost packet delays a message until it is sent again, a partition until it heals or for ever, and
// messages overtake each other on different connections. A message still arrives when its sender has given up, or has crashed.
type network struct {
	dice dice

	mu    sync.Mutex // guards rules
	rules []*rule
}

// rule returns by how much a fault delays a message that is sent now.
type rule func(from, to *server, size int) time.Duration

// forever is the delay of a message that never arrives. Nothing that follows it on its connection does.
const forever = 1000 * time.Hour

// impose applies a rule, and returns when its time is over.
func (n *network) impose(length time.Duration, r rule) {
	n.mu.Lock()
	n.rules = append(n.rules, &r)
	n.mu.Unlock()
	time.Sleep(length)
	n.mu.Lock()
	n.rules = slices.DeleteFunc(n.rules, func(other *rule) bool { return other == &r })
	n.mu.Unlock()
}

func (n *network) delay(from, to *server, size int) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	delay := 100*time.Microsecond + time.Duration(n.dice.Int64N(int64(time.Millisecond)))
	for _, r := range n.rules {
		delay = max(delay, (*r)(from, to, size))
	}
	return delay
}

// connect returns the two ends of a new connection.
func (n *network) connect(a, b *process) (atA, atB net.Conn) {
	near, far := n.newConn(a), n.newConn(b)
	near.peer, far.peer = far, near
	for _, c := range []*conn{near, far} {
		c.release = context.AfterFunc(c.owner.life, c.ownerEnded)
	}
	return near, far
}

func (n *network) newConn(owner *process) *conn {
	return &conn{network: n, owner: owner, changed: make(chan struct{}, 1), timer: time.NewTimer(forever)}
}

// conn is one end of a connection. One goroutine at a time may read. Writes never block.
type conn struct {
	network *network
	owner   *process
	peer    *conn
	release func() bool   // keeps ownerEnded from being called
	changed chan struct{} // wakes the reader; has room for one signal
	timer   *time.Timer   // belongs to the reader

	mu       sync.Mutex // guards the fields below
	incoming []message
	deadline time.Time // of reads
	closed   bool
}

// message is what one Write has sent. Without data, it is the end of the connection.
type message struct {
	data    []byte
	arrival time.Time
}

func (c *conn) Write(b []byte) (int, error) {
	c.mu.Lock()
	closed := c.closed
	c.mu.Unlock()
	if closed || !c.owner.alive() {
		return 0, net.ErrClosed
	}
	if len(b) > 0 {
		c.send(bytes.Clone(b))
	}
	return len(b), nil
}

func (c *conn) send(data []byte) {
	m := message{data, time.Now().Add(c.network.delay(c.owner.server, c.peer.owner.server, len(data)))}
	c.peer.change(func() { c.peer.incoming = append(c.peer.incoming, m) })
}

// change changes the fields that mu guards, and wakes the reader.
func (c *conn) change(f func()) {
	c.mu.Lock()
	f()
	c.mu.Unlock()
	select {
	case c.changed <- struct{}{}:
	default:
	}
}

func (c *conn) Read(b []byte) (int, error) {
	for {
		n, wait, err := c.tryRead(b)
		if wait == 0 {
			return n, err
		}
		if wait == forever {
			<-c.changed
			continue
		}
		c.timer.Reset(wait)
		select {
		case <-c.timer.C:
		case <-c.changed:
		}
	}
}

// tryRead reads what has arrived, or returns how long to wait before the next try.
func (c *conn) tryRead(b []byte) (n int, wait time.Duration, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return 0, 0, net.ErrClosed
	}
	wait = forever
	if !c.deadline.IsZero() {
		wait = time.Until(c.deadline)
	}
	if wait <= 0 {
		return 0, 0, os.ErrDeadlineExceeded
	}
	if len(c.incoming) == 0 {
		return 0, wait, nil
	}
	next := &c.incoming[0]
	if early := time.Until(next.arrival); early > 0 {
		return 0, min(wait, early), nil
	}
	if next.data == nil {
		return 0, 0, io.EOF
	}
	n = copy(b, next.data)
	next.data = next.data[n:]
	if len(next.data) == 0 {
		c.incoming = slices.Delete(c.incoming, 0, 1)
	}
	return n, 0, nil
}

func (c *conn) Close() error {
	c.change(func() { c.closed = true })
	if c.release() {
		c.send(nil)
	}
	return nil
}

// ownerEnded tells the peer that the process is gone, as the kernel does. After a loss of power, nothing does.
func (c *conn) ownerEnded() {
	c.change(func() { c.closed = true })
	if !c.owner.mount.lostPower.Load() {
		c.send(nil)
	}
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.change(func() { c.deadline = t })
	return nil
}

func (c *conn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *conn) SetWriteDeadline(time.Time) error { return nil }
func (c *conn) LocalAddr() net.Addr              { return address(c.owner.server.addr) }
func (c *conn) RemoteAddr() net.Addr             { return address(c.peer.owner.server.addr) }

type address string

func (a address) Network() string { return "simulated" }
func (a address) String() string  { return string(a) }
