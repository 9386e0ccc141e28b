package rpc

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"lictor/tlsutil"
)

// prefixConn sends a prefix together with the first write. So a protocol byte does not
// need its own packet or TLS record.
type prefixConn struct {
	net.Conn
	prefix []byte // nil once sent; only the first writer touches it
}

func (c *prefixConn) Write(p []byte) (int, error) {
	if c.prefix == nil {
		return c.Conn.Write(p)
	}
	b := append(c.prefix, p...)
	n, err := c.Conn.Write(b)
	n -= len(b) - len(p)
	c.prefix = nil
	return max(n, 0), err
}

// CloseWrite tells the peer that no more data follows. Over TLS it sends an alert.
func (c *prefixConn) CloseWrite() error { return CloseWrite(c.Conn) }

// CloseWrite tells the peer of conn that no more data follows. It returns errors.ErrUnsupported if conn cannot.
func CloseWrite(conn net.Conn) error {
	half, ok := conn.(interface{ CloseWrite() error })
	if !ok {
		return errors.ErrUnsupported
	}
	return half.CloseWrite()
}

// watchedConn remembers why reading failed. yamux tells its streams only that the session
// has ended.
type watchedConn struct {
	net.Conn
	failed   atomic.Pointer[error]
	answered atomic.Bool // an answer has arrived, so both ends accept each other
	onAnswer func()      // called for the first answer; may be nil
	frames   frameWatch
	goAway   func() // called when the server accepts no more streams; may be nil

	mu      sync.Mutex // guards the fields below
	closed  bool
	onClose func()
}

func (c *watchedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err != nil {
		c.failed.CompareAndSwap(nil, &err)
	}
	if c.goAway != nil && c.frames.goAway(p[:n]) {
		go c.goAway() // it may close the session, which waits for this goroutine
	}
	return n, err
}

// noteAnswer is called when an answer has arrived.
func (c *watchedConn) noteAnswer() {
	if !c.answered.Load() && !c.answered.Swap(true) && c.onAnswer != nil {
		c.onAnswer()
	}
}

// whenClosed makes Close call fn once. If the connection is already closed, it calls fn
// now.
func (c *watchedConn) whenClosed(fn func()) {
	c.mu.Lock()
	closed := c.closed
	if !closed {
		c.onClose = fn
	}
	c.mu.Unlock()
	if closed {
		fn()
	}
}

func (c *watchedConn) Close() error {
	c.mu.Lock()
	onClose := c.onClose
	c.closed, c.onClose = true, nil
	c.mu.Unlock()
	if onClose != nil {
		onClose()
	}
	return c.Conn.Close()
}

// outgoing returns the TLS settings for a connection to t, or nil for plaintext.
func (p *Pool) outgoing(t Target) (*tls.Config, error) {
	if p.cfg.TLS == nil {
		return nil, nil
	}
	return p.cfg.TLS.OutgoingRPC(t.Datacenter)
}

// dialTCP connects to addr. It uses the source address from if that is valid and of the
// same IP version.
func dialTCP(ctx context.Context, addr string, from netip.Addr) (net.Conn, error) {
	d := net.Dialer{}
	if from.IsValid() {
		if to, err := netip.ParseAddrPort(addr); err == nil && to.Addr().Is4() == from.Is4() {
			d.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))
		}
	}
	return d.DialContext(ctx, "tcp", addr)
}

// dial opens a connection to t. If conf is not nil, it uses TLS. The first write also
// sends the byte that selects the protocol.
func (p *Pool) dial(ctx context.Context, t Target, protocol byte, conf *tls.Config) (net.Conn, *tls.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.DialTimeout)
	defer cancel()
	raw, err := dialTCP(ctx, t.Addr, p.cfg.LocalAddr)
	if err != nil {
		return nil, nil, err
	}
	if conf == nil {
		return &prefixConn{Conn: raw, prefix: []byte{protocol}}, nil, nil
	}
	conn := tls.Client(&prefixConn{Conn: raw, prefix: []byte{ByteTLS}}, conf)
	if err := conn.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, nil, fmt.Errorf("TLS handshake: %w", err)
	}
	cs := conn.ConnectionState()
	p.cfg.TLS.RecordPeer(parseIP(t.Addr), &cs)
	return &prefixConn{Conn: conn, prefix: []byte{protocol}}, conn, nil
}

// session is a yamux session to a server. It keeps idle streams for later calls.
type session struct {
	target   Target
	conn     *watchedConn
	tls      *tls.Conn // nil: plaintext
	conf     *tlsutil.Configurator
	settings tlsutil.Settings
	mux      *mux

	mu       sync.Mutex // guards the fields below
	idle     []*callStream
	active   int
	lastUsed time.Time
	retired  bool // takes no new calls; closes when active becomes 0
	limited  bool // retired, and closes at the latest after a grace period
}

func (s *session) ended() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.retired || s.mux.IsClosed()
}

func (s *session) unused(d time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.active == 0 && time.Since(s.lastUsed) >= d
}

// callStream is a stream of a session, with its buffers.
type callStream struct {
	*muxStream
	w   *wireState
	seq uint64
}

// maxIdleStreams is how many idle streams a session keeps for later calls.
const maxIdleStreams = 64

// errRetired means that the session takes no new calls. The caller should use another
// session.
var errRetired = errors.New("rpc: session retired")

// stream returns a stream for one call. It gives up after the time limit. The caller ends
// the call with put or drop.
func (s *session) stream(ctx context.Context, limit time.Duration) (*callStream, error) {
	for {
		s.mu.Lock()
		if s.retired || s.mux.IsClosed() {
			s.mu.Unlock()
			return nil, errRetired
		}
		s.active++
		var cs *callStream
		if n := len(s.idle); n > 0 {
			cs = s.idle[n-1]
			s.idle = s.idle[:n-1]
		}
		s.mu.Unlock()
		if cs == nil {
			st, err := s.open(ctx, limit)
			if err != nil {
				s.done()
				return nil, err
			}
			return &callStream{muxStream: st, w: getWire(st)}, nil
		}
		if cs.usable() {
			return cs, nil
		}
		s.drop(cs)
	}
}

// errHangs means that yamux opens no more streams, because too many wait for the server.
var errHangs = errors.New("the server hangs: it accepts no new calls")

// open opens a stream. It gives up when ctx ends or after the time limit. yamux itself
// would wait until it closes the session to a server that hangs.
func (s *session) open(ctx context.Context, limit time.Duration) (*muxStream, error) {
	type opened struct {
		stream *muxStream
		err    error
	}
	done := make(chan opened, 1)
	go func() {
		st, err := s.mux.OpenStream()
		done <- opened{st, err}
	}()
	timer := time.NewTimer(limit)
	defer timer.Stop()
	err := errHangs
	select {
	case o := <-done:
		if o.err != nil {
			return nil, fmt.Errorf("%w: %w", errRetired, o.err)
		}
		return o.stream, nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-timer.C:
	}
	go func() {
		if o := <-done; o.err == nil {
			o.stream.Close()
		}
	}()
	return nil, err
}

// past is a deadline in the past. A read with it returns only data that has already
// arrived.
var past = time.Unix(1, 0)

// usable reports whether an idle stream can carry another call. The server must not have
// closed it or sent unexpected data.
func (cs *callStream) usable() bool {
	if cs.w.br.Buffered() > 0 {
		return false
	}
	var b [1]byte
	cs.SetReadDeadline(past)
	n, err := cs.Read(b[:])
	return n == 0 && isTimeout(err)
}

// put returns a stream after a complete call, so that it can be used again.
func (s *session) put(cs *callStream) {
	cs.w.trim()
	s.mu.Lock()
	s.lastUsed = time.Now()
	keep := !s.retired && len(s.idle) < maxIdleStreams
	if keep {
		s.idle = append(s.idle, cs)
	}
	s.mu.Unlock()
	if !keep {
		cs.close()
	}
	s.done()
}

// drop closes a stream that cannot carry another call.
func (s *session) drop(cs *callStream) {
	cs.close()
	s.done()
}

// close closes the stream. It does not wait, because yamux tells the server, which may not read.
func (cs *callStream) close() {
	go func() {
		cs.muxStream.Close()
		cs.w.release()
	}()
}

func (s *session) done() {
	s.mu.Lock()
	s.active--
	last := s.retired && s.active == 0
	s.mu.Unlock()
	if last {
		s.close()
	}
}

// tlsState returns nil for plaintext.
func (s *session) tlsState() *tls.ConnectionState {
	if s.tls == nil {
		return nil
	}
	cs := s.tls.ConnectionState()
	return &cs
}

// noLimit lets calls on a retired session take as long as they need.
const noLimit = -1

// retire closes the session when the calls in progress have ended, or after the grace
// period. The session takes no new calls. retire does not wait.
func (s *session) retire(grace time.Duration) {
	s.mu.Lock()
	s.retired = true
	limit := grace != noLimit && !s.limited
	s.limited = s.limited || limit
	idle := s.idle
	s.idle = nil
	last := s.active == 0
	s.mu.Unlock()
	for _, cs := range idle {
		cs.close()
	}
	switch {
	case last:
		s.close()
	case limit:
		time.AfterFunc(grace, s.close)
	}
}

// close ends the session and all calls on it. It does not wait until the connection is
// closed: TLS first tells the server, which takes 5 s if the server does not read.
func (s *session) close() {
	s.mux.end()
	go s.mux.Close()
}

// endReason returns the reason why the session's connection ended, as far as it is known.
// refused is true if the server refused the connection, so that no call over it can have
// run.
func (s *session) endReason(err error) (reason error, refused bool) {
	answered, cause := s.conn.answered.Load(), s.conn.failed.Load()
	if cause == nil {
		return err, false
	}
	switch {
	case s.tls != nil && isAlert(*cause):
		return &endError{s.conf.Diagnose(*cause, false), *cause}, !answered
	case !answered && (errors.Is(*cause, io.EOF) || s.mux.IsClosed()):
		if s.tls == nil {
			return &endError{refusedPlaintext, *cause}, false
		}
		return &endError{tlsutil.Diagnosis{Kind: tlsutil.KindOther, Reason: noAnswer}, *cause}, false
	case hungUp(*cause):
		return &endError{serverStopped, *cause}, false
	}
	return *cause, false
}
