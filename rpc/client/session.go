package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/yamux"

	"lictor/rpc"
	"lictor/rpc/internal/codec"
	"lictor/rpc/internal/mux"
	"lictor/rpc/internal/socket"
	"lictor/tlsutil"
)

// This file has the client's side of a yamux session. Each call takes one stream, and gives it back for later calls. A session that
// must take no new calls is retired: it closes when its calls have ended.

// session is a yamux session to a server. It keeps idle streams for later calls.
type session struct {
	target   Target
	conn     *watchedConn
	tls      *tls.Conn // nil: plaintext
	conf     *tlsutil.Configurator
	settings tlsutil.Settings // the TLS settings at the time of the dial
	dialled  time.Time        // when the dial began
	opened   time.Time        // when the handshake ended, by the clock of conf
	mux      *mux.Session

	mu       sync.Mutex // guards the fields below
	idle     []*callStream
	active   int // the number of calls in progress
	lastUsed time.Time
	retired  bool // takes no new calls; closes when active becomes 0
	// closeAt is when a timer closes the retired session. It is zero without a timer.
	closeAt time.Time
}

// ended reports whether the session takes no new calls.
func (s *session) ended() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.retired || s.mux.IsClosed()
}

// unused reports whether the session has no calls, and none has ended for the time d.
func (s *session) unused(d time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.active == 0 && time.Since(s.lastUsed) >= d
}

// callStream is a stream of a session, with its buffers.
type callStream struct {
	*mux.Stream
	w   *codec.Codec
	seq uint64

	idleSince time.Time // guarded by session.mu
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
				s.endCall()
				return nil, err
			}
			return &callStream{Stream: st, w: codec.Get(st)}, nil
		}
		if cs.usable() {
			return cs, nil
		}
		s.drop(cs)
	}
}

// callOnce makes a short call on this very session, which the pool does not replace or watch meanwhile. If the connection ends, the
// error is its first failure, such as the server's TLS alert.
func (s *session) callOnce(ctx context.Context, method string, args, reply any) error {
	ctx, cancel := context.WithTimeout(ctx, joiningTimeout)
	defer cancel()
	cs, err := s.stream(ctx, joiningTimeout)
	if err == nil {
		defer s.drop(cs)
		cs.SetDeadline(time.Time{})
		defer context.AfterFunc(ctx, func() { cs.SetDeadline(socket.PastDeadline) })()
		cs.seq++
		err = exchange(cs.w, cs, method, cs.seq, nil, args, reply)
	}
	switch cause := s.endCause(); {
	case err == nil, rpc.IsRemote(err):
	case cause != nil:
		return cause
	case ctx.Err() != nil:
		return fmt.Errorf("rpc: %s on %s: %w", method, s.target.Addr, ctx.Err())
	}
	return err
}

// errHangs means that yamux opens no more streams, because the server has not acknowledged the earlier ones.
var errHangs = errors.New("the server hangs: it accepts no new calls")

// open opens a stream. It gives up when ctx ends or after the time limit. If the server hangs, yamux alone would block until
// the session closes.
func (s *session) open(ctx context.Context, limit time.Duration) (*mux.Stream, error) {
	type opened struct {
		stream *mux.Stream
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
	// OpenStream may still succeed, and no caller would use its stream.
	go func() {
		if o := <-done; o.err == nil {
			o.stream.Close()
		}
	}()
	return nil, err
}

// usable reports whether an idle stream can carry another call. The server must not have
// closed it or sent unexpected data.
func (cs *callStream) usable() bool {
	if cs.w.HasInput() {
		return false
	}
	var b [1]byte
	cs.SetReadDeadline(socket.PastDeadline)
	n, err := cs.Read(b[:])
	return n == 0 && socket.IsTimeout(err)
}

// awaitInput returns when the server has sent data, or a read would fail. Thousands of blocking queries may wait here for minutes, so the
// stream keeps neither its codec nor the buffer of yamux meanwhile.
func (cs *callStream) awaitInput() {
	cs.w.Release()
	cs.Shrink()
	cs.Read(nil) // yamux waits for data even if there is no room for any. The next read fails in the same way
	cs.w = codec.Get(cs.Stream)
}

// wasRefused reports whether err means that the server has never accepted the stream, so that its call has not run. yamux resets a new
// stream if it has sent GoAway, or its backlog is full. It resets an accepted stream only minutes after closing it, which ends the call first.
func (cs *callStream) wasRefused(err error) bool {
	isFirstCall := cs.seq <= 1
	return isFirstCall && errors.Is(err, yamux.ErrConnectionReset)
}

// put returns a stream after a complete call, so that it can be used again.
func (s *session) put(cs *callStream) {
	cs.w.Trim()
	s.mu.Lock()
	cs.idleSince = time.Now()
	keep := !s.retired && len(s.idle) < maxIdleStreams
	if keep {
		s.idle = append(s.idle, cs)
	}
	s.mu.Unlock()
	if !keep {
		cs.close()
	}
	s.endCall()
}

// closeIdleStreams closes the streams that have been idle for the time d, except the newest. Each idle stream holds memory,
// and counts against the server's limit of streams.
func (s *session) closeIdleStreams(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	numExpired := 0 // the list begins with the stream that has been idle longest
	for numExpired < len(s.idle)-1 && time.Since(s.idle[numExpired].idleSince) >= d {
		s.idle[numExpired].close()
		numExpired++
	}
	s.idle = slices.Delete(s.idle, 0, numExpired)
}

// drop closes a stream that cannot carry another call.
func (s *session) drop(cs *callStream) {
	cs.close()
	s.endCall()
}

// discardTime is how long a closed stream still reads and discards data from the server.
const discardTime = 10 * time.Second

// close closes the stream in the background, because yamux writes a frame to the server, which can block.
//
// An answer in flight is read and discarded. yamux cannot tell the server to stop sending. If nobody read the answer, the server would
// hold it until its write timeout, and charge it to the memory budget that all calls of this agent share.
func (cs *callStream) close() {
	go func() {
		cs.w.Release()
		cs.CloseAndDiscard(discardTime)
	}()
}

// endCall records the end of a call. It closes a retired session after its last call.
func (s *session) endCall() {
	s.mu.Lock()
	s.active--
	s.lastUsed = time.Now()
	wasLastCall := s.retired && s.active == 0
	s.mu.Unlock()
	if wasLastCall {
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

// unlimitedGrace lets calls on a retired session take as long as they need.
const unlimitedGrace = -1

// retire closes the session when the calls in progress have ended, or after the grace
// period. The session takes no new calls. retire does not wait.
func (s *session) retire(grace time.Duration) {
	s.mu.Lock()
	s.retired = true
	end := time.Now().Add(grace)
	isEarlier := s.closeAt.IsZero() || end.Before(s.closeAt)
	needsTimer := grace != unlimitedGrace && isEarlier
	if needsTimer {
		s.closeAt = end
	}
	idle := s.idle
	s.idle = nil
	hasNoCalls := s.active == 0
	s.mu.Unlock()
	for _, cs := range idle {
		cs.close()
	}
	switch {
	case hasNoCalls:
		s.close()
	case needsTimer:
		time.AfterFunc(grace, s.close)
	}
}

// drain is like retire, but also moves the blocking queries to another connection. Otherwise their answers would arrive over
// this connection, perhaps in plaintext, seconds after the agent has reported that it encrypts all its traffic.
func (s *session) drain(grace time.Duration) {
	s.retire(grace)
	if monitor := s.conn.monitor.Load(); monitor != nil {
		monitor.moveQueries()
	}
}

// suspect ends the calls of the session, unless the server answers a ping.
func (s *session) suspect() {
	if monitor := s.conn.monitor.Load(); monitor != nil {
		monitor.suspect()
	}
}

// close ends the session and all calls on it. It does not wait until the connection is
// closed: TLS first tells the server, which takes 5 s if the server does not read.
func (s *session) close() {
	s.mux.End()
	go s.mux.Close()
}

// abort is like close, but also discards unsent data. Otherwise the kernel would keep retransmitting, and an abandoned write
// could reach the server minutes later.
func (s *session) abort() {
	socket.DiscardOnClose(s.conn.Conn)
	s.close()
}

// establishedAfter is the age at which a session is considered established, even if no call has been answered. Its calls
// are then blocking queries, so the missing answer does not mean that the handshake has stalled.
const establishedAfter = time.Minute

// endCause returns the first failure of the connection, or nil. After a failed write this agent closes the connection, so the error
// of the next read says nothing. But a TLS alert explains a write that has failed before it was read.
func (s *session) endCause() error {
	var readErr error
	if stored := s.conn.readErr.Load(); stored != nil {
		readErr = *stored
	}
	if socket.IsAlert(readErr) {
		return readErr
	}
	return cmp.Or(s.mux.ConnErr(), readErr) // a call can learn of a failed read before the mux does
}

func (s *session) wasClosedByServer() bool {
	cause := s.endCause()
	return cause != nil && socket.HungUp(cause)
}

// hasStalled reports whether the server has closed a new connection after several seconds, without answering a call. That
// points to the server's handshake timeout, because a refusal comes at once.
func (s *session) hasStalled() bool {
	age := time.Since(s.dialled)
	return s.wasClosedByServer() && !s.conn.answered.Load() && age >= socket.StalledAfter && age < establishedAfter
}

// endReason explains why the session's connection ended, from its first failure. If it finds no
// explanation, it returns err, the error that the caller has seen.
//
// refused is true only if the server has sent a TLS alert before any answer. That proves that no call has run. A connection
// that was merely closed may also be a refusal, but a crash of the server during a call looks the same.
func (s *session) endReason(err error) (reason error, refused bool) {
	answered, cause := s.conn.answered.Load(), s.endCause()
	hasAlert := cause != nil && s.tls != nil && socket.IsAlert(cause)
	if !hasAlert && s.hasStalled() {
		return errLateRequest, false
	}
	if cause == nil {
		return err, false
	}
	wasClosed := func() bool { return errors.Is(cause, io.EOF) || s.mux.IsClosed() }
	switch {
	case hasAlert:
		return &endError{advise(s.conf, s.target, s.conf.Diagnose(cause, tlsutil.Outgoing)), cause}, !answered
	case !answered && wasClosed():
		if s.tls == nil {
			return &endError{advise(s.conf, s.target, refusedPlaintext), cause}, false
		}
		return &endError{tlsutil.Diagnosis{Kind: tlsutil.KindOther, Reason: noAnswer}, cause}, false
	case socket.HungUp(cause):
		return &endError{serverStopped, cause}, false
	case errors.Is(cause, net.ErrClosed):
		return errClosedHere, false
	}
	return cause, false
}
