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
)

// address is the address of a server as a net.Addr.
type address string

func (a address) Network() string { return "tcp" }
func (a address) String() string  { return string(a) }

// streams is the raft.StreamLayer of a node. It gets incoming connections from Node.Accept
// and opens others with Config.Dial. It tracks the open connections so that it can close
// them. A connection to the node itself is a pipe.
type streams struct {
	self   address
	dial   func(ctx context.Context, addr string) (net.Conn, error)
	in     chan net.Conn
	life   context.Context // ends at Close
	cancel context.CancelFunc

	mu   sync.Mutex // guards open
	open map[*stream]struct{}
}

func newStreams(cfg *Config) *streams {
	s := &streams{self: address(cfg.Address), dial: cfg.Dial, in: make(chan net.Conn), open: map[*stream]struct{}{}}
	s.life, s.cancel = context.WithCancel(context.Background())
	return s
}

// stream is one open Raft connection.
type stream struct {
	net.Conn
	owner *streams
}

func (c *stream) Close() error {
	c.owner.mu.Lock()
	delete(c.owner.open, c)
	c.owner.mu.Unlock()
	return c.Conn.Close()
}

// track adds an open connection. If the layer is closed, it closes conn and returns nil.
func (s *streams) track(conn net.Conn) *stream {
	c := &stream{Conn: conn, owner: s}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.life.Err() != nil {
		conn.Close()
		return nil
	}
	s.open[c] = struct{}{}
	return c
}

// handOver gives an incoming connection to Raft. If Raft has stopped, it closes the
// connection.
func (s *streams) handOver(conn net.Conn) {
	c := s.track(conn)
	if c == nil {
		return
	}
	select {
	case s.in <- &inbound{stream: c}:
	case <-s.life.Done():
		c.Close()
	}
}

// closeAll closes all open connections. Raft then opens new ones.
func (s *streams) closeAll() {
	s.mu.Lock()
	open := slices.Collect(maps.Keys(s.open))
	s.mu.Unlock()
	for _, c := range open {
		c.Close()
	}
}

// Accept implements net.Listener.
func (s *streams) Accept() (net.Conn, error) {
	select {
	case c := <-s.in:
		return c, nil
	case <-s.life.Done():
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
	if string(addr) == string(s.self) {
		near, far := net.Pipe()
		s.handOver(far)
		return s.outbound(near)
	}
	ctx, cancel := context.WithTimeout(s.life, timeout)
	defer cancel()
	conn, err := s.dial(ctx, string(addr))
	if err != nil {
		return nil, err
	}
	return s.outbound(conn)
}

func (s *streams) outbound(conn net.Conn) (net.Conn, error) {
	c := s.track(conn)
	if c == nil {
		return nil, net.ErrClosed
	}
	return c, nil
}

// Deadlines for incoming connections. Raft sets none, and reads a snapshot in its main
// goroutine. Without these deadlines, a leader that is cut off while it sends a snapshot
// would block this server until a restart.
const (
	stallTimeout = 30 * time.Second // for each read in the middle of a request
	replyTimeout = 10 * time.Second // for each write of an answer
)

// inbound is an incoming connection. From the first byte of a request until the answer, each
// read has a deadline. Between requests the connection may be idle.
type inbound struct {
	*stream
	// busy is true while a request is read, and timed while a read deadline is set. Only the
	// goroutine that reads requests and writes answers uses them.
	busy, timed bool
}

func (c *inbound) Read(p []byte) (int, error) {
	switch {
	case c.busy:
		c.SetReadDeadline(time.Now().Add(stallTimeout))
		c.timed = true
	case c.timed:
		c.SetReadDeadline(time.Time{})
		c.timed = false
	}
	n, err := c.stream.Read(p)
	c.busy = c.busy || n > 0
	if errors.Is(err, net.ErrClosed) || errors.Is(err, io.ErrClosedPipe) {
		err = io.EOF // this side closed the connection; Raft logs no error for io.EOF
	}
	return n, err
}

func (c *inbound) Write(p []byte) (int, error) {
	c.busy = false
	c.SetWriteDeadline(time.Now().Add(replyTimeout))
	return c.stream.Write(p)
}
