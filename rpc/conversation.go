package rpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/rpc/wire"
)

// Call is one request while its handler runs. Only the handler's goroutine may use it,
// and only until the handler returns.
type Call struct {
	Peer   Peer
	Method string // "Service.Method"

	c       *conversation
	seq     uint64
	stream  bool
	replied bool
}

// Decode decodes the request body into v, a pointer to a wire type. It may be
// called more than once.
func (c *Call) Decode(v any) error { return c.c.w.decode(c.c.w.body, v) }

// StillAccepted returns an error if the current TLS settings would refuse this connection. After a change of the settings,
// such a connection stays open for a moment. Methods that give away keys or certificates ask this first.
func (c *Call) StillAccepted() error {
	sc := c.c.sc
	if err := sc.recheck(); err != nil {
		return sc.s.cfg.TLS.Diagnose(err, true).Err()
	}
	return nil
}

// errReplied means that a handler replied twice, or sent a frame before its reply.
var errReplied = errors.New("rpc: a call has one reply, and frames only after it")

// errReplyTooLarge answers a write that has succeeded, but whose answer needs too much
// memory. The caller must not repeat it.
var errReplyTooLarge = errors.New("the request was done, but its answer needs more memory than a server may use for it")

// Reply sends v as the answer. If a handler returns nil without calling Reply, the answer
// is an empty map. A second call of Reply returns an error.
func (c *Call) Reply(v any) error {
	if c.replied {
		return errReplied
	}
	if c.stream {
		v = nil // the frames follow
	}
	if err := c.c.encode(&responseHeader{ServiceMethod: c.Method, Seq: c.seq}, v); errors.Is(err, wire.ErrBusy) && !wire.Methods[c.Method].Repeatable {
		return errReplyTooLarge
	} else if err != nil {
		return err
	}
	c.replied = true
	return c.c.flush()
}

// UntilGone returns a context for a handler that may wait for a long time. The context
// ends when ctx ends, when the server calls Finish, or when the caller closes its stream
// or connection. The handler must call stop before it returns. It may call Reply before
// or after stop.
func (c *Call) UntilGone(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := c.c.s.untilFinish(ctx)
	br, conn := c.c.w.br, c.c.conn
	if br.Buffered() > 0 {
		return ctx, cancel // the caller has already sent its next request, so it is still there
	}
	conn.SetReadDeadline(time.Time{})
	done := make(chan struct{})
	go func() {
		defer close(done)
		if _, err := br.Peek(1); err != nil {
			cancel()
		}
	}()
	return ctx, func() {
		conn.SetReadDeadline(past) // ends the Peek
		<-done
		conn.SetReadDeadline(time.Time{})
		cancel()
	}
}

// Send sends one frame. It is only for methods whose row has Stream set, and only after
// Reply. It waits until the connection accepts the frame, at most for the write timeout.
// After an error the stream has ended.
func (c *Call) Send(v any) error {
	if !c.stream || !c.replied {
		return errReplied
	}
	if err := c.c.w.compose(v); err != nil {
		return err
	}
	return c.c.flush()
}

// conversation is a sequence of requests and answers. It has its own connection, whose
// first byte is 0, or is one stream of a session.
type conversation struct {
	s    *Server
	sc   *serverConn // the connection that conn is, or is a stream of
	conn net.Conn
	w    *wireState
	// single is true if the conversation has its own connection. Limits.IdleTimeout then
	// applies.
	single bool
	// request and answer are the memory for the current request and its answer.
	request, answer Reservation
}

// newConversation returns the conversation on conn, which is the connection of sc or a
// stream of its session. The caller must release its wireState.
func newConversation(s *Server, sc *serverConn, conn net.Conn) *conversation {
	c := &conversation{s: s, sc: sc, conn: conn, w: getWire(conn)}
	c.request.Budget, c.answer.Budget = s.budget, s.budget
	c.w.out.reserve = func(n int) error { return c.answer.Cover(int64(n)) }
	return c
}

// releaseBuffers gives back buffers that the conversation does not need while it waits
// for a request.
func (c *conversation) releaseBuffers() {
	c.w.trim()
	if st, ok := c.conn.(*inStream); ok {
		st.shrink()
	}
}

// errRefused ends a conversation on which no further request may follow.
var errRefused = errors.New("rpc: conversation ended")

// answerRounds is how many write timeouts an answer waits for memory. An answer that
// nobody reads keeps its memory for one.
const answerRounds = 3

// encode composes a response. If there is no memory for it, encode waits
// until other answers have been sent. Many callers may wait for the same change, and all
// of them are answered at the same time.
func (c *conversation) encode(head *responseHeader, body any) error {
	err := c.w.compose(head, body)
	if !errors.Is(err, wire.ErrBusy) {
		return err
	}
	c.w.out.b = shed(c.w.out.b)
	c.answer.Release()
	size, err := encodedSize(head, body)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(c.s.finishing, answerRounds*c.s.limits().WriteTimeout)
	defer cancel()
	if err := c.answer.Wait(ctx, int64(size)); err != nil {
		return err
	}
	c.w.out.b = make([]byte, 0, size) // also if it is more than one peer may have: it is alone
	return c.w.compose(head, body)
}

// flushPart is how many bytes the peer must take within the write timeout. A whole answer can have many times as many.
const flushPart = 1 << 20

func (c *conversation) flush() error {
	for part := range slices.Chunk(c.w.out.b, flushPart) {
		c.conn.SetWriteDeadline(time.Now().Add(c.s.limits().WriteTimeout))
		if _, err := c.conn.Write(part); err != nil {
			return err
		}
	}
	return nil
}

// serve answers requests until the peer or the server ends the conversation. It returns
// the reason, which is io.EOF if the peer had no more requests.
func (c *conversation) serve(ctx context.Context) error {
	for {
		if err := c.turn(ctx); err != nil {
			return err
		}
		// If Recheck has refused the connection, each stream answers only the request
		// that had already arrived.
		if c.sc.draining.Load() {
			return errRefused
		}
	}
}

// turn reads one request and answers it.
func (c *conversation) turn(ctx context.Context) error {
	defer c.request.Release()
	defer c.answer.Release()
	r, err := c.read()
	if err != nil {
		return err
	}
	return c.answerTo(ctx, &r)
}

// request is one request. Its body is in wireState.body, unless the request is refused.
type request struct {
	name string
	seq  uint64
	row  Row
	peer Peer
	// refusal is the error that answers the request instead of its handler. If last is
	// set, the conversation ends after it.
	refusal error
	last    bool
}

// read reads one request.
func (c *conversation) read() (r request, err error) {
	l := c.s.limits()
	if !c.sc.pending() && c.single {
		c.conn.SetReadDeadline(time.Now().Add(l.IdleTimeout))
	}
	// Waiting for the first byte is idle time. After it, the rest of the request must
	// arrive in time. Pending connections keep their single deadline.
	if c.w.br.Buffered() == 0 {
		c.releaseBuffers()
		if _, err := c.w.br.Peek(1); err != nil {
			return r, err
		}
	}
	timed := false
	arrive := func() {
		if !timed && !c.sc.pending() {
			timed = true
			c.conn.SetReadDeadline(time.Now().Add(l.RequestTimeout))
		}
	}
	var head requestHeader
	if err := c.w.readHeader(l.HeaderBytes, arrive, &head); err != nil {
		return r, unexpected(err)
	}
	c.sc.known() // a complete header ends the handshake
	r = c.judge(head)
	c.w.sc.reset(l.BodyBytes, maxElements)
	c.w.body, err = readObject(c.w.br, c.w.body[:0], &c.w.sc, arrive, func() bool {
		if r.refusal == nil {
			r.refusal = c.admit(&r)
		}
		return r.refusal == nil
	})
	if err != nil {
		return r, unexpected(err)
	}
	if timed {
		c.conn.SetReadDeadline(time.Time{})
	}
	return r, nil
}

// judge looks up the method of a request and checks that the peer may call it.
func (c *conversation) judge(head requestHeader) request {
	r := request{name: head.ServiceMethod, seq: head.Seq}
	var ok bool
	if r.row, ok = c.s.cfg.Table[r.name]; !ok {
		r.refusal, r.last = c.s.unknown(r.name), true
		return r
	}
	r.peer = c.sc.peer()
	c.request.Peer = c.sc.account(r.peer)
	c.answer.Peer = c.request.Peer
	r.refusal = c.s.allow(r.peer, r.name, r.row.Access)
	return r
}

// admit returns an error if the body of a request is too large for its method, or if
// there is no memory for it. It goes by the length that is known so far.
func (c *conversation) admit(r *request) error {
	most := cmp.Or(r.row.Body, ShortBody)
	if n := c.w.sc.length(); n > most {
		return fmt.Errorf("rpc: a request for %s may have %d bytes, and this one has at least %d", r.name, most, n)
	}
	return c.request.Cover(c.w.sc.memory())
}

// answerTo runs the handler of a request, or answers with the reason for its refusal.
func (c *conversation) answerTo(ctx context.Context, r *request) error {
	if c.single {
		c.sc.asked(r.name)
	}
	if r.refusal != nil {
		err := c.fail(r, r.refusal)
		if r.last {
			err = errors.Join(err, errRefused)
		}
		return err
	}
	c.sc.begin()
	defer c.sc.end()
	if c.s.finishing.Err() != nil {
		return c.fail(r, wire.ErrStopping)
	}
	if r.row.Stream {
		var cancel context.CancelFunc
		ctx, cancel = c.s.untilFinish(ctx)
		defer cancel()
	}
	if r.peer.remote() {
		ctx = context.WithValue(ctx, remoteKey{}, true)
	}
	metrics.IncrCounter([]string{"rpc", "request"}, 1)
	call := &Call{Peer: r.peer, Method: r.name, c: c, seq: r.seq, stream: r.row.Stream}
	err := c.run(ctx, r.row, call)
	switch {
	case err != nil && call.replied:
		return errRefused // the answer has been sent, so the error can only end the conversation
	case err != nil:
		metrics.IncrCounter([]string{"rpc", "request_error"}, 1)
		return c.fail(r, err)
	case !call.replied:
		return call.Reply(nil)
	case r.row.Stream:
		return errRefused // a stream ends with its conversation
	}
	return nil
}

// run calls the handler. It turns a panic into an error.
func (c *conversation) run(ctx context.Context, row Row, call *Call) (err error) {
	defer func() {
		if p := recover(); p != nil {
			c.s.log.Error("panic in a method", "method", call.Method, "panic", fmt.Sprint(p), "stack", string(debug.Stack()))
			err = errors.New("internal error")
		}
	}()
	return row.Handle(ctx, call)
}

// maxErrorText limits the error text that a peer receives, in bytes.
const maxErrorText = 8 << 10

func (c *conversation) fail(r *request, err error) error {
	if err := c.w.compose(&responseHeader{clip(r.name, maxMethodName), r.seq, clip(err.Error(), maxErrorText)}, nil); err != nil {
		return err
	}
	return c.flush()
}

// unknown returns the error for a method that is not in the table.
func (s *Server) unknown(name string) error {
	service, _, _ := strings.Cut(name, ".")
	for known := range s.cfg.Table {
		if strings.HasPrefix(known, service+".") {
			return fmt.Errorf("%w %s", wire.ErrNoMethod, name)
		}
	}
	return fmt.Errorf("%w %s", wire.ErrNoService, name)
}
