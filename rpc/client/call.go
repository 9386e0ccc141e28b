package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/hashicorp/yamux"

	"lictor/rpc"
	"lictor/rpc/internal/codec"
	"lictor/rpc/internal/socket"
	"lictor/rpc/wire"
)

// This file makes calls over the sessions of a Pool.

// maxSessions is how many sessions one call tries. One is not enough, because a reload may retire a session while the call
// waits for it, and a retired session takes no new calls. There is a limit, because a server that closes every connection
// must not be dialled forever.
const maxSessions = 4

// errClosesAtOnce means that no session lasted long enough to open a stream.
var errClosesAtOnce = errors.New("the server closes connections as soon as they are open: its log says why")

// acquire returns a stream to t for one call, and the pool entry of its session. If the session takes no new calls, acquire tries a
// new one, up to maxSessions.
//
// waiter stands for the call. acquire registers it with the liveness monitor of the entry, so that the call can be interrupted if
// the connection is silent. After a success, the caller must remove the waiter from the monitor.
func (p *Pool) acquire(ctx context.Context, t Target, waiter *pendingCall) (*poolEntry, *callStream, error) {
	lastEndReason := errClosesAtOnce
	for tried := 1; ; tried++ {
		if err := p.awaitDial(ctx, t, waiter.Traits); err != nil {
			return nil, nil, err
		}
		e, err := p.entryFor(t, waiter.Traits)
		if err != nil {
			return nil, nil, err
		}
		e.monitor.add(waiter)
		s, err := e.session(ctx)
		if err == nil {
			var cs *callStream
			cs, err = s.stream(ctx, time.Duration(p.callTimeout.Load()))
			if err == nil {
				return e, cs, nil
			}
			if errors.Is(err, errRetired) {
				s.retire(p.cfg.DrainGrace) // the next iteration dials a new session
				lastEndReason, _ = s.endReason(errClosesAtOnce)
			}
		}
		e.monitor.remove(waiter)
		if wasAbandoned(ctx) {
			return nil, nil, rpc.MarkUnreached(silentError(t))
		}
		if !errors.Is(err, errRetired) {
			return nil, nil, err
		}
		if ctx.Err() != nil {
			return nil, nil, ctx.Err()
		}
		if tried == maxSessions {
			p.logLost(t, lastEndReason)
			return nil, nil, fmt.Errorf("rpc: %s (%s): %w", t.Name, t.Addr, lastEndReason)
		}
	}
}

// wasAbandoned reports whether the context of a call was cancelled because its connection is silent.
func wasAbandoned(ctx context.Context) bool { return errors.Is(context.Cause(ctx), ErrSilentServer) }

// maxSingleReply bounds the reply to a call that bypasses the pool. A joining agent gets all CAs in the server's ca_file, which can be 4 MB.
const maxSingleReply = 8 << 20

// Call calls method on t and decodes the answer into reply. A nil reply discards the answer. Call returns when the answer
// arrives, the connection is lost, or ctx ends. If ctx has no deadline, CallTimeout applies, after the wait time of a blocking query.
//
// An rpc.RemoteError comes from the handler. After any other error the call may have run, unless rpc.NotSent reports that it has not.
// If the pool has a Router, a silent connection that the router abandons is also treated as lost.
func (p *Pool) Call(ctx context.Context, t Target, method string, args, reply any) error {
	return p.Do(ctx, t, NewRequest(ctx, method, args, reply))
}

// maxIntroduction limits how long a call is retried with the Introducer, even if the server keeps reporting new addresses.
const maxIntroduction = 10 * time.Second

// Do is like Call, for a request that the caller has prepared. It sends the request again only after an introduction.
func (p *Pool) Do(ctx context.Context, t Target, req Request) error {
	var unknownSince time.Time
	for {
		err := p.Send(ctx, t, req)
		if !errors.Is(err, wire.ErrUnknownCaller) || !p.Introduce(ctx, t, req.Method, &unknownSince) {
			return err
		}
	}
}

// Introduce lets the Introducer announce this agent's address, after t has refused a call because it knows no member there. It reports
// whether to send the call again. It sets unknownSince at the first refusal of a call.
func (p *Pool) Introduce(ctx context.Context, t Target, method string, unknownSince *time.Time) bool {
	if p.cfg.Introducer == nil || method == wire.MethodStatusCallerAddress { // Introduce calls that method
		return false
	}
	if unknownSince.IsZero() {
		*unknownSince = time.Now()
	}
	return time.Since(*unknownSince) <= maxIntroduction && p.cfg.Introducer.Introduce(ctx, t)
}

// HasIntroducer reports whether PoolConfig.Introducer is set.
func (p *Pool) HasIntroducer() bool { return p.cfg.Introducer != nil }

// Send sends a request once, and waits for the answer. Its errors are those of Call.
func (p *Pool) Send(ctx context.Context, t Target, req Request) (err error) {
	defer func() { req.id.NoteAttempt(err) }()
	method := req.Method
	waiter := &pendingCall{urgency: urgencyOf(req), Traits: req.Traits, isWrite: !req.Repeatable || req.id != nil}
	ctx, waiter.interrupt = context.WithCancelCause(ctx)
	defer waiter.interrupt(nil)
	e, cs, err := p.acquire(ctx, t, waiter)
	if err != nil {
		return rpc.MarkNotSent(err)
	}
	defer e.monitor.remove(waiter)
	s := e.s
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(time.Duration(p.callTimeout.Load()) + req.LongestWait())
	}
	// A write that is lost in a dead connection is in doubt, so the server must first prove that it is alive. A call
	// that only tests the connection always pings, to measure the round trip time.
	if waiter.isWrite || waiter.TestsConn {
		if err := e.confirmAlive(ctx, deadline, waiter.TestsConn); err != nil {
			return rpc.MarkNotSent(p.failCall(ctx, s, cs, method, err))
		}
	}
	waiter.sent.Store(true)
	cs.SetDeadline(deadline)
	stop := context.AfterFunc(ctx, func() { cs.SetDeadline(socket.PastDeadline) })
	cs.seq++
	afterReply := func() {}
	if err = writeRequest(cs.w, cs, method, cs.seq, req.id, req.argsFor(t)); err == nil {
		if req.IsBlocking() {
			cs.awaitInput()
		}
		err = readResponse(cs.w, method, cs.seq, req.id, p.cfg.ReplyBytes, req.Reply, func(size int64) error {
			done, err := p.awaitTurn(ctx, size)
			if err == nil {
				afterReply = done
			}
			return err
		})
	}
	afterReply()
	// If ctx ended just as the answer arrived, stop returns false. The AfterFunc may then still set its deadline, which would
	// break the next call on this stream. A server closes the stream after a call of an unknown method, and if it has no room for it.
	deadlineIsSafe := stop()
	serverClosesStream := errors.Is(err, wire.ErrNoMethod) || errors.Is(err, wire.ErrNoService) || errors.Is(err, wire.ErrBusy)
	reusable := deadlineIsSafe && !serverClosesStream
	if err != nil && !rpc.IsRemote(err) {
		return markOutcomeUnknown(method, p.failCall(ctx, s, cs, method, err))
	}
	s.conn.noteAnswer()
	p.health.forget(t)
	if reusable {
		s.put(cs)
	} else {
		s.drop(cs)
	}
	return err
}

// confirmAlive waits until the server has proved that it is alive. It returns nil if a request may be sent. Without alwaysPing, bytes
// that have just arrived are proof enough (see livenessMonitor.confirmAlive).
func (e *poolEntry) confirmAlive(ctx context.Context, deadline time.Time, alwaysPing bool) error {
	if answered := e.monitor.confirmAlive(alwaysPing); answered != nil {
		timer := time.NewTimer(time.Until(deadline))
		defer timer.Stop()
		select {
		case <-answered:
		case <-ctx.Done():
		case <-timer.C:
			return os.ErrDeadlineExceeded
		}
	}
	connEnded := e.s.conn.readErr.Load() != nil || e.s.mux.IsClosed()
	if connEnded {
		e.s.close()
		return io.EOF
	}
	return ctx.Err()
}

// exchange makes a call that bypasses the pool. id may be nil.
func exchange(w *codec.Codec, conn io.Writer, method string, seq uint64, id *rpc.WriteID, args, reply any) error {
	if err := writeRequest(w, conn, method, seq, id, args); err != nil {
		return err
	}
	return readResponse(w, method, seq, id, maxSingleReply, reply, nil)
}

// writeRequest writes a request to conn, header and body in one write. id may be nil.
func writeRequest(w *codec.Codec, conn io.Writer, method string, seq uint64, id *rpc.WriteID, args any) error {
	request := codec.RequestHeader{Seq: seq}
	request.ServiceMethod, request.WriteID = rpc.EncodeWriteID(method, id)
	if err := w.Compose(&request, args); err != nil {
		return rpc.MarkNotSent(rpc.MarkUnfit(err))
	}
	_, err := conn.Write(w.Message())
	return err
}

// readResponse reads the response to a request. Its body may have at most limit bytes. It is decoded into reply, unless reply is nil.
// Before it receives a large reply to a read, readResponse calls awaitTurn, unless that is nil.
func readResponse(w *codec.Codec, method string, seq uint64, id *rpc.WriteID, limit int, reply any, awaitTurn func(size int64) error) error {
	var response codec.ResponseHeader
	switch err := w.ReadHeader(codec.MaxResponseHeader, nil, &response); {
	case codec.OverLimit(err): // the error text in a header can quote a large request
		return rpc.MarkUnfit(err)
	case err != nil:
		return err
	}
	if response.Seq != seq {
		return fmt.Errorf("%w: an answer to request %d came for request %d", codec.ErrMalformed, response.Seq, seq)
	}
	id.NoteStatus(response.WriteStatus)
	if response.Size > uint64(limit) {
		return replyTooLarge(method, limit)
	}
	if awaitTurn != nil && response.Size >= codec.AnnouncedSize && wire.Methods[method].Repeatable {
		if err := awaitTurn(int64(response.Size)); err != nil {
			return err
		}
	}
	switch err := w.ReadReplyBody(limit, int(response.Size)); {
	case codec.OverLimit(err):
		return replyTooLarge(method, limit)
	case err != nil:
		return err
	case response.Error != "":
		return rpc.RemoteError(response.Error)
	case reply == nil:
		return nil
	}
	if err := w.DecodeBody(reply); err != nil {
		return rpc.MarkUnfit(err)
	}
	return nil
}

// replyTooLarge returns the error for a reply of more than limit bytes. Only a call that has succeeded has a reply, so the error of a
// write must not look like a refusal.
func replyTooLarge(method string, limit int) error {
	if wire.Methods[method].Repeatable {
		return rpc.MarkUnfit(wire.ResponseTooLarge(limit))
	}
	return rpc.MarkUnfit(fmt.Errorf("the request was done, but its response exceeds the limit of %d bytes (limits.max_response_size)", limit))
}

// callOnce makes one call over a dedicated connection, and closes the connection. It gives up when ctx ends.
func callOnce(ctx context.Context, conn net.Conn, method string, args, reply any) error {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	w := codec.Get(conn)
	defer w.Release()
	id := rpc.WriteIDOf(ctx, method)
	err := exchange(w, conn, method, 1, id, args, reply)
	id.NoteAttempt(err)
	return err
}

// markOutcomeUnknown adds wire.ErrOutcomeUnknown to the error of a write that has lost its answer.
func markOutcomeUnknown(method string, err error) error {
	if rpc.Lost(err) && !wire.Methods[method].Repeatable {
		return fmt.Errorf("%w: %w", err, wire.ErrOutcomeUnknown)
	}
	return err
}

// failCall closes the stream of a failed call and returns an error that explains the failure.
// If the connection is at fault, it also closes or retires the session.
func (p *Pool) failCall(ctx context.Context, s *session, cs *callStream, method string, err error) error {
	if errors.Is(err, yamux.ErrConnectionWriteTimeout) {
		s.close() // yamux would leave the session open, and its readers waiting
	}
	s.drop(cs)
	t := s.target
	wrapErr := func(cause error) error { return fmt.Errorf("rpc: %s on %s (%s): %w", method, t.Name, t.Addr, cause) }
	switch {
	case rpc.NotSent(err):
		return err
	case rpc.Unfit(err): // the answer is too large or cannot be decoded; the session is not at fault
		return wrapErr(err)
	case cs.wasRefused(err):
		return rpc.MarkNotSent(wrapErr(err))
	case wasAbandoned(ctx):
		return rpc.MarkLost(wrapErr(ErrSilentServer))
	case ctx.Err() != nil:
		return wrapErr(ctx.Err())
	case socket.DeadlinePassed(ctx):
		return wrapErr(context.DeadlineExceeded)
	case socket.IsTimeout(err) || errors.Is(err, yamux.ErrTimeout):
		return rpc.MarkLost(wrapErr(fmt.Errorf("no answer in time: %w", err)))
	}
	// The remaining errors mean that the stream or the whole connection has ended.
	switch {
	case s.mux.IsClosed():
		s.retire(p.cfg.DrainGrace)
	case errors.Is(err, io.EOF): // the server has closed this stream, but may still answer calls on other streams
		s.retire(unlimitedGrace)
	}
	reason, refused := s.endReason(err)
	if s.mux.IsClosed() {
		p.logLost(t, reason)
	}
	if refused { // the server has sent a TLS alert before any answer, so the call has not run
		return rpc.MarkNotSent(wrapErr(reason))
	}
	return rpc.MarkLost(wrapErr(reason))
}
