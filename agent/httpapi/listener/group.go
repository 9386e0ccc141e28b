// Package listener runs the HTTP servers of the API on their sockets, and owns the connections. It knows no route.
//
// It limits connections and HTTP/2 requests, the memory of request headers, and the time of a TLS handshake. It
// closes HTTPS connections that new TLS settings refuse. A listener can be retired: it closes its socket, but still answers the
// requests that are on their way.
// A request that waits for a change can be parked, which frees most of its memory: see parked.go.
package listener

import (
	"cmp"
	"context"
	"crypto/tls"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/internal/limit/loglimit"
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
	// Conns and Calls count the connections and the HTTP/2 requests together with those of the agent's other ports. nil: no limit.
	Conns *connlimit.Conns
	Calls *connlimit.Calls
	// OnLimit learns of each refusal by a limit. It may be nil.
	OnLimit limit.Reporter

	HandshakeTimeout time.Duration // 0: DefaultHandshakeTimeout
	HeaderTimeout    time.Duration // for the header of a request to arrive; 0: 10s
	IdleTimeout      time.Duration // for the next request of a connection to begin; 0: 15m
	StallTimeout     time.Duration // for an HTTP/2 client to accept what is written
	DrainTimeout     time.Duration // for running answers when Recheck refuses a connection or a listener is retired
}

const (
	// DefaultHandshakeTimeout is the default of Config.HandshakeTimeout.
	DefaultHandshakeTimeout = 5 * time.Second
	// ShutdownGrace is how long running answers may take after the context of Serve has ended.
	ShutdownGrace = 2 * time.Second

	headerTimeout = 10 * time.Second
	idleTimeout   = 15 * time.Minute // longer than that of usual load balancers, so that they close a connection first
)

// Group is a set of listeners that share one handler and one set of limits. It is safe for concurrent use.
type Group struct {
	cfg      Config
	logLimit loglimit.Limiter // limits log lines that clients can cause

	maxPerClient atomic.Int64      // 0 or less: no limit
	byClient     connlimit.Counter // the open connections, except those in operators
	operators    chan struct{}     // a semaphore for OperatorConns
	refusals     chan struct{}     // a semaphore for maxRefusals

	mu     sync.Mutex                // guards secure
	secure map[*tls.Conn]*secureConn // the open HTTPS connections
}

// NewGroup returns a Group without listeners.
func NewGroup(cfg Config) *Group {
	cfg.MaxHeaderBytes = cmp.Or(cfg.MaxHeaderBytes, maxHeaderBytes)
	cfg.Conns = cmp.Or(cfg.Conns, connlimit.NewConns(connlimit.NoLimit, nil))
	cfg.Calls = cmp.Or(cfg.Calls, connlimit.NewCalls(connlimit.NoLimit))
	g := &Group{
		cfg: cfg, secure: map[*tls.Conn]*secureConn{},
		operators: make(chan struct{}, OperatorConns), refusals: make(chan struct{}, maxRefusals),
	}
	g.SetMaxConnsPerClient(cfg.MaxConnsPerClient)
	return g
}
