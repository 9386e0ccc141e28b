package subscribe

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/rpc"
	"lictor/rpc/client"
)

// A client pings a server that has been silent for pingAfter, and closes the connection if no answer comes within pingTimeout.
// Consul's servers allow one ping every 15 s.
const (
	pingAfter   = 20 * time.Second
	pingTimeout = 10 * time.Second
)

// idleTimeout is how long a connection without streams stays open.
const idleTimeout = time.Minute

// Client opens streams to servers, with one connection to each. Its methods may be
// called from any goroutine.
type Client struct {
	dial    Dial
	conns   atomic.Int64 // open connections
	mu      sync.Mutex   // guards current
	current *generation
}

// Dial opens a connection to t for the given protocol byte, as client.Pool.Dial does.
type Dial func(ctx context.Context, t client.Target, protocol byte) (net.Conn, error)

// generation holds the connections that are made between two calls of Reset.
type generation struct {
	transport *http.Transport
	ctx       context.Context // all streams and connections of the generation end with it
	cancel    context.CancelFunc
}

// targetKey is the context key of the server that DialContext connects to.
type targetKey struct{}

// NewClient returns a client that connects with dial.
func NewClient(dial Dial) *Client {
	c := &Client{dial: dial}
	c.current = c.newGeneration()
	return c
}

func (c *Client) newGeneration() *generation {
	g := &generation{}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true) // dial adds TLS if the settings ask for it
	g.transport = &http.Transport{
		Protocols: protocols, DisableCompression: true, IdleConnTimeout: idleTimeout,
		MaxConnsPerHost: 1, // or each stream that finds no connection would dial its own
		HTTP2:           &http.HTTP2Config{SendPingTimeout: pingAfter, PingTimeout: pingTimeout, WriteByteTimeout: pingTimeout},
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			t, ok := ctx.Value(targetKey{}).(client.Target)
			if !ok {
				return nil, fmt.Errorf("subscribe: nobody asked for a connection to %s", addr)
			}
			conn, err := c.dial(ctx, t, rpc.ByteGRPC)
			if err != nil {
				return nil, err
			}
			metrics.IncrCounter([]string{"grpc", "client", "connection", "count"}, 1)
			c.countConn(1)
			return &generationConn{
				Conn:        conn,
				countClosed: sync.OnceFunc(func() { c.countConn(-1) }),
				unregister:  context.AfterFunc(g.ctx, func() { conn.Close() }),
			}, nil
		},
	}
	return g
}

func (c *Client) countConn(n int64) {
	metrics.SetGauge([]string{"grpc", "client", "connections"}, float32(c.conns.Add(n)))
}

// generationConn is a connection that is closed when its generation ends. Closing it
// earlier removes the generation's reference to it.
type generationConn struct {
	net.Conn
	// countClosed lowers the number of open connections. It does so only once.
	countClosed func()
	unregister  func() bool
}

func (c *generationConn) Close() error {
	c.unregister()
	c.countClosed()
	return c.Conn.Close()
}

// Reset ends all streams and closes their connections. Later streams use new connections,
// under the settings that are then in force.
func (c *Client) Reset() {
	c.mu.Lock()
	old := c.current
	c.current = c.newGeneration()
	c.mu.Unlock()
	old.cancel()
}

// Stream is one subscription. Only one goroutine may read it.
type Stream struct {
	Server string // name of the server that sends it

	resp   *http.Response
	cancel context.CancelFunc
}

// Subscribe opens a stream to t. The stream ends when ctx ends. The caller closes it.
func (c *Client) Subscribe(ctx context.Context, t client.Target, r *Request) (*Stream, error) {
	c.mu.Lock()
	g := c.current
	c.mu.Unlock()
	ctx, cancelRequest := context.WithCancel(context.WithValue(ctx, targetKey{}, t))
	unregister := context.AfterFunc(g.ctx, cancelRequest)
	cancel := func() { unregister(); cancelRequest() }
	u := url.URL{Scheme: "http", Host: t.Addr, Path: Method}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, u.String(), bytes.NewReader(AppendRequest(nil, r)))
	if err != nil {
		cancel()
		return nil, err
	}
	req.Header = http.Header{"Content-Type": {ContentType}, "Te": {"trailers"}, ContactHeader: {"1"}}
	metrics.IncrCounter([]string{"grpc", "client", "request", "count"}, 1)
	resp, err := g.transport.RoundTrip(req)
	if err != nil {
		cancel()
		return nil, fmt.Errorf("subscribe at %s (%s): %w", t.Name, t.Addr, err)
	}
	s := &Stream{t.Name, resp, cancel}
	err = ReadStatus(resp.Header)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("subscribe at %s (%s): HTTP status %s", t.Name, t.Addr, resp.Status)
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// Next waits for the next message and returns it without its frame. If the server has ended
// the stream, the error is a *StatusError or io.EOF.
func (s *Stream) Next() ([]byte, error) {
	b, err := ReadMessage(s.resp.Body, MaxMessage)
	if errors.Is(err, io.EOF) {
		if status := ReadStatus(s.resp.Trailer); status != nil {
			return nil, status
		}
	}
	return b, err
}

// Close ends the stream.
func (s *Stream) Close() {
	s.cancel()
	s.resp.Body.Close()
}
