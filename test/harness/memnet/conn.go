package memnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// Never is the delay of a message that does not arrive. Nothing that follows it on its connection does.
const Never = 1000 * time.Hour

// End describes one end of a connection, and the way from it to the other one.
type End struct {
	Addr net.Addr
	// Delay returns how long a message takes that this end sends now. A message is what one Write sends, or with size 0 the end of
	// the connection. Nil means no delay.
	Delay func(size int) time.Duration
	// Window is the number of unread bytes at which writes block. With zero, they never block.
	Window int
}

// Pipe returns the two ends of a new connection. A message still arrives after its sender has closed its end.
func Pipe(a, b End) (atA, atB net.Conn) {
	both := new(monitor)
	near, far := &conn{End: a, monitor: both}, &conn{End: b, monitor: both}
	near.peer, far.peer = far, near
	return near, far
}

// conn is one end of a connection.
type conn struct {
	End
	peer *conn

	*monitor                    // guards the fields below, of both ends
	incoming                    []message
	unread                      int       // bytes in incoming
	cutOff                      bool      // a message for this end was lost
	endsAt                      time.Time // when this end learns that the peer has closed; zero until the peer closes
	closed, reset               bool      // reset: it has written to a closed peer
	readDeadline, writeDeadline time.Time
}

type message struct {
	data    []byte
	arrival time.Time
}

func (c *conn) delay(size int) time.Duration {
	if c.Delay == nil {
		return 0
	}
	return c.Delay(size)
}

// Write succeeds once more after the peer has closed its end, as with TCP.
func (c *conn) Write(b []byte) (written int, err error) {
	for written < len(b) {
		size, err := c.awaitRoom(len(b) - written)
		if err != nil {
			return written, err
		}
		c.send(b[written : written+size])
		written += size
	}
	return written, nil
}

// awaitRoom blocks until the window has room, and returns how many of size bytes can be sent.
func (c *conn) awaitRoom(size int) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		switch {
		case c.closed:
			return 0, net.ErrClosed
		case hasCome(c.writeDeadline):
			return 0, os.ErrDeadlineExceeded
		case c.reset:
			return 0, &net.OpError{Op: "write", Net: "tcp", Err: syscall.EPIPE}
		case hasCome(c.endsAt):
			c.reset = true
			return size, nil
		case c.Window == 0:
			return size, nil
		case c.peer.unread < c.Window:
			return min(size, c.Window-c.peer.unread), nil
		}
		c.wait(c.writeDeadline)
	}
}

func (c *conn) send(data []byte) {
	delay, to := c.delay(len(data)), c.peer
	c.change(func() {
		to.cutOff = to.cutOff || delay >= Never
		if !to.cutOff && !to.closed {
			to.incoming = append(to.incoming, message{bytes.Clone(data), time.Now().Add(delay)})
			to.unread += len(data)
		}
	})
}

// Read returns all bytes that have arrived and fit into b.
func (c *conn) Read(b []byte) (n int, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		next := c.endsAt
		if len(c.incoming) > 0 {
			next = c.incoming[0].arrival
		}
		switch {
		case c.closed:
			return 0, net.ErrClosed
		case hasCome(c.readDeadline):
			return 0, os.ErrDeadlineExceeded
		case !hasCome(next):
			c.wait(earlier(next, c.readDeadline))
		case len(c.incoming) == 0:
			return 0, io.EOF
		default:
			return c.takeArrived(b), nil
		}
	}
}

func (c *conn) takeArrived(b []byte) (n int) {
	for n < len(b) && len(c.incoming) > 0 && hasCome(c.incoming[0].arrival) {
		m := &c.incoming[0]
		copied := copy(b[n:], m.data)
		n += copied
		if m.data = m.data[copied:]; len(m.data) == 0 {
			*m, c.incoming = message{}, c.incoming[1:]
		}
	}
	c.unread -= n
	c.wake()
	return n
}

func (c *conn) Close() error {
	var wasClosed bool
	c.change(func() { wasClosed, c.closed, c.incoming, c.unread = c.closed, true, nil, 0 })
	if wasClosed {
		return nil
	}
	delay := c.delay(0)
	c.change(func() {
		if !c.peer.cutOff && delay < Never {
			c.peer.endsAt = time.Now().Add(delay)
		}
	})
	return nil
}

func (c *conn) SetDeadline(t time.Time) error {
	c.change(func() { c.readDeadline, c.writeDeadline = t, t })
	return nil
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.change(func() { c.readDeadline = t })
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.change(func() { c.writeDeadline = t })
	return nil
}

func (c *conn) LocalAddr() net.Addr  { return c.Addr }
func (c *conn) RemoteAddr() net.Addr { return c.peer.Addr }

// monitor is a mutex with a condition, whose waits can have a deadline.
type monitor struct {
	mu      sync.Mutex
	changed chan struct{} // is closed at the next change; nil while nobody waits
}

// change calls edit under the lock, and wakes all who wait.
func (m *monitor) change(edit func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	edit()
	m.wake()
}

// wake expects the lock.
func (m *monitor) wake() {
	if m.changed != nil {
		close(m.changed)
		m.changed = nil
	}
}

// wait releases the lock until the next change, or until a time that is not zero.
func (m *monitor) wait(until time.Time) {
	if m.changed == nil {
		m.changed = make(chan struct{})
	}
	changed := m.changed
	m.mu.Unlock()
	defer m.mu.Lock()
	if until.IsZero() {
		<-changed
		return
	}
	timer := time.NewTimer(time.Until(until))
	defer timer.Stop()
	select {
	case <-changed:
	case <-timer.C:
	}
}

// hasCome reports whether it is t or later. Here and in earlier, the zero time means never.
func hasCome(t time.Time) bool { return !t.IsZero() && !time.Now().Before(t) }

func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}
