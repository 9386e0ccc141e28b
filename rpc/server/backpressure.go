package server

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc"
	"lictor/rpc/internal/buffer"
	"lictor/rpc/internal/mux"
	"lictor/rpc/internal/socket"
)

// This file applies backpressure to a session. yamux buffers up to 256 KiB for each stream until the stream is read, and a
// peer may have thousands of streams. If the peer sends requests without waiting for answers, these buffers could fill the
// memory. So the server counts the bytes that have arrived and are unread. If there are too many, it stops reading from the
// connection until the readers of the streams (see conversation) have caught up.

// A session may have unreservedUnread unread bytes without reserving memory, and never more than
// maxUnread.
const (
	unreservedUnread = mux.StreamWindow
	maxUnread        = 8 << 20
)

var errUnread = errors.New("the peer sends requests without waiting for the answers")

// backpressureConn is the connection under a server's yamux session. It counts the unread bytes of all streams.
type backpressureConn struct {
	net.Conn
	s          *Server
	ctx        context.Context // ends when the connection is closed
	end        context.CancelFunc
	frames     mux.FrameWatch  // only the reading goroutine uses it
	memory     rpc.Reservation // covers the unread bytes; only the reading goroutine uses it
	unread     atomic.Int64    // bytes that have arrived for the streams, and that no conversation has read
	catchingUp atomic.Bool     // the reading goroutine waits in catchUp
	streamRead chan struct{}   // tells catchUp that a stream was read
}

func newBackpressureConn(ctx context.Context, s *Server, sc *serverConn, conn net.Conn) *backpressureConn {
	ctx, end := context.WithCancel(ctx)
	return &backpressureConn{
		Conn: conn, s: s, ctx: ctx, end: end, streamRead: make(chan struct{}, 1),
		memory: rpc.Reservation{Budget: s.cfg.Memory, Use: rpc.ForCall, Peer: sc.budgetAddr(sc.peer())},
	}
}

func (c *backpressureConn) Read(p []byte) (int, error) {
	if c.unread.Load() > unreservedUnread {
		if err := c.catchUp(); err != nil {
			c.memory.Release()
			return 0, err
		}
	} else {
		c.memory.Release()
	}
	n, err := c.Conn.Read(p)
	dataBefore := c.frames.DataBytes()
	c.frames.Feed(p[:n])
	c.unread.Add(c.frames.DataBytes() - dataBefore)
	if err != nil {
		c.memory.Release()
	}
	return n, err
}

// Close also interrupts catchUp, because a closing session waits for its reading goroutine.
func (c *backpressureConn) Close() error {
	c.end()
	return c.Conn.Close()
}

// catchUp waits until the unread bytes are few enough, or it has reserved memory for them. That takes milliseconds if the
// callers wait for each answer before they send the next request. It returns errUnread after Limits.RequestTimeout.
func (c *backpressureConn) catchUp() error {
	var timeout <-chan time.Time
	c.catchingUp.Store(true)
	defer c.catchingUp.Store(false)
	for {
		unread := c.unread.Load()
		if unread <= unreservedUnread {
			return nil
		}
		reserved := unread <= maxUnread && c.memory.Cover(unread+unreservedUnread) == nil
		if reserved {
			return nil
		}
		if timeout == nil {
			timer := time.NewTimer(c.s.limits().RequestTimeout)
			defer timer.Stop()
			timeout = timer.C
		}
		select {
		case <-c.streamRead:
		case <-timeout:
			return errUnread
		case <-c.ctx.Done():
			return c.ctx.Err()
		}
	}
}

// countedStream is a stream that subtracts the bytes read from the unread count of its connection.
type countedStream struct {
	*mux.Stream
	sessionConn   *backpressureConn
	readSinceIdle int // in bytes
}

func (s *countedStream) Read(p []byte) (int, error) {
	n, err := s.Stream.Read(p)
	// yamux keeps the buffer of a stream when it is empty, and nothing counts that memory. A large request would hold it while it waits
	// for its next frame. Shrink frees only an empty buffer.
	s.readSinceIdle += n
	if s.readSinceIdle > buffer.MaxIdle {
		s.Shrink()
	}
	s.sessionConn.unread.Add(-int64(n))
	if s.sessionConn.catchingUp.Load() {
		sleep.Wake(s.sessionConn.streamRead)
	}
	return n, err
}

// end closes the stream. It first discards the buffered data, so that the count of unread bytes stays correct.
func (s *countedStream) end() {
	s.SetReadDeadline(socket.PastDeadline)
	rest := buffer.Grow(nil, buffer.SharedSize)[:buffer.SharedSize]
	const maxReads = 2 * unreservedUnread / buffer.SharedSize // for 512 KiB, twice what yamux buffers for a stream
	for range maxReads {
		if n, err := s.Read(rest); n == 0 || err != nil {
			break
		}
	}
	buffer.Shrink(rest)
	s.Close()
}
