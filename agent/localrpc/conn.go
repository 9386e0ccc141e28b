package localrpc

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"sync"
	"time"

	"lictor/internal/limit"
	"lictor/internal/peercred"
	"lictor/rpc"
	"lictor/rpc/wire/redact"
)

// This file serves one connection. It reads one request after the other, checks that the caller may run the command, runs it,
// and sends the answer. It also sets the deadlines that close slow and idle connections.
//
// An operator is a caller that runs as root, as the agent's own user, or as peercred.SocketOwners.User.

// maxAuthFailures is how many wrong auth keys end a connection.
const maxAuthFailures = 3

// maxErrorText is the maximum length of an error text in an answer.
const maxErrorText = 4 << 10

// errHangUp is returned if the connection must end after the last answer.
var errHangUp = errors.New("hang up")

// session is one connection. The fields from s to streams need no lock, because only the goroutine of handle changes them.
type session struct {
	s                       *Server
	nc                      net.Conn
	caller                  peercred.User
	addr                    netip.Addr // the caller's; the zero Addr on a unix socket
	opened                  time.Time
	handshakeDone           bool
	trusted                 bool   // the caller may use every command: it has the auth key or, if none is set, is an operator
	authFailures            int    // number of wrong auth keys
	stopCountingAsUntrusted func() // removes the connection from Server.untrusted; may be called more than once
	afterAnswer             func() // called after the answer is sent; set by a command
	streams                 *streams

	writeMu sync.Mutex // held while one message is written

	mu      sync.Mutex // guards the fields below
	ended   bool       // no more requests are read
	waiting bool       // serve is waiting for the first byte of a request
}

// handle serves one connection until it ends. When ctx ends, the running request is still
// answered. When forceCtx ends, the connection is closed at once.
func (s *Server) handle(ctx, forceCtx context.Context, nc net.Conn) {
	defer nc.Close()
	defer s.conns.Add(-1)
	c := &session{s: s, nc: nc, opened: time.Now(), caller: s.socketOwners.Identify(nc)}
	if tcp, ok := nc.RemoteAddr().(*net.TCPAddr); ok {
		c.addr = tcp.AddrPort().Addr().Unmap().WithZone("")
	}
	// Without an auth key, an operator is trusted at once. With a key, every caller is
	// untrusted until it presents the key.
	c.trusted = s.keySum == nil && c.caller.Operator
	if !c.trusted {
		// Untrusted callers get at most half of the connections, so that they cannot lock an operator out.
		untrustedConns := s.untrusted.Add(1)
		c.stopCountingAsUntrusted = sync.OnceFunc(func() { s.untrusted.Add(-1) })
		defer c.stopCountingAsUntrusted()
		if half := s.limits.MaxConns / 2; untrustedConns > half && !c.caller.Operator {
			s.warn("connection refused: too many from callers that are not trusted", "from", c.caller.Name, "limit", half)
			s.onLimit.Refused(limit.LocalRPCConns, nil)
			return
		}
	}

	streamsCtx, endStreams := context.WithCancel(ctx)
	c.streams = &streams{c: c, ctx: streamsCtx, open: map[uint64]*openStream{}, queries: map[uint64]pendingQuery{}}
	defer context.AfterFunc(forceCtx, func() { nc.Close() })()
	defer func() {
		endStreams()
		// A stream may be blocked because the client does not read. Closing the connection ends that write.
		forceClose := time.AfterFunc(writeTimeout, func() { nc.Close() })
		c.streams.done.Wait()
		forceClose.Stop()
	}()
	defer context.AfterFunc(ctx, c.hangUp)()

	err := c.serve(forceCtx)
	if errors.Is(err, rpc.ErrBadObject) { // the request is too large, nested too deeply, or malformed
		s.onLimit.Refused(limit.LocalRPCRequests, nil)
	}
	switch {
	case err == nil, ctx.Err() != nil, errors.Is(err, errHangUp), errors.Is(err, io.EOF), isReset(err):
		// These are the normal ways for a connection to end, so nothing is logged.
	case errors.Is(err, os.ErrDeadlineExceeded) && c.ready():
		s.log.Debug("connection closed: idle", "from", c.caller.Name, "addr", nc.RemoteAddr())
	default:
		s.warn("connection closed", "from", c.caller.Name, "addr", nc.RemoteAddr(), "err", redact.Text(err.Error()))
	}
	// The client may still be sending. If the connection is closed with unread bytes, it
	// is reset, and the client may lose the last answer.
	if errors.Is(err, errHangUp) {
		c.drain()
	}
}

// ready returns whether the caller has completed the handshake and, if there is an auth
// key, presented it.
func (c *session) ready() bool {
	lacksAuthKey := c.s.keySum != nil && !c.trusted
	return c.handshakeDone && !lacksAuthKey
}

// hangUp stops reading requests. The running request is still answered.
func (c *session) hangUp() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
	c.nc.SetReadDeadline(time.Unix(1, 0))
}

// expectRequest sets the deadline for the start of the next request. A caller has HandshakeTimeout to become ready, and then
// idleTimeout between requests. There is no deadline while a stream is open. expectRequest returns false if the session reads
// no more requests.
func (c *session) expectRequest() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waiting = true
	switch {
	case c.ended:
	case !c.ready():
		c.nc.SetReadDeadline(c.opened.Add(c.s.limits.HandshakeTimeout))
	case c.streams.count() > 0:
		c.nc.SetReadDeadline(time.Time{})
	default:
		c.nc.SetReadDeadline(time.Now().Add(idleTimeout))
	}
	return !c.ended
}

// requestStarted sets the deadline for the rest of a request.
func (c *session) requestStarted() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waiting = false
	if c.ended || !c.ready() {
		return // the deadline of the handshake still applies
	}
	c.nc.SetReadDeadline(time.Now().Add(c.s.limits.RequestTimeout))
}

// streamEnded starts the idle timeout after the last stream has ended. If a request is running, expectRequest does that later.
func (c *session) streamEnded() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waiting && !c.ended {
		c.nc.SetReadDeadline(time.Now().Add(idleTimeout))
	}
}

// serve reads and answers requests until hangUp is called or an error ends the connection.
func (c *session) serve(ctx context.Context) error {
	br := bufio.NewReader(c.nc)
	for {
		if !c.expectRequest() {
			return nil
		}
		if _, err := br.Peek(1); err != nil {
			return c.readError(err)
		}
		c.requestStarted()
		var head requestHeader
		n, err := readInto(br, &head, requestBytes)
		if err != nil {
			return c.readError(fmt.Errorf("request header: %w", err))
		}
		if err := c.serveRequest(ctx, br, &head, requestBytes-n); err != nil {
			return err
		}
	}
}

// readError adds the reason to an error if the handshake took too long.
func (c *session) readError(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) && !c.ready() {
		return fmt.Errorf("no handshake and authentication within %s: %w", c.s.limits.HandshakeTimeout, err)
	}
	return err
}

// serveRequest reads the rest of a request, of at most maxBytes, runs the command, and
// answers. An error ends the connection.
func (c *session) serveRequest(ctx context.Context, br *bufio.Reader, head *requestHeader, maxBytes int) error {
	row, known := table[head.Command]
	switch {
	case !known:
		c.s.warn("unknown command",
			"command", fmt.Sprintf("%.64q", redact.Text(head.Command[:min(len(head.Command), 256)])), "from", c.caller.Name)
		return c.hangUpWith(head, errUnsupportedCommand)
	case !c.handshakeDone && head.Command != cmdHandshake:
		return c.hangUpWith(head, errHandshakeRequired)
	}
	// Read the body even if the request is refused, because the next request follows it.
	body := row.body(head)
	if body != nil {
		if _, err := readInto(br, body, maxBytes); err != nil {
			return c.readError(fmt.Errorf("body of %s: %w", head.Command, err))
		}
	}
	entry, auditErr := c.beginAudit(ctx, head, row, body)
	if row.access != accessBeforeAuth && !c.ready() {
		entry.End(http.StatusUnauthorized)
		c.s.warn("command before authentication", "command", head.Command, "from", c.caller.Name)
		return c.answer(head, errors.New(errAuthRequired), nil) // this answer has no body
	}
	if auditErr != nil { // the audit log is enforced and cannot be written, so the command must not run
		entry.End(http.StatusServiceUnavailable)
		return c.answer(head, auditErr, row.emptyBody)
	}
	if err := c.mayRun(ctx, head, row, body); err != nil {
		entry.End(http.StatusForbidden)
		c.s.warn("command refused", "command", head.Command, "from", c.caller.Name, "addr", c.nc.RemoteAddr(), "err", err)
		return c.answer(head, err, row.emptyBody)
	}
	if row.access == accessPrivileged {
		c.s.log.Info("command", "command", head.Command, "from", c.caller.Name)
	}
	res, err := row.run(ctx, c, head, body)
	entry.End(auditStatus(err))
	if errors.Is(err, errHangUp) {
		return err
	}
	if res == nil {
		res = row.emptyBody
	}
	err = c.answer(head, err, res)
	if afterAnswer := c.afterAnswer; afterAnswer != nil {
		c.afterAnswer = nil
		// Call afterAnswer even if the answer could not be sent: the stream that it starts releases what the command has opened.
		afterAnswer()
	}
	return err
}

// answer sends the answer to a request. If body is nil, the answer is only a header.
func (c *session) answer(head *requestHeader, err error, body any) error {
	res := responseHeader{Seq: head.Seq}
	if err != nil {
		c.s.onLimit.Failed(err)
		res.Error = err.Error()
		if len(res.Error) > maxErrorText {
			res.Error = res.Error[:maxErrorText] + "..."
		}
	}
	return c.send(context.Background(), writeTimeout, &res, body)
}

// hangUpWith answers a request with an error text. It returns errHangUp, or the error of the write; both end the connection.
func (c *session) hangUpWith(head *requestHeader, text string) error {
	if err := c.answer(head, errors.New(text), nil); err != nil {
		return err
	}
	return errHangUp
}

// send sends one message. It does nothing if ctx is done before the message can be
// written. If only a part of the message was written, it closes the connection, because
// nothing else could follow.
func (c *session) send(ctx context.Context, timeout time.Duration, head *responseHeader, body any) error {
	frame, err := encodeFrame(head, body)
	if err != nil {
		return err
	}
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := c.nc.SetWriteDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	if _, err := c.nc.Write(frame); err != nil {
		c.nc.Close()
		return fmt.Errorf("send: %w", err)
	}
	return nil
}

// drain closes the connection for writing and discards what the client still sends, for
// one second at most.
func (c *session) drain() {
	if w, ok := c.nc.(interface{ CloseWrite() error }); !ok || w.CloseWrite() != nil {
		return
	}
	c.nc.SetReadDeadline(time.Now().Add(time.Second))
	io.CopyN(io.Discard, c.nc, int64(requestBytes))
}
