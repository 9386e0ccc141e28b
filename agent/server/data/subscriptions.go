package data

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"

	"lictor/agent/server/call"
	"lictor/internal/limit/connlimit"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// This file accepts the streams over which client agents follow services. The streams are gRPC calls, as in Consul, and a plain
// HTTP/2 server serves them. This file checks and limits the requests, and forwards those for other datacenters. follow.go
// produces the events.

// Limits of the streams over which client agents follow services.
const (
	requestTimeout = 10 * time.Second // for a request to arrive
	sendTimeout    = 30 * time.Second // for a message to be sent
	// A connection that is silent for pingAfter must answer a ping within pingTimeout.
	pingAfter   = time.Minute
	pingTimeout = 20 * time.Second
	// streamWindow is how many bytes of a request a client may send before they are read.
	streamWindow = 64 << 10
)

// transferMethod is how a server of Consul asks the leader to make another server the leader.
const transferMethod = "/hashicorp.consul.internal.operator.OperatorService/TransferLeader"

// subscribeAccess says which peers may follow services. A stream delivers the same data as Health.ServiceNodes, so it is
// open to the same callers, and counts as one call of that method.
var subscribeAccess = wire.Methods[wire.MethodHealthServiceNodes].Access

// Subscriptions serves the streams of package subscribe. It gets its connections from the
// RPC server.
type Subscriptions struct {
	e     *API
	log   hclog.Logger
	http  *http.Server
	calls *connlimit.Calls

	accepted chan net.Conn
	closed   chan struct{}
	serving  sync.WaitGroup
	conns    atomic.Int64 // open connections

	mu      sync.Mutex // guards the fields below
	closing bool       // Close was called
	open    int
	topics  map[string]*topic
}

// NewSubscriptions returns a server for streams that follow the state of e. The caller
// must call Close.
func NewSubscriptions(e *API) *Subscriptions {
	s := &Subscriptions{
		e: e, log: e.log.Named("subscribe"), accepted: make(chan net.Conn), closed: make(chan struct{}),
		topics: map[string]*topic{}, calls: cmp.Or(e.cfg.OpenCalls, connlimit.NewCalls(connlimit.NoLimit)),
	}
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true) // the RPC server has done the TLS handshake
	s.http = &http.Server{
		Handler: s, Protocols: protocols, MaxHeaderBytes: subscribe.MaxRequest,
		ErrorLog: s.log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams:          connlimit.NoLimit, // ServeHTTP counts them
			MaxReceiveBufferPerConnection: streamWindow, MaxReceiveBufferPerStream: streamWindow,
			SendPingTimeout: pingAfter, PingTimeout: pingTimeout, WriteByteTimeout: sendTimeout,
		},
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, connKey{}, c)
		},
	}
	s.serving.Go(func() { s.http.Serve((*handedListener)(s)) }) // returns after Close
	return s
}

// Accept serves a connection to the server port whose first byte was 8, which selects gRPC, and closes it in the end. The
// function allow says what the peer may do.
func (s *Subscriptions) Accept(c net.Conn, allow rpcserver.Allow) {
	s.conns.Add(1)
	metrics.IncrCounterWithLabels([]string{"grpc", "server", "connection", "count"}, 1, internalLabel)
	c = &subscriberConn{Conn: c, allow: allow, closed: sync.OnceFunc(func() { s.conns.Add(-1) }), calls: connlimit.ConnCalls{Calls: s.calls}}
	select {
	case s.accepted <- c:
	case <-s.closed:
		c.Close()
	}
}

// Close ends all streams, and returns when they have ended.
func (s *Subscriptions) Close() {
	s.mu.Lock()
	s.closing = true
	s.mu.Unlock()
	close(s.closed)
	s.http.Close()
	s.serving.Wait()
}

// subscriberConn is a connection with the function that says what its peer may do.
type subscriberConn struct {
	net.Conn
	allow  rpcserver.Allow
	closed func()
	calls  connlimit.ConnCalls
}

func (c *subscriberConn) Close() error {
	c.closed()
	return c.Conn.Close()
}

// internalLabel is the label that Consul gives to metrics of the streams between agents.
var internalLabel = []metrics.Label{{Name: "server_type", Value: "internal"}}

// Measure sets the gauges about connections and streams. It must be called regularly.
func (s *Subscriptions) Measure() {
	s.mu.Lock()
	defer s.mu.Unlock()
	metrics.SetGaugeWithLabels([]string{"grpc", "server", "streams"}, float32(s.open), internalLabel)
	metrics.SetGaugeWithLabels([]string{"grpc", "server", "connections"}, float32(s.conns.Load()), internalLabel)
}

// connKey is the context key of the *subscriberConn of a request.
type connKey struct{}

// handedListener is a net.Listener that returns the connections given to
// Subscriptions.Accept.
type handedListener Subscriptions

func (l *handedListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.accepted:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *handedListener) Close() error   { return nil }
func (l *handedListener) Addr() net.Addr { return &net.TCPAddr{} }

// ServeHTTP implements http.Handler.
func (s *Subscriptions) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	conn := r.Context().Value(connKey{}).(*subscriberConn)
	priority := connlimit.Caller
	if rpcserver.IsFromServer(conn.Conn) {
		priority = connlimit.Server
	}
	if err := conn.calls.Begin(priority); err != nil {
		s.e.cfg.OnLimit.Failed(err)
		panic(http.ErrAbortHandler) // a response would take memory until the client reads it
	}
	defer connlimit.AfterStream(w, conn.calls.End)
	w.Header().Set("Content-Type", subscribe.ContentType)
	w.WriteHeader(http.StatusOK)
	out := &eventWriter{w: w, control: http.NewResponseController(w)}
	err := out.control.Flush() // the client learns that the server has accepted, even without events
	if err == nil {
		err = s.serve(r, out)
	}
	subscribe.WriteStatus(w.Header(), err)
}

// serve checks and reads one request, and then serves its stream. The result becomes the gRPC status that ends the stream.
func (s *Subscriptions) serve(r *http.Request, out *eventWriter) error {
	switch {
	case r.URL.Path == transferMethod:
		return subscribe.Status(subscribe.Unimplemented, "the leader is a Lictor server: "+
			"to make another server the leader, send the request to the HTTP API of a Lictor server")
	case s.e.cfg.NoStreaming:
		return subscribe.Status(subscribe.Unimplemented, "rpc.enable_streaming is false on this server")
	case r.URL.Path != subscribe.Method:
		return subscribe.Status(subscribe.Unimplemented, "%.100s is not served by this agent", r.URL.Path)
	}
	conn := r.Context().Value(connKey{}).(*subscriberConn)
	allow := func() error {
		err := conn.allow("Health.Subscribe", subscribeAccess)
		if err != nil {
			return subscribe.Status(subscribe.PermissionDenied, "%s", err)
		}
		return nil
	}
	if err := allow(); err != nil {
		return err
	}
	peerAddr, _ := netip.ParseAddrPort(r.RemoteAddr)
	if err := s.e.calls.Admit(wire.MethodHealthServiceNodes, peerAddr.Addr()); err != nil {
		return subscribe.Status(subscribe.ResourceExhausted, "%s", err)
	}
	release, err := s.admitStream(conn)
	if err != nil {
		s.e.cfg.OnLimit.Failed(err)
		return subscribe.Status(subscribe.ResourceExhausted, "%s", err)
	}
	defer release()
	out.control.SetReadDeadline(time.Now().Add(requestTimeout))
	b, err := subscribe.ReadMessage(r.Body, subscribe.MaxRequest)
	if err != nil {
		return err
	}
	out.control.SetReadDeadline(time.Time{})
	req, err := subscribe.DecodeRequest(b)
	if err != nil {
		return subscribe.Status(subscribe.InvalidArgument, "%s", err)
	}
	metrics.IncrCounter([]string{"rpc", "subscribe"}, 1)
	metrics.IncrCounterWithLabels([]string{"grpc", "server", "request", "count"}, 1, internalLabel)
	client := &subscriber{out: out, allow: allow, token: req.Token, canMove: r.Header.Get(subscribe.ContactHeader) != ""}
	client.addr = peerAddr.Addr().Unmap()
	switch {
	case !s.e.calls.Here(req.Datacenter):
		// A request that a server of another datacenter has forwarded is not forwarded again. The peer has passed allow
		// above. If it fails the same check without AllowRemoteServer, it is such a server.
		isFromRemoteServer := conn.allow("Health.Subscribe", subscribeAccess&^wire.AllowRemoteServer) != nil
		if isFromRemoteServer {
			return subscribe.Status(subscribe.InvalidArgument, "%s", call.ErrSecondHop)
		}
		req.Datacenter = wire.Fold(req.Datacenter)
		return s.forwardToDatacenter(r.Context(), req, client)
	case req.Topic != subscribe.ServiceHealth && req.Topic != subscribe.ServiceHealthConnect:
		return subscribe.Status(subscribe.Unimplemented, "topic %d is not served by this agent", req.Topic)
	case req.Key == "":
		return subscribe.Status(subscribe.InvalidArgument, "the request names no service")
	}
	return s.followHere(r.Context(), req, client)
}

// admitStream admits a stream like a blocking query. Without an error, the caller must call release when the stream has ended.
func (s *Subscriptions) admitStream(conn *subscriberConn) (release func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return nil, wire.ErrStopping
	}
	if err := conn.calls.BeginWait(); err != nil {
		return nil, err
	}
	s.open++
	metrics.IncrCounterWithLabels([]string{"grpc", "server", "stream", "count"}, 1, internalLabel)
	s.serving.Add(1)
	return func() {
		defer s.serving.Done()
		conn.calls.EndWait()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.open--
	}, nil
}

// forwardToDatacenter is like forward, for another datacenter. A token that is local to this datacenter is not forwarded.
func (s *Subscriptions) forwardToDatacenter(ctx context.Context, req *subscribe.Request, client *subscriber) (err error) {
	req.Token, _, err = s.e.cfg.Access.RemoteToken(ctx, req.Token)
	if err != nil {
		return err
	}
	return s.forward(ctx, req, client)
}

// forward passes a request to another server, and its events to the client. If that server ends the stream with
// Unavailable, for example because it lags behind its leader, the next stream goes to another server.
func (s *Subscriptions) forward(ctx context.Context, req *subscribe.Request, client *subscriber) error {
	const firstAttempt = 0
	stream, err := s.e.cfg.Subscribe(ctx, firstAttempt, req)
	if err != nil {
		return err
	}
	defer stream.Close()
	for {
		b, err := stream.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if status, ok := errors.AsType[*subscribe.StatusError](err); ok && status.Code == subscribe.Unavailable {
			s.e.cfg.Router.Avoid(req.Datacenter, stream.Server)
		}
		if err != nil {
			return err
		}
		if err := client.send(subscribe.Frame(b)); err != nil {
			return err
		}
	}
}

// eventWriter writes messages to a client.
type eventWriter struct {
	w       http.ResponseWriter
	control *http.ResponseController
}

// send writes b, which has one or more messages with their frames, and flushes it. It
// returns an error if the client does not read for sendTimeout, which ends the stream.
func (o *eventWriter) send(b []byte) error {
	o.control.SetWriteDeadline(time.Now().Add(sendTimeout))
	if _, err := o.w.Write(b); err != nil {
		return err
	}
	if err := o.control.Flush(); err != nil {
		return err
	}
	return o.control.SetWriteDeadline(time.Time{})
}
