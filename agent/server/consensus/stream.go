package consensus

import (
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"lictor/internal/sleep"
)

// address is the address of a server as a net.Addr.
type address string

func (a address) Network() string { return "tcp" }
func (a address) String() string  { return string(a) }

// streams is the raft.StreamLayer of a node. It gets incoming connections from Node.Accept
// and opens others with Config.Dial. It tracks the open connections so that it can close
// them. A connection to the node itself is a pipe.
type streams struct {
	self     address
	dial     func(ctx context.Context, addr string) (net.Conn, error)
	incoming chan net.Conn   // passes incoming connections from handOver to Accept
	hungUp   chan struct{}   // receives a value when an incoming connection has ended
	runCtx   context.Context // ends at Close
	cancel   context.CancelFunc

	mu   sync.Mutex // guards open
	open map[*stream]struct{}
}

func newStreams(cfg *Config) *streams {
	s := &streams{self: address(cfg.Address), dial: cfg.Dial, open: map[*stream]struct{}{}}
	s.incoming, s.hungUp = make(chan net.Conn), make(chan struct{}, 1)
	s.runCtx, s.cancel = context.WithCancel(context.Background())
	return s
}

// stream is one open Raft connection.
type stream struct {
	net.Conn
	owner    *streams
	dialedAt time.Time // when the connection was opened, if Raft may keep it in its pool; zero for all other connections
}

func (c *stream) Close() error {
	c.owner.mu.Lock()
	delete(c.owner.open, c)
	c.owner.mu.Unlock()
	return c.Conn.Close()
}

// track adds an open connection. If the layer is closed, it closes conn and returns nil.
func (s *streams) track(conn net.Conn, dialedAt time.Time) *stream {
	c := &stream{Conn: conn, owner: s, dialedAt: dialedAt}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.runCtx.Err() != nil {
		conn.Close()
		return nil
	}
	s.open[c] = struct{}{}
	return c
}

// handOver gives an incoming connection to Raft. If Raft has stopped, it closes the
// connection.
func (s *streams) handOver(conn net.Conn) {
	c := s.track(conn, time.Time{})
	if c == nil {
		return
	}
	select {
	case s.incoming <- &inbound{stream: c}:
	case <-s.runCtx.Done():
		c.Close()
	}
}

// closeAll closes all open connections. Raft then opens new ones.
func (s *streams) closeAll() { s.closeIf(func(*stream) bool { return true }) }

// closeDialedBefore closes the outgoing connections that Raft may keep for reuse, and that were opened before t.
func (s *streams) closeDialedBefore(t time.Time) {
	s.closeIf(func(c *stream) bool { return !c.dialedAt.IsZero() && c.dialedAt.Before(t) })
}

func (s *streams) closeIf(shouldClose func(*stream) bool) {
	s.mu.Lock()
	open := slices.Collect(maps.Keys(s.open))
	s.mu.Unlock()
	for _, c := range open {
		if shouldClose(c) {
			c.Close()
		}
	}
}

// Accept implements net.Listener.
func (s *streams) Accept() (net.Conn, error) {
	select {
	case c := <-s.incoming:
		return c, nil
	case <-s.runCtx.Done():
		return nil, net.ErrClosed
	}
}

// Addr implements net.Listener.
func (s *streams) Addr() net.Addr { return s.self }

// Close closes the layer and all its connections.
func (s *streams) Close() error {
	s.cancel()
	s.closeAll()
	return nil
}

// Dial implements raft.StreamLayer.
func (s *streams) Dial(addr raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	conn, err := s.connect(addr, timeout)
	if err != nil {
		return nil, err
	}
	return s.outbound(conn, time.Now())
}

func (s *streams) connect(addr raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	if string(addr) == string(s.self) {
		near, far := net.Pipe()
		s.handOver(far)
		return near, nil
	}
	ctx, cancel := context.WithTimeout(s.runCtx, timeout)
	defer cancel()
	return s.dial(ctx, string(addr))
}

// outbound tracks a connection that this server has opened. dialedAt is zero unless the connection may be pooled for more messages.
func (s *streams) outbound(conn net.Conn, dialedAt time.Time) (net.Conn, error) {
	c := s.track(conn, dialedAt)
	if c == nil {
		return nil, net.ErrClosed
	}
	return c, nil
}

// Deadlines for incoming connections. Raft sets none, and reads a snapshot in its main
// goroutine. Without these deadlines, a leader that is cut off while it sends a snapshot
// would block this server until a restart.
const (
	stallTimeout   = 30 * time.Second // from one byte of a request to the next
	minReadTimeout = time.Second      // for a read that begins after stallTimeout, because this server was busy
	replyTimeout   = 10 * time.Second // for each write of an answer
)

// inbound is an incoming connection. From the first byte of a request until the answer, each
// read has a deadline. Between requests the connection may be idle.
type inbound struct {
	*stream
	// inRequest is true while a request is being read, and hasDeadline while a read deadline is set. Only the goroutine
	// that reads requests and writes answers uses these fields.
	inRequest, hasDeadline bool
	lastByte               time.Time // when something was last read
}

func (c *inbound) Read(p []byte) (int, error) {
	switch {
	case c.inRequest:
		c.SetReadDeadline(time.Now().Add(max(stallTimeout-time.Since(c.lastByte), minReadTimeout)))
		c.hasDeadline = true
	case c.hasDeadline:
		c.SetReadDeadline(time.Time{})
		c.hasDeadline = false
	}
	n, err := c.stream.Read(p)
	if n > 0 {
		c.inRequest, c.lastByte = true, time.Now()
	}
	if errors.Is(err, net.ErrClosed) || errors.Is(err, io.ErrClosedPipe) {
		err = io.EOF // this side closed the connection; Raft logs no error for io.EOF
	}
	return n, err
}

// Close is called by Raft when the connection has ended.
func (c *inbound) Close() error {
	sleep.Wake(c.owner.hungUp)
	return c.stream.Close()
}

func (c *inbound) Write(p []byte) (int, error) {
	c.inRequest = false
	c.SetWriteDeadline(time.Now().Add(replyTimeout))
	return c.stream.Write(p)
}
