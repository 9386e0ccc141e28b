package rpc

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
)

// mux is a yamux session, at either end of a connection.
//
// mux works around the order in which yamux closes a session: first its shutdown channel, then the connection, then the
// streams. In between, every blocked Read and Write on a stream spins in a busy loop. With 1,000 streams, these loops keep the
// session from closing, and use all processors for a minute. So mux unblocks all reads and writes, with a deadline in the
// past, before yamux begins to close.
type mux struct {
	*yamux.Session
	conn  *batchConn
	ended atomic.Bool // the connection has failed or is being closed
	// connErr is the first error that a read or a write on the connection has returned, or that of a keep-alive ping.
	connErr      atomic.Pointer[error]
	started      time.Time
	lastReceived atomic.Int64 // when the last bytes arrived, as the time since started
	onSilence    func()       // see newMux

	mu      sync.Mutex // guards the field below
	streams map[*muxStream]struct{}
}

const (
	// keepAlive is how long a connection may be quiet before it gets a ping.
	keepAlive = 30 * time.Second
	// maxSilentIntervals is for how many times keepAlive a connection stays open while nothing arrives. So a shorter stall of either end
	// costs no handshake.
	maxSilentIntervals = 3
)

// maxSkippedPings limits how many keep-alive intervals may pass without a ping while bytes keep arriving.
const maxSkippedPings = 4

// startSession is yamux.Client or yamux.Server.
type startSession func(io.ReadWriteCloser, *yamux.Config) (*yamux.Session, error)

// newMux starts a session on conn. The session ends with ctx at the latest. It calls onSilence, which may be nil, for each keep-alive ping
// without an answer.
func newMux(ctx context.Context, conn net.Conn, conf *yamux.Config, start startSession, onSilence func()) (*mux, error) {
	m := &mux{started: time.Now(), onSilence: onSilence, streams: map[*muxStream]struct{}{}}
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
func (m *mux) watch(ctx context.Context, interval time.Duration) {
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
func (m *mux) pingUntilAnswered(limit time.Duration) error {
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
func (m *mux) quietFor() time.Duration {
	return time.Since(m.started) - time.Duration(m.lastReceived.Load())
}

// IsClosed reports whether the session has ended.
func (m *mux) IsClosed() bool { return m.ended.Load() || m.Session.IsClosed() }

// Close closes the connection, and returns when the session has ended. That can take seconds
// if the other end does not read.
func (m *mux) Close() error {
	m.end()
	return m.Session.Close()
}

// end makes all blocked reads and writes on streams return. Later ones do not block.
func (m *mux) end() {
	if m.ended.Swap(true) {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for s := range m.streams {
		s.Stream.SetDeadline(pastDeadline)
	}
}

// fail ends the session because the connection has returned err.
func (m *mux) fail(err error) {
	if !m.ended.Load() { // after Close, an error is only its consequence
		m.connErr.CompareAndSwap(nil, &err)
	}
	m.end()
}

// OpenStream opens a stream to the other end.
func (m *mux) OpenStream() (*muxStream, error) { return m.register(m.Session.OpenStream()) }

// AcceptStream waits for a stream that the other end opens. If the connection fails, AcceptStream returns the connection's error.
func (m *mux) AcceptStream() (*muxStream, error) {
	stream, err := m.Session.AcceptStream()
	// yamux hides that error if the connection fails while it acknowledges a stream.
	if connErr := m.connErr.Load(); err != nil && connErr != nil {
		err = *connErr
	}
	return m.register(stream, err)
}

// register takes the results of opening or accepting a stream. It remembers the stream, so that end can unblock it.
func (m *mux) register(st *yamux.Stream, err error) (*muxStream, error) {
	if err != nil {
		return nil, err
	}
	s := &muxStream{st, m}
	m.mu.Lock()
	m.streams[s] = struct{}{}
	m.mu.Unlock()
	s.SetDeadline(time.Time{}) // sets a deadline in the past if the session has ended meanwhile
	return s, nil
}

// muxConn is the connection under a session. When the connection ends, muxConn unblocks the streams before yamux sees the error.
type muxConn struct {
	net.Conn
	m *mux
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
	c.m.end()
	return c.Conn.Close()
}

// muxStream is a stream of a session. After the session has ended, the deadline of the stream stays in the past. Read still
// returns the data that has arrived, and then io.EOF.
type muxStream struct {
	*yamux.Stream
	m *mux
}

func (s *muxStream) Read(p []byte) (int, error) {
	n, err := s.Stream.Read(p)
	if errors.Is(err, yamux.ErrTimeout) && s.m.ended.Load() {
		err = io.EOF
	}
	return n, err
}

func (s *muxStream) Write(p []byte) (int, error) {
	n, err := s.Stream.Write(p)
	if errors.Is(err, yamux.ErrTimeout) && s.m.ended.Load() {
		err = yamux.ErrSessionShutdown
	}
	return n, err
}

func (s *muxStream) SetDeadline(t time.Time) error {
	return errors.Join(s.SetReadDeadline(t), s.SetWriteDeadline(t))
}

func (s *muxStream) SetReadDeadline(t time.Time) error {
	err := s.Stream.SetReadDeadline(t)
	if s.m.ended.Load() { // checked last, because end may run at the same time
		err = s.Stream.SetReadDeadline(pastDeadline)
	}
	return err
}

func (s *muxStream) SetWriteDeadline(t time.Time) error {
	err := s.Stream.SetWriteDeadline(t)
	if s.m.ended.Load() {
		err = s.Stream.SetWriteDeadline(pastDeadline)
	}
	return err
}

func (s *muxStream) Close() error {
	defer s.unregister()
	return s.Stream.Close()
}

// closeAndDiscard closes the stream. It then discards incoming data until the other end closes the stream too, or limit has passed.
func (s *muxStream) closeAndDiscard(limit time.Duration) {
	defer s.unregister() // last, so that mux.end can still unblock the read
	s.Stream.Close()
	s.SetReadDeadline(time.Now().Add(limit))
	io.Copy(io.Discard, s)
}

func (s *muxStream) unregister() {
	s.m.mu.Lock()
	defer s.m.mu.Unlock()
	delete(s.m.streams, s)
}

// muxConfig returns the yamux settings that Consul uses. yamux logs at debug level,
// because this package logs what matters.
func muxConfig(log hclog.Logger, writeTimeout time.Duration) *yamux.Config {
	c := yamux.DefaultConfig()
	c.LogOutput = nil
	c.Logger = log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug})
	c.ConnectionWriteTimeout = writeTimeout
	return c
}

// pastDeadline is a deadline in the past. A read with this deadline returns only data that has already arrived.
var pastDeadline = time.Unix(1, 0)
