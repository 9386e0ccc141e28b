package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"runtime/debug"
	"strings"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/internal/limit"
	"lictor/internal/text/clip"
	"lictor/rpc"
	"lictor/rpc/internal/codec"
	"lictor/rpc/internal/socket"
	"lictor/rpc/wire"
)

// conversation is the server's side of a sequence of requests and answers. It runs either on a dedicated connection (first
// byte 0 or 7), or on one stream of a session.
type conversation struct {
	s    *Server
	sc   *serverConn // the accepted connection; conn is this connection or one of its streams
	conn net.Conn
	w    *codec.Codec
	// dedicated is true if the conversation has a connection to itself. Limits.IdleTimeout then applies.
	dedicated bool
	isCounted bool // the current request is counted in Config.Calls
	// request and answer are the memory that the current request and its answer have reserved in the server's Budget.
	request, answer rpc.Reservation
	forwarded       rpc.ForwardedReply
}

// newConversation returns the conversation on conn, which is the connection of sc or a
// stream of its session. The caller must release its Codec.
func newConversation(s *Server, sc *serverConn, conn net.Conn) *conversation {
	c := &conversation{s: s, sc: sc, conn: conn, w: codec.Get(conn)}
	c.request, c.answer = rpc.Reservation{Budget: s.cfg.Memory, Use: rpc.ForCall}, rpc.Reservation{Budget: s.cfg.Memory, Use: rpc.ForReply}
	c.w.ReserveWith(c.reserveBuffer)
	return c
}

// releaseBuffers gives back buffers that the conversation does not need while it waits
// for a request.
func (c *conversation) releaseBuffers() {
	c.w.Trim()
	if st, ok := c.conn.(*countedStream); ok {
		st.readSinceIdle = 0
	}
}

// errConversationEnded ends a conversation on which no further request may follow.
var errConversationEnded = errors.New("rpc: conversation ended")

// errIdle marks a timeout between two requests.
var errIdle = errors.New("no request has begun")

// serve answers requests until the peer or the server ends the conversation. It returns
// the reason, which is io.EOF if the peer had no more requests.
func (c *conversation) serve(ctx context.Context) error {
	ctx = rpc.WithForwardedReply(ctx, &c.forwarded)
	for {
		if err := c.serveRequest(ctx); err != nil {
			if hasStalled := socket.IsTimeout(err) && !errors.Is(err, errIdle) && !c.sc.pending(); hasStalled {
				c.s.report(limit.RPCStall, c.sc)
			}
			return err
		}
		// If changed TLS settings refuse the connection (see Server.Recheck), each stream answers only the request
		// that had already arrived.
		if c.sc.draining.Load() {
			return errConversationEnded
		}
	}
}

// serveRequest reads one request and answers it.
func (c *conversation) serveRequest(ctx context.Context) error {
	defer c.endCall()
	defer c.request.Release()
	defer c.answer.Release()
	var r request
	if err := c.read(&r); err != nil {
		return err
	}
	c.forwarded.BeginAnswer()
	defer c.forwarded.EndAnswer()
	return c.answerTo(ctx, &r)
}

// request is one request. Its body is in the Codec, unless the request is refused.
type request struct {
	name string
	seq  uint64
	id   *rpc.WriteID // nil for most requests
	row  Row
	peer Peer
	// If refusal is set, it is sent as the answer, and the handler does not run. endsConversation means that no further request is
	// read after the refusal.
	refusal          error
	endsConversation bool
}

// read reads one request into r. A request that is not permitted or exceeds a limit is no error: its body is discarded, and its field
// refusal is set. An error ends the conversation.
func (c *conversation) read(r *request) error {
	l := c.s.limits()
	if !c.sc.pending() && c.dedicated {
		c.conn.SetReadDeadline(time.Now().Add(l.IdleTimeout))
	}
	// Waiting for the first byte counts as idle time. The rest of the request must then arrive within Limits.RequestTimeout. A
	// pending connection keeps its handshake deadline instead.
	if !c.w.HasInput() {
		c.releaseBuffers()
		if err := c.w.AwaitInput(); socket.IsTimeout(err) {
			return fmt.Errorf("%w: %w", errIdle, err)
		} else if err != nil {
			return err
		}
	}
	// The readers below call startRequestTimeout only before a read that may block. A buffered request needs no deadline.
	hasRequestTimeout := false
	startRequestTimeout := func() {
		if !hasRequestTimeout && !c.sc.pending() {
			hasRequestTimeout = true
			c.conn.SetReadDeadline(time.Now().Add(l.RequestTimeout))
		}
	}
	var head codec.RequestHeader
	if err := c.w.ReadHeader(l.HeaderBytes, startRequestTimeout, &head); err != nil {
		return codec.UnexpectedEOF(err)
	}
	c.sc.markRequested() // a complete header ends the handshake phase
	*r = c.authorize(head)
	if r.refusal == nil {
		r.refusal = c.beginCall(r.name)
	}
	// The codec calls keepBody after each part of the body. Once the request is refused, the rest is read but not stored.
	keepBody := func() bool {
		if r.refusal == nil {
			r.refusal = c.admitBody(r)
		}
		return r.refusal == nil
	}
	err := c.w.ReadRequestBody(l.BodyBytes, startRequestTimeout, keepBody)
	if codec.OverLimit(err) {
		err = c.refuseBody(r, err, startRequestTimeout)
	} else if r.refusal != nil {
		c.refuseIfNeverFits(r)
	}
	if err != nil {
		return codec.UnexpectedEOF(err)
	}
	if hasRequestTimeout {
		c.conn.SetReadDeadline(time.Time{})
	}
	return nil
}

// refuseBody handles a request body that exceeds a limit: it sets an error that names the limit as the refusal of r. One user
// of the calling agent is at fault, but the session also carries the calls of all other users. So the rest of the body is
// discarded, and the conversation goes on. Only a conversation on a dedicated connection ends.
func (c *conversation) refuseBody(r *request, limitErr error, beforeBlock func()) error {
	c.w.DropBody()
	c.request.Release()
	// An earlier refusal stays, except wire.ErrBusy: the caller would retry a request that can never succeed.
	keepsEarlierRefusal := r.refusal != nil && !errors.Is(r.refusal, wire.ErrBusy)
	switch {
	case keepsEarlierRefusal:
	case errors.Is(limitErr, codec.ErrTooDeep):
		r.refusal = limit.Nesting.Errorf("%w: a request for %s is nested more than %d levels deep", wire.ErrOverLimit, r.name, codec.MaxDepth)
	case errors.Is(limitErr, codec.ErrTooMany):
		r.refusal = limit.CallSize.Errorf("%w: a request for %s may have at most %d names and values",
			wire.ErrTooLarge, r.name, codec.RequestElements(c.s.limits().BodyBytes))
	default:
		r.refusal = c.tooLarge(r)
	}
	if c.dedicated { // no other call uses this connection, so the rest is not worth reading
		r.endsConversation = true
		return nil
	}
	return c.w.SkipRest(beforeBlock)
}

// bodyLimit returns how many bytes the body of a request may have.
func (c *conversation) bodyLimit(r *request) int {
	return min(c.s.limits().BodyBytes, cmp.Or(r.row.Body, ShortBody))
}

// tooLarge returns the error for a body that exceeds bodyLimit.
func (c *conversation) tooLarge(r *request) error {
	return limit.CallSize.Errorf("%w: a request for %s may have %d bytes, and this one has at least %d",
		wire.ErrTooLarge, r.name, c.bodyLimit(r), c.w.BodyLength())
}

// authorize looks up the method of a request and checks that the peer may call it. If the method is unknown or not
// permitted, the result has a refusal.
func (c *conversation) authorize(head codec.RequestHeader) request {
	r := request{seq: head.Seq}
	r.name, r.id = rpc.DecodeWriteID(head.ServiceMethod, head.WriteID)
	row, ok := c.s.cfg.Table[r.name]
	r.row = row
	if !ok {
		r.refusal, r.endsConversation = c.s.unknownMethodError(r.name), true
		return r
	}
	r.peer = c.sc.peer()
	c.request.Peer = c.sc.budgetAddr(r.peer)
	c.answer.Peer = c.request.Peer
	r.refusal = c.s.allow(r.peer, r.name, r.row.Access)
	return r
}

// admitBody returns an error if the body of a request is too large for its method, or if the budget has no memory for it. It
// runs while the body arrives, and uses the length that is known so far.
func (c *conversation) admitBody(r *request) error {
	if c.w.BodyLength() > c.bodyLimit(r) {
		return c.tooLarge(r)
	}
	need := c.w.BodyMemory()
	// Small token lookups bypass the budget. Otherwise any caller could fill the budget, so that the lookups fail and agents
	// apply acl.down_policy.
	isSmallTokenLookup := need <= unreservedLookupBytes && rpc.IsTokenLookup(r.name)
	if isSmallTokenLookup {
		return nil
	}
	return c.request.Cover(need)
}

// refuseIfNeverFits replaces the refusal of a request that lacks memory, and always will: after wire.ErrBusy the caller would retry.
// It needs the size of the whole body.
func (c *conversation) refuseIfNeverFits(r *request) {
	if largest := c.request.Largest(); errors.Is(r.refusal, wire.ErrBusy) && c.w.BodyMemory() > largest {
		r.refusal = limit.CallSize.Errorf("%w: the request for %s needs more than the %d MiB of memory that this server has for requests",
			wire.ErrTooLarge, r.name, largest>>20)
	}
}

// answerTo runs the handler of a request, or answers with the reason for its refusal.
func (c *conversation) answerTo(ctx context.Context, r *request) error {
	if c.dedicated {
		c.sc.noteMethod(r.name)
	}
	if r.refusal != nil {
		err := c.fail(r, r.refusal)
		if r.endsConversation {
			err = errors.Join(err, errConversationEnded)
		}
		return err
	}
	c.sc.beginCall()
	defer c.sc.endCall()
	if c.s.finishing.Err() != nil {
		return c.fail(r, wire.ErrStopping)
	}
	if r.row.Stream {
		var cancel context.CancelFunc
		ctx, cancel = c.s.untilFinish(ctx)
		defer cancel()
	}
	ctx, call := c.newCall(ctx, r)
	err := c.run(ctx, r.row, call)
	switch {
	case err != nil && call.replied:
		return errConversationEnded // the answer has been sent, so the error can only end the conversation
	case err != nil:
		metrics.IncrCounter([]string{"rpc", "request_error"}, 1)
		return c.fail(r, err)
	case !call.replied:
		return call.Reply(nil)
	case r.row.Stream:
		return errConversationEnded // no request may follow a method that streams its answer
	}
	return nil
}

// newCall counts a request, and returns the arguments of its handler.
func (c *conversation) newCall(ctx context.Context, r *request) (context.Context, *Call) {
	if r.peer.isRemoteServer() {
		ctx = context.WithValue(ctx, remoteKey{}, true)
	}
	metrics.IncrCounter([]string{"rpc", "request"}, 1)
	return ctx, &Call{Peer: r.peer, Method: r.name, conv: c, seq: r.seq, id: r.id, stream: r.row.Stream}
}

// run calls the handler. It turns a panic into an error.
func (c *conversation) run(ctx context.Context, row Row, call *Call) (err error) {
	defer func() {
		if p := recover(); p != nil {
			c.s.log.Error("panic in a method", "method", call.Method, "panic", fmt.Sprint(p), "stack", string(debug.Stack()))
			err = errors.New("internal error")
		}
	}()
	if call.id != nil {
		return call.id.Serve(ctx, call.Method, func(ctx context.Context) error { return row.Handle(ctx, call) })
	}
	return row.Handle(ctx, call)
}

// fail sends err as the answer to r.
func (c *conversation) fail(r *request, err error) error {
	c.s.cfg.OnLimit.Failed(err)
	head := &codec.ResponseHeader{ServiceMethod: clip.To(r.name, maxMethodName), Seq: r.seq, Error: rpc.ErrorText(err), WriteStatus: r.id.Status()}
	if err := c.w.Compose(head, nil); err != nil {
		return err
	}
	return c.flush()
}

// unknownMethodError returns the error for a method that is not in the table.
func (s *Server) unknownMethodError(name string) error {
	service, _, _ := strings.Cut(name, ".")
	for known := range s.cfg.Table {
		if strings.HasPrefix(known, service+".") {
			return fmt.Errorf("%w %s", wire.ErrNoMethod, name)
		}
	}
	return fmt.Errorf("%w %s", wire.ErrNoService, name)
}
