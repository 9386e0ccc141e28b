package server

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/internal/sleep"
	"lictor/rpc"
	"lictor/rpc/internal/codec"
	"lictor/rpc/internal/mux"
	"lictor/rpc/wire"
)

// This file counts the running calls of yamux sessions in Config.Calls, and limits their streams. A call that finds no room is
// answered with wire.ErrBusy, so its caller knows that it has not run, and may try another server.

// streamsPerCall is how many streams may be open for each call that there is room for. Agents keep the streams of a burst for their next
// calls, and an idle stream takes about a third of the memory of a call.
const streamsPerCall = 3

// maxRefusals is how many refused streams may wait for their answer. A further one is closed without an answer.
const maxRefusals = 256

// errOverStreamLimits refuses a stream that exceeds one of the optional limits.
var errOverStreamLimits = limit.Calls.Errorf("too many open streams")

// busy returns the refusal of a limit as an error after which callers try again.
func busy(refusal error) error { return fmt.Errorf("%w: %w", wire.ErrBusy, refusal) }

// streamPriority returns the priority of a new stream. It can change while the connection is open, because members come and go.
func (sc *serverConn) streamPriority() connlimit.Priority {
	switch {
	case sc.peer().isServer():
		return connlimit.Server
	case sc.s.isMember(sc.ip):
		return connlimit.Member
	}
	return connlimit.Caller
}

// forStreams returns the optional limits for a new stream: for the streams of its session, of its address, and of all peers. Servers get
// higher limits, because they forward the calls of all their agents. The last quarter of the total is reserved for members.
func (l *Limits) forStreams(p connlimit.Priority) (sessionLimit, addrLimit, totalLimit int) {
	switch p {
	case connlimit.Server:
		return l.MaxTotalStreams, l.MaxTotalStreams, math.MaxInt
	case connlimit.Member:
		return l.MaxStreams, l.MaxStreamsPerClient, l.MaxTotalStreams
	}
	return l.MaxStreams, l.MaxStreamsPerClient, l.MaxTotalStreams - l.MaxTotalStreams/4
}

// admitStream counts a new stream, or returns the error with which its request must be answered.
func (s *Server) admitStream(sc *serverConn, l *Limits) error {
	priority := sc.streamPriority()
	if err := sc.openStreams.Begin(priority); err != nil {
		return busy(err)
	}
	sessionLimit, addrLimit, totalLimit := l.forStreams(priority)
	hasRoom := func(open connlimit.Usage) bool {
		return int(sc.streams.Load()) < sessionLimit && int(open.ByAddr) < addrLimit && int(open.Total) < totalLimit
	}
	if !s.streams.TryAdd(sc.ip, 1, hasRoom) {
		sc.openStreams.End()
		return busy(errOverStreamLimits)
	}
	sc.streams.Add(1)
	return nil
}

// releaseStream removes a stream from the counts of admitStream.
func (s *Server) releaseStream(sc *serverConn) {
	sc.streams.Add(-1)
	s.streams.Release(sc.ip, 1)
	sc.openStreams.End()
}

// refuseRequest answers the first request of a stream with an error. It keeps nothing of the body.
func (c *conversation) refuseRequest(refusal error) error {
	l := c.s.limits()
	c.conn.SetReadDeadline(time.Now().Add(l.RequestTimeout))
	var head codec.RequestHeader
	if err := c.w.ReadHeader(l.HeaderBytes, nil, &head); err != nil {
		return err
	}
	c.sc.markRequested()
	if err := c.w.SkipBody(); err != nil {
		return err
	}
	r := request{seq: head.Seq}
	r.name, r.id = rpc.DecodeWriteID(head.ServiceMethod, head.WriteID)
	return c.fail(&r, refusal)
}

// maxUncountedStreams limits the streams that yamux keeps for a session, and that no conversation serves. Up to 256 of them wait to be
// accepted. The server has closed the others, and yamux keeps them until the peer closes them too.
const maxUncountedStreams = 512

var errManyStreams = errors.New("the peer does not close its streams")

// awaitClosingStreams returns when the session has at most maxUncountedStreams. A peer that is merely busy is slowed down by that. After
// Limits.RequestTimeout it returns errManyStreams.
func (s *Server) awaitClosingStreams(ctx context.Context, sc *serverConn, session *mux.Session) error {
	const pause = 10 * time.Millisecond // yamux does not signal the end of a stream
	for waited := time.Duration(0); session.NumStreams()-int(sc.streams.Load()) > maxUncountedStreams; waited += pause {
		if waited >= s.limits().RequestTimeout {
			return errManyStreams
		}
		if session.IsClosed() || !sleep.For(ctx, pause) {
			break // AcceptStream returns the reason
		}
	}
	return nil
}

// beginCall counts a request until endCall, or returns the error with which it must be answered. A request on a dedicated connection is
// counted as that connection.
func (c *conversation) beginCall(method string) error {
	if c.dedicated {
		return nil
	}
	priority := c.sc.streamPriority()
	if rpc.IsTokenLookup(method) && priority == connlimit.Member {
		priority = connlimit.Server
	}
	if err := c.sc.calls.Begin(priority); err != nil {
		c.s.logRefusal("streams", c.sc.raw.RemoteAddr(), "call refused", "reason", err)
		return busy(err)
	}
	c.isCounted = true
	return nil
}

func (c *conversation) endCall() {
	if c.isCounted {
		c.isCounted = false
		c.sc.calls.End()
	}
}

// beginWait checks that there is room for a blocking query. Without an error, the caller must call done after the wait.
func (c *conversation) beginWait() (done func(), err error) {
	if !c.isCounted {
		return func() {}, nil
	}
	calls, streams := &c.sc.calls, &c.sc.openStreams
	if err := calls.BeginWait(); err != nil {
		return nil, busy(err)
	}
	if err := streams.BeginWait(); err != nil {
		calls.EndWait()
		return nil, busy(err)
	}
	return func() { streams.EndWait(); calls.EndWait() }, nil
}

// AdmitRemote must be called before a handler passes a call on to the datacenter dc, unless it has called AdmitWait. It refuses the call
// if calls run short and many wait for that datacenter. So a datacenter that hangs holds up only the calls to it. Without an error, the
// handler must call done when it has the answer.
func (c *Call) AdmitRemote(dc string) (done func(), err error) {
	if !c.conv.isCounted || rpc.IsTokenLookup(c.Method) {
		return func() {}, nil
	}
	if done, err = c.conv.sc.calls.BeginRemote(strings.ToLower(dc)); err != nil {
		return nil, busy(err)
	}
	return done, nil
}
