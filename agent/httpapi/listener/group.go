// Package listener runs the HTTP servers of the API on their sockets, and owns the connections. It knows no route.
//
// It limits the connections of each client and of all clients, the memory of request headers, and the time of a TLS handshake. It
// closes HTTPS connections that new TLS settings refuse. A listener can be retired: it closes its socket, but still answers the
// requests that are on their way.
// A request that waits for a change can be parked, which frees most of its memory: see parked.go.
package listener

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/internal/limit"
	"lictor/internal/loglimit"
	"lictor/rpc"
	"lictor/tlsutil"
)

// Config configures a Group.
type Config struct {
	Handler http.HandlerFunc
	Log     hclog.Logger
	TLS     *tlsutil.Configurator // for HTTPS listeners

	// OnServe is called when a listener begins to serve. done is called when all handlers of that listener have returned.
	OnServe func() (done func())
	// StopCtx is cancelled when the agent stops. Listener.Finish calls EndWaits, which must cancel it.
	StopCtx  context.Context
	EndWaits func()

	Memory            *rpc.Budget // counts large headers while they arrive
	MaxHeaderBytes    int         // 0: 1 MiB
	MaxConnsPerClient int         // 0: no limit
	MaxConns          int         // of all clients together; 0: 16384, which is also the maximum
	// OnLimit learns of each refusal by a limit. It may be nil.
	OnLimit limit.Reporter

	HandshakeTimeout time.Duration // 0: DefaultHandshakeTimeout
	HeaderTimeout    time.Duration // for the header of a request to arrive; 0: 10s
	IdleTimeout      time.Duration // for the next request of a connection to begin; 0: 2m
	StallTimeout     time.Duration // for an HTTP/2 client to accept what is written
	DrainTimeout     time.Duration // for running answers when Recheck refuses a connection or a listener is retired
}

const (
	// DefaultHandshakeTimeout is the default of Config.HandshakeTimeout.
	DefaultHandshakeTimeout = 5 * time.Second
	// ShutdownGrace is how long running answers may take after the context of Serve has ended.
	ShutdownGrace = 2 * time.Second

	headerTimeout = 10 * time.Second
	idleTimeout   = 2 * time.Minute
	maxConns      = 16384
)

// Group is a set of listeners that share one handler and one set of limits. It is safe for concurrent use.
type Group struct {
	cfg      Config
	logLimit loglimit.Limiter // limits log lines that clients can cause
	conns    *connLimit
	streams  *connLimit // limits the running requests over HTTP/2: see AdmitStream

	mu     sync.Mutex                // guards secure
	secure map[*tls.Conn]*secureConn // the open HTTPS connections
}

// NewGroup returns a Group without listeners.
func NewGroup(cfg Config) *Group {
	cfg.MaxHeaderBytes = cmp.Or(cfg.MaxHeaderBytes, maxHeaderBytes)
	return &Group{
		cfg:     cfg,
		conns:   newConnLimit(cfg.MaxConnsPerClient, min(cmp.Or(cfg.MaxConns, maxConns), maxConns)),
		streams: newConnLimit(cfg.MaxConnsPerClient*StreamsPerConn, maxConns),
		secure:  map[*tls.Conn]*secureConn{},
	}
}

// SetMaxConnsPerClient changes the limit for new connections.
func (g *Group) SetMaxConnsPerClient(n int) {
	g.conns.setPerClient(n)
	g.streams.setPerClient(n * StreamsPerConn)
}

// AdmitStream counts a request over HTTP/2 like a connection. It returns false if the client has too many requests. Otherwise the
// caller must call done when the request ends.
func (g *Group) AdmitStream(r *http.Request) (done func(), ok bool) {
	return g.admit(g.streams, ConnOf(r).Conn)
}

func (g *Group) admit(count *connLimit, c net.Conn) (done func(), ok bool) {
	if done, ok = count.admitConn(c); !ok {
		g.cfg.OnLimit.Refused(limit.HTTPConnsPerClient, fmt.Errorf("the last one came from %s", c.RemoteAddr()))
	}
	return done, ok
}

// OpenConns returns how many connections count against the limits.
func (g *Group) OpenConns() int { return int(g.conns.open.Total()) }
