// Package mux runs yamux sessions, at either end of a connection. It adds what yamux lacks: a session closes without busy loops (mux.go),
// the frames of concurrent calls share one write (batch.go), and the received frames can be watched (frames.go).
package mux

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/yamux"

	"lictor/internal/sleep"
	"lictor/rpc/internal/socket"
)

// Session is a yamux session, at either end of a connection.
//
// It works around the order in which yamux closes a session: first its shutdown channel, then the connection, then the
// streams. In between, every blocked Read and Write on a stream spins in a busy loop. With 1,000 streams, these loops keep the
// session from closing, and use all processors for a minute. So Session unblocks all reads and writes, with a deadline in the
// past, before yamux begins to close.
type Session struct {
	*yamux.Session
	conn         *batchConn
	ended        atomic.Bool           // the connection has failed or is being closed
	connErr      atomic.Pointer[error] // see ConnErr
	started      time.Time
	lastReceived atomic.Int64 // when the last bytes arrived, as the time since started
	onSilence    func()       // see New

	mu      sync.Mutex // guards the field below
	streams map[*Stream]struct{}
}

const (
	// keepAlive is how long a connection may be quiet before it gets a ping.
	keepAlive = 30 * time.Second
	// maxSilentIntervals is for how many times keepAlive a connection stays open while nothing arrives. So a shorter stall of either end
	// costs no handshake.
	maxSilentIntervals = 3
)

// StreamWindow is how many bytes yamux buffers for a stream that is not read.
const StreamWindow = 256 << 10

// maxSkippedPings limits how many keep-alive intervals may pass without a ping while bytes keep arriving.
const maxSkippedPings = 4

// StartFunc is yamux.Client or yamux.Server.
type StartFunc func(io.ReadWriteCloser, *yamux.Config) (*yamux.Session, error)

// New starts a session on conn. The session ends with ctx at the latest. It calls onSilence, which may be nil, for each keep-alive ping
// without an answer.
func New(ctx context.Context, conn net.Conn, conf *yamux.Config, start StartFunc, onSilence func()) (*Session, error) {
	m := &Session{started: time.Now(), onSilence: onSilence, streams: map[*Stream]struct{}{}}
	conf.EnableKeepAlive = false // yamux's keep-alive would close the session without unblocking the streams first
	m.conn = &batchConn{Conn: &muxConn{conn, m}}
	session, err := start(m.conn, conf)
	if err != nil {
		return nil, err
	}
	m.Session = session
	go m.watch(ctx, keepAlive)
	return m, nil
}

// watch closes the session when ctx ends, or if the other end has stopped answering pings. It
// returns when the session ends.
func (m *Session) watch(ctx context.Context, interval time.Duration) {
	defer context.AfterFunc(ctx, func() { m.Close() })()
	interval = sleep.Jitter(interval, 7.0/8, 1) // so that one end pings first, and the other need not
	for lastPing := time.Now(); ; {
		select {
		case <-m.CloseChan():
			return
		case <-time.After(interval - m.quietFor()):
		}
		// Bytes that arrive do not prove that the other end reads, so they replace only some pings.
		if m.quietFor() < interval && time.Since(lastPing) < maxSkippedPings*interval {
			continue
		}
		if err := m.pingUntilAnswered(maxSilentIntervals*interval - m.quietFor()); err != nil {
			m.fail(fmt.Errorf("no answer to a keep-alive ping: %w", err))
			m.Close()
			return
		}
		lastPing = time.Now()
	}
}

// pingUntilAnswered repeats a ping that times out, and gives up after limit.
func (m *Session) pingUntilAnswered(limit time.Duration) error {
	for end := time.Now().Add(limit); ; {
		if _, err := m.Ping(); !errors.Is(err, yamux.ErrTimeout) || !time.Now().Before(end) {
			return err
		}
		if m.onSilence != nil {
			m.onSilence()
		}
	}
}

// quietFor returns the time since the last bytes arrived.
func (m *Session) quietFor() time.Duration {
	return time.Since(m.started) - time.Duration(m.lastReceived.Load())
}

// IsClosed reports whether the session has ended.
func (m *Session) IsClosed() bool { return m.ended.Load() || m.Session.IsClosed() }

// ConnErr returns the first error that a read or a write on the connection has returned, or that of a keep-alive ping, or nil.
func (m *Session) ConnErr() error {
	if err := m.connErr.Load(); err != nil {
		return *err
	}
	return nil
}

// WhenWritten returns a channel that is closed when the queued frames have been written, or nil if there are none. Close does not wait for them.
func (m *Session) WhenWritten() <-chan struct{} { return m.conn.whenWritten() }

// Close closes the connection, and returns when the session has ended. That can take seconds
// if the other end does not read.
func (m *Session) Close() error {
	m.End()
	return m.Session.Close()
}

// End makes all blocked reads and writes on streams return. Later ones do not block.
func (m *Session) End() {
	m.mu.Lock() // first, so that a second caller does not let yamux close the session while streams are still blocked
	defer m.mu.Unlock()
	if m.ended.Swap(true) {
		return
	}
	for s := range m.streams {
		s.Stream.SetDeadline(socket.PastDeadline)
	}
}

// fail ends the session because the connection has returned err.
func (m *Session) fail(err error) {
	if !m.ended.Load() { // after Close, an error is only its consequence
		m.connErr.CompareAndSwap(nil, &err)
	}
	m.End()
}

// OpenStream opens a stream to the other end.
func (m *Session) OpenStream() (*Stream, error) { return m.register(m.Session.OpenStream()) }

// AcceptStream waits for a stream that the other end opens. If the connection fails, AcceptStream returns the connection's error.
func (m *Session) AcceptStream() (*Stream, error) {
	stream, err := m.Session.AcceptStream()
	// yamux hides that error if the connection fails while it acknowledges a stream.
	if connErr := m.ConnErr(); err != nil && connErr != nil {
		err = connErr
	}
	return m.register(stream, err)
}

// register takes the results of opening or accepting a stream. It remembers the stream, so that End can unblock it.
func (m *Session) register(st *yamux.Stream, err error) (*Stream, error) {
	if err != nil {
		return nil, err
	}
	s := &Stream{st, m}
	m.mu.Lock()
	m.streams[s] = struct{}{}
	m.mu.Unlock()
	s.SetDeadline(time.Time{}) // sets a deadline in the past if the session has ended meanwhile
	return s, nil
}

// muxConn is the connection under a session. When the connection ends, muxConn unblocks the streams before yamux sees the error.
type muxConn struct {
	net.Conn
	m *Session
}

func (c *muxConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	switch {
	case err == nil:
		c.m.lastReceived.Store(int64(time.Since(c.m.started)))
	case n > 0: // the streams get these bytes first; the next Read returns the error again
		err = nil
	default:
		c.m.fail(err)
	}
	return n, err
}

func (c *muxConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err != nil {
		c.m.fail(err)
	}
	return n, err
}

func (c *muxConn) Close() error {
	c.m.End()
	return c.Conn.Close()
}

// Stream is a stream of a session. After the session has ended, the deadline of the stream stays in the past. Read still
// returns the data that has arrived, and then io.EOF.
type Stream struct {
	*yamux.Stream
	m *Session
}

// Session returns the session of the stream.
func (s *Stream) Session() *Session { return s.m }

func (s *Stream) Read(p []byte) (int, error) {
	n, err := s.Stream.Read(p)
	if errors.Is(err, yamux.ErrTimeout) && s.m.ended.Load() {
		err = io.EOF
	}
	return n, err
}

func (s *Stream) Write(p []byte) (int, error) {
	n, err := s.Stream.Write(p)
	if errors.Is(err, yamux.ErrTimeout) && s.m.ended.Load() {
		err = yamux.ErrSessionShutdown
	}
	return n, err
}

func (s *Stream) SetDeadline(t time.Time) error {
	return errors.Join(s.SetReadDeadline(t), s.SetWriteDeadline(t))
}

func (s *Stream) SetReadDeadline(t time.Time) error {
	err := s.Stream.SetReadDeadline(t)
	if s.m.ended.Load() { // checked last, because End may run at the same time
		err = s.Stream.SetReadDeadline(socket.PastDeadline)
	}
	return err
}

func (s *Stream) SetWriteDeadline(t time.Time) error {
	err := s.Stream.SetWriteDeadline(t)
	if s.m.ended.Load() {
		err = s.Stream.SetWriteDeadline(socket.PastDeadline)
	}
	return err
}

func (s *Stream) Close() error {
	defer s.unregister()
	return s.Stream.Close()
}

// CloseAndDiscard closes the stream. It then discards incoming data until the other end closes the stream too, or limit has passed.
func (s *Stream) CloseAndDiscard(limit time.Duration) {
	defer s.unregister() // last, so that Session.End can still unblock the read
	s.Stream.Close()
	s.SetReadDeadline(time.Now().Add(limit))
	io.Copy(io.Discard, s)
}

func (s *Stream) unregister() {
	s.m.mu.Lock()
	defer s.m.mu.Unlock()
	delete(s.m.streams, s)
}

// Config returns the yamux settings that Consul uses. yamux logs at debug level,
// because the users of a session log what matters.
func Config(log hclog.Logger, writeTimeout time.Duration) *yamux.Config {
	c := yamux.DefaultConfig()
	c.LogOutput = nil
	c.Logger = log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug})
	c.ConnectionWriteTimeout = writeTimeout
	return c
}
