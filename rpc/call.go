package rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/hashicorp/yamux"

	"lictor/rpc/wire"
)

// This file makes calls over the sessions of a Pool.

// maxSessions is how many sessions one call tries. A reload may retire a session while
// the call waits for it, so one is not enough. A server that closes every connection must
// not be dialled without end.
const maxSessions = 4

// errHangsUp means that no session lasted long enough to open a stream.
var errHangsUp = errors.New("the server closes connections as soon as they are open: its log says why")

// acquire returns a stream to t for one call, and its session.
func (p *Pool) acquire(ctx context.Context, t Target) (*session, *callStream, error) {
	why := errHangsUp
	for tried := 1; ; tried++ {
		s, err := p.session(ctx, t)
		if err == nil {
			var cs *callStream
			if cs, err = s.stream(ctx, time.Duration(p.callTimeout.Load())); err == nil {
				return s, cs, nil
			}
			if errors.Is(err, errRetired) {
				s.retire(p.cfg.DrainGrace) // and a new one is dialled
				why, _ = s.endReason(errHangsUp)
			}
		}
		if !errors.Is(err, errRetired) {
			return nil, nil, err
		}
		if ctx.Err() != nil {
			return nil, nil, ctx.Err()
		}
		if tried == maxSessions {
			p.lost(t, why)
			return nil, nil, fmt.Errorf("rpc: %s (%s): %w", t.Name, t.Addr, why)
		}
	}
}

// maxResponseHeader bounds the header of a response, error text included.
const maxResponseHeader = 64 << 10

// Call calls method on t and decodes the answer into reply. A nil reply discards the
// answer. Call returns when the answer arrives, the connection is lost, or ctx ends. If
// ctx has no deadline, CallTimeout applies.
//
// A RemoteError comes from the handler. After any other error the call may have run,
// unless NotSent reports that it has not.
func (p *Pool) Call(ctx context.Context, t Target, method string, args, reply any) error {
	s, cs, err := p.acquire(ctx, t)
	if err != nil {
		return notSent{err}
	}
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(time.Duration(p.callTimeout.Load()))
	}
	cs.SetDeadline(deadline)
	stop := func() bool { return true }
	if ctx.Done() != nil {
		stop = context.AfterFunc(ctx, func() { cs.SetDeadline(past) })
	}
	cs.seq++
	err = cs.w.exchange(cs, requestHeader{method, cs.seq}, withDatacenter(method, args, t.Datacenter), p.cfg.ReplyBytes, reply)
	// If ctx ended just as the answer came, its function may still set the deadline
	// later. The stream must then not be used for another call.
	reusable := stop() && !errors.Is(err, wire.ErrNoMethod) && !errors.Is(err, wire.ErrNoService)
	if err != nil && !isRemote(err) {
		return p.failed(ctx, s, cs, method, err)
	}
	s.conn.noteAnswer()
	if reusable {
		s.put(cs)
	} else {
		s.drop(cs)
	}
	return err
}

// exchange writes a request to conn, header and body in one write. It reads the response, whose body may have limit
// bytes, and decodes that into reply, which may be nil.
func (w *wireState) exchange(conn io.Writer, request requestHeader, args any, limit int, reply any) (err error) {
	if err := w.compose(&request, args); err != nil {
		return notSent{err}
	}
	if _, err := conn.Write(w.out.b); err != nil {
		return err
	}
	var response responseHeader
	if err := w.readHeader(maxResponseHeader, nil, &response); err != nil {
		return err
	}
	if response.Seq != request.Seq {
		return fmt.Errorf("%w: an answer to request %d came for request %d", errMalformed, response.Seq, request.Seq)
	}
	w.sc.reset(limit, maxReplyElements)
	w.body, err = readObject(w.br, w.body[:0], &w.sc, nil, nil)
	switch {
	case err != nil:
		return unexpected(err)
	case response.Error != "":
		return RemoteError(response.Error)
	case reply == nil:
		return nil
	}
	return w.decode(w.body, reply)
}

// callOnce makes one call over conn, which is no stream of a session, and closes conn. It gives up when ctx ends.
func callOnce(ctx context.Context, conn net.Conn, method string, args, reply any) error {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	w := getWire(conn)
	defer w.release()
	return w.exchange(conn, requestHeader{method, 1}, args, ShortBody, reply)
}

// failed closes the stream of a failed call and returns an error that explains the
// failure.
func (p *Pool) failed(ctx context.Context, s *session, cs *callStream, method string, err error) error {
	if errors.Is(err, yamux.ErrConnectionWriteTimeout) {
		s.close() // yamux itself would leave it open, and its readers waiting
	}
	s.drop(cs)
	t := s.target
	named := func(cause error) error { return fmt.Errorf("rpc: %s on %s (%s): %w", method, t.Name, t.Addr, cause) }
	switch {
	case NotSent(err):
		return err
	case ctx.Err() != nil:
		return named(ctx.Err())
	case expired(ctx):
		return named(context.DeadlineExceeded)
	case isTimeout(err) || errors.Is(err, yamux.ErrTimeout):
		return lost{named(fmt.Errorf("no answer in time: %w", err))}
	}
	if errors.Is(err, io.EOF) || s.mux.IsClosed() {
		s.retire(p.cfg.DrainGrace)
	}
	reason, refused := s.endReason(err)
	if s.mux.IsClosed() {
		p.lost(t, reason)
	}
	if refused {
		return notSent{named(reason)}
	}
	return lost{named(reason)}
}
