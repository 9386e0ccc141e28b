package server

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"lictor/rpc"
	"lictor/rpc/internal/codec"
	"lictor/rpc/internal/socket"
	"lictor/rpc/internal/traffic"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Call is one request while its handler runs. Only the handler's goroutine may use it,
// and only until the handler returns.
type Call struct {
	Peer   Peer
	Method string // "Service.Method"

	conv    *conversation
	seq     uint64
	id      *rpc.WriteID // nil for most requests
	stream  bool         // the method's row in the table of methods has Stream set: frames follow the reply
	replied bool
}

// Decode decodes the request body into v, a pointer to a wire type. It may be
// called more than once.
func (c *Call) Decode(v any) error { return c.conv.w.DecodeBody(v) }

// StillAccepted returns an error if the call would be refused on a new connection. A connection stays open while it drains after a change
// of the TLS settings, and after its certificate has expired. Methods with wire.Facts.Guarded call StillAccepted before they
// read c.Peer: if verify_incoming is off, it replaces a peer whose certificate has expired with one that has only its address.
//
// Lictor replaces its connections when it gets a new certificate, but Consul keeps them. So a refused caller that may run Consul is asked
// to reconnect, and gets an error after which Consul repeats the call.
func (c *Call) StillAccepted() error {
	err := c.recheckPeer()
	sc, mayRunConsul := c.conv.sc, c.conv.s.cfg.MayRunConsul
	if err == nil || c.conv.dedicated || mayRunConsul == nil || !mayRunConsul(sc.ip) {
		return err
	}
	sc.askToReconnect()
	return fmt.Errorf("%w for this connection: %w", wire.ErrNoLeader, err)
}

// recheckPeer judges the caller's certificate at the present time.
func (c *Call) recheckPeer() error {
	sc, s := c.conv.sc, c.conv.sc.s
	if err := sc.recheck(time.Time{}); err != nil {
		return s.cfg.TLS.Diagnose(err, tlsutil.Incoming).Err()
	}
	hasLostIdentity := kindOf(&c.Peer) == traffic.Verified && s.cfg.TLS.Identify(sc.tlsState()).Serial == ""
	if !hasLostIdentity {
		return nil
	}
	c.Peer = sc.withAddrRoles(Peer{Addr: c.Peer.Addr, TLS: true})
	return s.allow(c.Peer, c.Method, s.cfg.Table[c.Method].Access)
}

// Presented is like Peer.Presented, for any connection. It returns nil if the caller has presented no certificate.
func (c *Call) Presented() []*x509.Certificate {
	if cs := c.conv.sc.tlsState(); cs != nil {
		return cs.PeerCertificates
	}
	return nil
}

// errReplied means that a handler replied twice, or sent a frame before its reply.
var errReplied = errors.New("rpc: a call has one reply, and frames only after it")

// Reply sends v as the answer. If a handler returns nil without calling Reply, the answer is an empty map. A second call of Reply
// returns an error. For a method whose row has Stream set, v is ignored: the answer is empty, and Send sends the data.
func (c *Call) Reply(v any) error {
	if c.replied {
		return errReplied
	}
	if c.stream {
		v = nil // the frames follow
	}
	head := &codec.ResponseHeader{ServiceMethod: c.Method, Seq: c.seq, WriteStatus: c.id.Status()}
	composed, err := c.conv.encode(head, v)
	if err != nil {
		return err
	}
	c.replied = true
	if !composed {
		return c.conv.writeInParts(head, v)
	}
	return c.conv.flush()
}

// AdmitWait must be called before a blocking query waits for a change. Such requests may use only a part of the calls, and of the
// memory for requests (ForLasting), so that the rest stays free for calls that end soon. AdmitWait moves this request into that part, and
// returns an error if there is no room. Without an error, the handler must call done after its wait.
func (c *Call) AdmitWait() (done func(), err error) {
	endWait, err := c.conv.beginWait()
	if err != nil {
		return nil, err
	}
	reservation := &rpc.Reservation{Budget: c.conv.request.Budget, Use: rpc.ForLasting, Peer: c.conv.request.Peer}
	c.conv.request.Release()
	// A request beyond ShortBody consists of long names, and the state store keeps more copies of a name that a query waits for.
	const copiesOfNames = 3
	longNames := max(0, c.conv.w.BodyLength()-ShortBody)
	if err := reservation.Cover(c.conv.w.BodyMemory() + copiesOfNames*int64(longNames)); err != nil {
		endWait()
		return nil, err
	}
	return func() { reservation.Release(); endWait() }, nil
}

// UntilGone returns a context for a handler that may wait for a long time. The context
// ends when ctx ends, when the server calls Finish, or when the caller closes its stream
// or connection. The handler must call stop before it returns. It may call Reply before
// or after stop.
func (c *Call) UntilGone(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := c.conv.s.untilFinish(ctx)
	w, conn := c.conv.w, c.conv.conn
	if w.HasInput() {
		return ctx, cancel // the caller has already sent its next request, so it is still there
	}
	conn.SetReadDeadline(time.Time{})
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := w.AwaitInput(); err != nil {
			cancel()
		}
	}()
	return ctx, func() {
		conn.SetReadDeadline(socket.PastDeadline) // ends the Peek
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
	if err := c.conv.w.Compose(v); err != nil {
		return err
	}
	return c.conv.flush()
}
