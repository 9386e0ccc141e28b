package data

import (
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
	"lictor/rpc"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// Limits of the streams over which client agents follow services.
const (
	// maxSubscriptions limits the open streams of one address, and those of one connection.
	maxSubscriptions = 8192
	// maxAllSubscriptions limits the open streams of all clients together.
	maxAllSubscriptions = 65536
	requestTimeout      = 10 * time.Second // for a request to arrive
	sendTimeout         = 30 * time.Second // for a message to be sent
	// A connection that is silent for pingAfter must answer a ping within pingTimeout.
	pingAfter   = time.Minute
	pingTimeout = 20 * time.Second
	// streamWindow is how many bytes of a request a client may send before they are read.
	streamWindow = 64 << 10
)

// transferMethod is how a server of Consul asks the leader to make another server the leader.
const transferMethod = "/hashicorp.consul.internal.operator.OperatorService/TransferLeader"

// subscribers says who may follow services. A stream follows what Health.ServiceNodes answers once, so it is
// for the same callers, and counts as one call of that method.
var subscribers = wire.Methods[wire.MethodHealthServiceNodes].Access

// Subscriptions serves the streams of package subscribe. It gets its connections from the
// RPC server.
type Subscriptions struct {
	e    *API
	log  hclog.Logger
	http *http.Server

	accepted chan net.Conn
	closed   chan struct{}
	serving  sync.WaitGroup
	conns    atomic.Int64 // open connections

	mu     sync.Mutex // guards the fields below
	ending bool
	open   int
	openOf map[string]int // number of open streams, by the client's address
	topics map[string]*topic
}

// NewSubscriptions returns a server for streams that follow the state of e. The caller
// closes it.
func NewSubscriptions(e *API) *Subscriptions {
	s := &Subscriptions{
		e: e, log: e.log.Named("subscribe"), accepted: make(chan net.Conn), closed: make(chan struct{}),
		openOf: map[string]int{}, topics: map[string]*topic{},
	}
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true) // the RPC server has done the TLS handshake
	s.http = &http.Server{
		Handler: s, Protocols: protocols, MaxHeaderBytes: subscribe.MaxRequest,
		ErrorLog: s.log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: maxSubscriptions, MaxReceiveBufferPerConnection: streamWindow, MaxReceiveBufferPerStream: streamWindow,
			SendPingTimeout: pingAfter, PingTimeout: pingTimeout, WriteByteTimeout: sendTimeout,
		},
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, allowKey{}, c.(*subscriberConn).allow)
		},
	}
	s.serving.Go(func() { s.http.Serve((*handedListener)(s)) }) // returns after Close
	return s
}

// Accept serves a connection whose first byte was 8, and closes it in the end. The
// function allow says what the peer may do.
func (s *Subscriptions) Accept(c net.Conn, allow rpc.Allow) {
	s.conns.Add(1)
	metrics.IncrCounterWithLabels([]string{"grpc", "server", "connection", "count"}, 1, internal)
	c = &subscriberConn{Conn: c, allow: allow, closed: sync.OnceFunc(func() { s.conns.Add(-1) })}
	select {
	case s.accepted <- c:
	case <-s.closed:
		c.Close()
	}
}

// Close ends all streams, and returns when they have ended.
func (s *Subscriptions) Close() {
	s.mu.Lock()
	s.ending = true
	s.mu.Unlock()
	close(s.closed)
	s.http.Close()
	s.serving.Wait()
}

// subscriberConn is a connection with the function that says what its peer may do.
type subscriberConn struct {
	net.Conn
	allow  rpc.Allow
	closed func()
}

func (c *subscriberConn) Close() error {
	c.closed()
	return c.Conn.Close()
}

// internal is the label that Consul gives to metrics of the streams between agents.
var internal = []metrics.Label{{Name: "server_type", Value: "internal"}}

// Measure sets the gauges about connections and streams. It must be called regularly.
func (s *Subscriptions) Measure() {
	s.mu.Lock()
	defer s.mu.Unlock()
	metrics.SetGaugeWithLabels([]string{"grpc", "server", "streams"}, float32(s.open), internal)
	metrics.SetGaugeWithLabels([]string{"grpc", "server", "connections"}, float32(s.conns.Load()), internal)
}

type allowKey struct{}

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
	w.Header().Set("Content-Type", subscribe.ContentType)
	w.WriteHeader(http.StatusOK)
	out := &eventWriter{w: w, control: http.NewResponseController(w)}
	err := out.control.Flush() // the client learns that the server has accepted, even without events
	if err == nil {
		err = s.serve(r, out)
	}
	subscribe.WriteStatus(w.Header(), err)
}

func (s *Subscriptions) serve(r *http.Request, out *eventWriter) error {
	switch {
	case r.URL.Path == transferMethod:
		return subscribe.Status(subscribe.Unimplemented, "the leader is a Lictor server: to make another server the leader, send the request to the HTTP API of a Lictor server")
	case s.e.cfg.NoStreaming:
		return subscribe.Status(subscribe.Unimplemented, "rpc.enable_streaming is false on this server")
	case r.URL.Path != subscribe.Method:
		return subscribe.Status(subscribe.Unimplemented, "%.100s is not served by this agent", r.URL.Path)
	}
	allow := func() error {
		err := r.Context().Value(allowKey{}).(rpc.Allow)("Health.Subscribe", subscribers)
		if err != nil {
			return subscribe.Status(subscribe.PermissionDenied, "%s", err)
		}
		return nil
	}
	if err := allow(); err != nil {
		return err
	}
	from, _ := netip.ParseAddrPort(r.RemoteAddr)
	if err := s.e.calls.Admit(wire.MethodHealthServiceNodes, from.Addr()); err != nil {
		return subscribe.Status(subscribe.ResourceExhausted, "%s", err)
	}
	leave, ok := s.enter(r.RemoteAddr)
	if !ok {
		return subscribe.Status(subscribe.ResourceExhausted, "too many open streams")
	}
	defer leave()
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
	metrics.IncrCounterWithLabels([]string{"grpc", "server", "request", "count"}, 1, internal)
	f := &follower{out: out, allow: allow, token: req.Token, needsLeader: r.Header.Get(subscribe.ContactHeader) != ""}
	switch {
	case !s.e.calls.Here(req.Datacenter):
		if r.Context().Value(allowKey{}).(rpc.Allow)("Health.Subscribe", subscribers&^wire.AllowRemoteServer) != nil {
			return subscribe.Status(subscribe.InvalidArgument, "%s", call.ErrSecondHop)
		}
		req.Datacenter = wire.Fold(req.Datacenter)
		return s.pass(r.Context(), req, f)
	case req.Topic != subscribe.ServiceHealth && req.Topic != subscribe.ServiceHealthConnect:
		return subscribe.Status(subscribe.Unimplemented, "topic %d is not served by this agent", req.Topic)
	case req.Key == "":
		return subscribe.Status(subscribe.InvalidArgument, "the request names no service")
	}
	return s.follow(r.Context(), req, f)
}

// enter counts a new stream. The caller ends it with leave. ok is false if there are too
// many streams.
func (s *Subscriptions) enter(remote string) (leave func(), ok bool) {
	host, _, err := net.SplitHostPort(remote)
	if err != nil {
		host = remote
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ending || s.open >= maxAllSubscriptions || s.openOf[host] >= maxSubscriptions {
		return nil, false
	}
	s.open++
	s.openOf[host]++
	metrics.IncrCounterWithLabels([]string{"grpc", "server", "stream", "count"}, 1, internal)
	s.serving.Add(1)
	return func() {
		defer s.serving.Done()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.open--
		if s.openOf[host]--; s.openOf[host] == 0 {
			delete(s.openOf, host)
		}
	}, true
}

// pass forwards a request to a server of another datacenter, and its events to the client.
func (s *Subscriptions) pass(ctx context.Context, req *subscribe.Request, f *follower) error {
	var err error
	if req.Token, _, err = s.e.cfg.Access.RemoteToken(ctx, req.Token); err != nil {
		return err
	}
	stream, err := s.e.cfg.Subscribe(ctx, 0, req)
	if err != nil {
		return err
	}
	defer stream.Close()
	for {
		b, err := stream.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := f.send(subscribe.Frame(b)); err != nil {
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
