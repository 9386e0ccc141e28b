// Package httpapi serves the HTTP and HTTPS API. Each group of endpoints has a file of
// its own, and routes.go has the table of all routes. If a type of Consul's client module gives
// the JSON of an answer, the package uses that type.
//
// The package protects the agent before a route runs. It limits the connections of each
// client, and the size of headers and bodies. It refuses a browser that asks for the
// agent by an unknown name, because a web page of somebody else may be behind the
// request.
//
// On the plain HTTP listener, anybody who can reach it may use data, subject to
// allow_write_http_from. Only root and the agent's own user may operate the agent there;
// see access. To control who reads and writes data, use HTTPS with verify_incoming.
package httpapi

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/serf/coordinate"
	"github.com/hashicorp/serf/serf"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"lictor/agent/encryption/proof"
	"lictor/agent/httpapi/leaf"
	"lictor/agent/services/registry"
	"lictor/agent/telemetry/audit"
	"lictor/agent/telemetry/logs"
	"lictor/loglimit"
	"lictor/rpc/flight"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Backend is the part of the agent that the API needs. Its methods may be called from any
// goroutine.
type Backend interface {
	Tokens
	Members(wan bool) []serf.Member
	LocalMember() serf.Member
	Join(ctx context.Context, addrs []string, wan bool) (int, error)
	Leave(ctx context.Context) error
	ForceLeave(ctx context.Context, token, node string, prune, wan bool) error
	Reload(ctx context.Context, req wire.ReloadRequest) (*wire.ReloadReport, error)
	Stats() map[string]map[string]string
	Keyring(ctx context.Context, req *wire.KeyringRequest) (*wire.KeyringResponses, error)
	// RotateKeys changes the gossip key of all datacenters, if the token permits that.
	RotateKeys(ctx context.Context, token string) (*wire.RotateKeysReply, error)
	// Encryption returns how the agents that req selects encrypt their traffic. With
	// self, it returns this for this agent alone.
	Encryption(ctx context.Context, req wire.EncryptionRequest, self bool) (*wire.EncryptionStatus, error)
	// FireEvent sends a user event to a datacenter. Only another datacenter looks at the token.
	FireEvent(ctx context.Context, dc, token string, ev *wire.UserEvent) error
	Events() []wire.UserEvent
	EventsChanged() <-chan struct{}
	Monitor(level string, json bool) (*logs.Stream, error)
	Self() Self
	// VerifyEncryption probes what the ports of every live member of the LAN pool accept,
	// and of the WAN pool unless lanOnly is set. The error may be proof.ErrBusy.
	VerifyEncryption(ctx context.Context, lanOnly bool) (*proof.Report, error)

	// RPC calls a method of a server of this agent's datacenter. The server forwards
	// requests for other datacenters. reply is a pointer. The caller must not change what
	// it points to, because it may be shared.
	RPC(ctx context.Context, method string, args, reply any) error
	// Snapshot saves or restores the state of a datacenter, as req says. For a restore,
	// it reads the archive from in. For a save, it returns the archive, which the caller
	// must close.
	Snapshot(ctx context.Context, req *wire.SnapshotRequest, in io.Reader) (*wire.QueryMeta, io.ReadCloser, error)
	// ImportCA makes a CA of the operator the one that signs new certificates: its
	// certificate and private key in PEM. It returns an error on a client agent.
	ImportCA(ctx context.Context, ca []byte, caller wire.WriteRequest) error
	// Registry returns the services and checks that were registered with this agent.
	Registry() *registry.Registry
}

// Self is the part of the answer of /v1/agent/self that no other method of Backend
// returns.
type Self struct {
	Config      SelfConfig
	DebugConfig map[string]any // without secrets
	Coord       *coordinate.Coordinate
	Meta        map[string]string
}

// SelfConfig is the part of the configuration that the answer shows separately.
type SelfConfig struct {
	Datacenter        string
	PrimaryDatacenter string
	NodeName          string
	NodeID            string
	Revision          string
	Server            bool
	Version           string // the Consul release whose API this is
	Lictor            string // the version of Lictor
	BuildDate         string
}

// Config configures an API.
type Config struct {
	Backend Backend
	Log     hclog.Logger
	Audit   *audit.Log            // nil: off
	TLS     *tlsutil.Configurator // for HTTPS listeners

	MaxConnsPerClient  int // limits.http_max_conns_per_client
	MaxConns           int // of all clients together; 0: 16384, which is also the maximum
	HandshakeTimeout   time.Duration
	HeaderTimeout      time.Duration // for the header of a request to arrive; 0: 10s
	IdleTimeout        time.Duration // for the next request of a connection to begin; 0: 2m
	StallTimeout       time.Duration // for a body to arrive, and for a client to accept what is written; 0: 30s
	DrainTimeout       time.Duration // for running answers when Recheck refuses a connection or a listener is retired; 0: 5s
	MaxHeaderBytes     int           // 0: 1 MiB
	MaxBodyBytes       int64         // limits.http_max_request_body_size; 0: 512 KiB. Data has the limits of keys and transactions
	MaxMemory          int64         // bytes that arriving bodies may use at one time, and running requests as much again; 0: 512 MiB
	BlockEndpoints     []string
	ResponseHeaders    map[string]string
	AllowWriteHTTPFrom []netip.Prefix // empty: everyone
	Hosts              Hosts          // names that browsers may use for this agent
	DisablePathFilter  bool           // allow control characters in paths
	EnableDebug        bool           // /debug/pprof; see SetEnableDebug
	Pretty             bool           // indent every JSON answer

	Metrics    *metrics.InmemSink
	Prometheus prometheus.Gatherer // nil: off

	// Proofs has the last verifications of the backend. The API adds those that it asks servers for. It may be nil.
	Proofs *proof.Latest

	// Pages serves the web pages, below PagesPath, such as /ui/. If it is nil, there are none.
	Pages     http.Handler
	PagesPath string
	// PageToken returns the token of a visitor who has logged in on the pages, or "". It may be nil.
	PageToken func(r *http.Request) string

	Data Data
	// Views answers requests that wait for a service to change. If it is nil, the servers
	// answer them.
	Views Views
}

// Data configures the endpoints that read and write the servers' data. Zero numbers and
// times mean their defaults.
type Data struct {
	Datacenter string // this agent's
	Node       string // this agent's name

	DefaultQueryTime  time.Duration // default_query_time
	MaxQueryTime      time.Duration // max_query_time
	HoldTimeout       time.Duration // performance.rpc_hold_timeout
	DiscoveryMaxStale time.Duration // discovery_max_stale; 0: reads go to the leader by default
	KVMaxValueSize    int64         // limits.kv_max_value_size, bytes
	TxnMaxReqLen      int64         // limits.txn_max_req_len, bytes; never below KVMaxValueSize
	CheckKeys         bool          // disable_kv_key_validation is false: see checkKey
	CacheRate         float64       // cache.entry_fetch_rate; 0: no limit. See SetCacheRate
	CacheBurst        int           // cache.entry_fetch_max_burst
	NoCache           bool          // http_config.use_cache is false: ignore ?cached
	NoCoordinates     bool          // disable_coordinates
	TranslateWAN      bool          // translate_wan_addrs
}

func (d Data) withDefaults() Data {
	d.DefaultQueryTime = cmp.Or(d.DefaultQueryTime, 5*time.Minute)
	d.MaxQueryTime = cmp.Or(d.MaxQueryTime, 10*time.Minute)
	d.HoldTimeout = cmp.Or(d.HoldTimeout, 7*time.Second)
	d.KVMaxValueSize = cmp.Or(d.KVMaxValueSize, 512<<10)
	d.TxnMaxReqLen = max(d.TxnMaxReqLen, d.KVMaxValueSize)
	return d
}

// Defaults, and limits that are not settings.
const (
	headerTimeout    = 10 * time.Second
	idleTimeout      = 2 * time.Minute
	maxBodyBytes     = 512 << 10
	maxReportBytes   = 16 << 20 // of a report of checks, before their outputs are cut
	stallTimeout     = 30 * time.Second
	drainTimeout     = 5 * time.Second
	maxConns         = 16384
	shutdownGrace    = 2 * time.Second
	handshakeTimeout = 5 * time.Second
)

// API serves the routes on any number of listeners.
type API struct {
	cfg        Config
	log        hclog.Logger
	logLimit   loglimit.Limiter // limits log lines that clients can cause
	router     *router
	conns      *connLimit
	memory     memory
	large      largePaths
	shared     flight.Group[string, *answer]
	encode     encoders
	compressor compressor
	crowds     crowds
	streams    *connLimit // requests over HTTP/2
	members    memberCache
	cache      cache
	leaves     *leaf.Certs // certificates of services
	debug      atomic.Bool // enable_debug
	unknown    sync.Map    // when a server did not know one of Lictor's methods: a time.Time by [2]string{datacenter, method}
	// finishing ends when the agent stops. Requests then no longer wait for changes.
	finishing context.Context
	endWaits  context.CancelFunc

	registering sync.Mutex // held from the decision about a registration until it is done

	mu     sync.Mutex // guards secure
	secure map[*tls.Conn]*secureConn
}

// New returns an API. It does not listen yet.
func New(cfg Config) (*API, error) {
	if cfg.Backend == nil {
		return nil, errors.New("httpapi: no backend")
	}
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	cfg.StallTimeout = cmp.Or(cfg.StallTimeout, stallTimeout)
	cfg.MaxBodyBytes = cmp.Or(cfg.MaxBodyBytes, maxBodyBytes)
	cfg.DrainTimeout = cmp.Or(cfg.DrainTimeout, drainTimeout)
	cfg.Data = cfg.Data.withDefaults()
	cfg.MaxHeaderBytes = cmp.Or(cfg.MaxHeaderBytes, maxHeaderBytes)
	a := &API{
		cfg: cfg, log: cfg.Log, memory: newMemory(&cfg), encode: newEncoders(), secure: map[*tls.Conn]*secureConn{},
		conns:   newConnLimit(cfg.MaxConnsPerClient, min(cmp.Or(cfg.MaxConns, maxConns), maxConns)),
		streams: newConnLimit(cfg.MaxConnsPerClient*streamsPerConn, maxConns),
	}
	a.finishing, a.endWaits = context.WithCancel(context.Background())
	a.debug.Store(cfg.EnableDebug)
	a.SetCacheRate(cfg.Data.CacheRate, cfg.Data.CacheBurst)
	a.leaves = leaf.New(leaf.Config{Datacenter: cfg.Data.Datacenter, RPC: cfg.Backend.RPC})
	a.router = a.newRouter()
	return a, nil
}

// Handler returns the handler of the listeners, for callers in this process.
func (a *API) Handler() http.Handler { return http.HandlerFunc(a.serveHTTP) }

// SetMaxConnsPerClient changes the limit for new connections.
func (a *API) SetMaxConnsPerClient(n int) {
	a.conns.setPerClient(n)
	a.streams.setPerClient(n * streamsPerConn)
}

// SetEnableDebug turns /debug/pprof on or off for new requests.
func (a *API) SetEnableDebug(on bool) { a.debug.Store(on) }

// SetCacheRate limits how often per second the cache asks the servers for an answer that it keeps
// fresh. After a quiet time, it may ask burst times at once. A perSecond of 0 means no limit.
func (a *API) SetCacheRate(perSecond float64, burst int) {
	p := &pace{rate.Inf, max(burst, 1)}
	if perSecond > 0 {
		p.limit = rate.Limit(perSecond)
	}
	a.cache.pace.Store(p)
}

// Listener is one socket on which the API answers.
type Listener struct {
	api     *API
	ln      net.Listener
	secure  bool
	once    sync.Once
	retired chan struct{} // closed by Retire
	done    chan struct{} // closed when Serve returns

	open   atomic.Int64 // connections that the HTTP server has
	inHand atomic.Int64 // requests that are running
	active atomic.Int64 // when the last connection was accepted or the last answer ended, in Unix nanoseconds
}

// Listener returns a Listener for a bound socket. secure selects HTTPS. The caller must
// call Serve, which closes ln.
func (a *API) Listener(ln net.Listener, secure bool) *Listener {
	return &Listener{api: a, ln: ln, secure: secure, retired: make(chan struct{}), done: make(chan struct{})}
}

// Retire closes the listener while the API continues. When Retire returns, the address is
// free. Each open connection gets one more answer, which tells the client to close it.
// After DrainTimeout, the rest is closed, and Serve returns nil. Retire may be called
// more than once.
func (l *Listener) Retire() {
	l.once.Do(func() { close(l.retired) })
	l.ln.Close()
}

// Finish retires the listener because the agent stops. It answers requests that wait for
// a change at once, and closes idle connections. It returns when no connection is left,
// or when ctx ends.
func (l *Listener) Finish(ctx context.Context) {
	l.api.endWaits()
	l.Retire()
	select {
	case <-l.done:
	case <-ctx.Done():
	}
}

// idlePause is how long a connection may be idle before Finish closes it. A client that
// sends one request after the other needs this time to learn from the next answer that it
// must close the connection.
const idlePause = 250 * time.Millisecond

// drain returns when the retired listener has no connection left, when the API finishes and the listener has been idle for
// idlePause, after DrainTimeout, or when ctx ends.
func (l *Listener) drain(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, l.api.cfg.DrainTimeout)
	defer cancel()
	idle := func() bool { return l.inHand.Load() == 0 && time.Since(time.Unix(0, l.active.Load())) >= idlePause }
	for l.open.Load() > 0 && !(l.api.finishing.Err() != nil && idle()) {
		select {
		case <-time.After(idlePause / 25):
		case <-ctx.Done():
			return
		}
	}
}

// Serve serves requests until ctx ends. It closes the socket, gives running answers a
// short time to finish, and returns when every handler has returned.
func (l *Listener) Serve(ctx context.Context) error {
	defer close(l.done)
	a, ln := l.api, l.ln
	if l.secure {
		if _, err := a.cfg.TLS.IncomingHTTPS(); err != nil {
			ln.Close()
			return fmt.Errorf("ports.https: %w", err)
		}
	}
	base, cancel := context.WithCancel(ctx)
	defer cancel()
	defer a.cache.use()()
	var handlers sync.WaitGroup
	srv := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			handlers.Add(1)
			defer handlers.Done()
			headers := connOf(r).headers
			headers.handling(1)
			defer headers.handling(-1)
			l.inHand.Add(1)
			defer func() { l.active.Store(time.Now().UnixNano()); l.inHand.Add(-1) }()
			select {
			case <-l.retired:
				w.Header().Set("Connection", "close") // http.Server.Shutdown would drop requests that are on their way
			default:
			}
			a.serveHTTP(w, r)
		}),
		ReadHeaderTimeout: cmp.Or(a.cfg.HeaderTimeout, headerTimeout),
		IdleTimeout:       cmp.Or(a.cfg.IdleTimeout, idleTimeout),
		MaxHeaderBytes:    a.cfg.MaxHeaderBytes,
		// The deadline of a stream (see bound) does not close a connection whose client
		// reads nothing at all.
		HTTP2:       &http.HTTP2Config{WriteByteTimeout: a.cfg.StallTimeout},
		BaseContext: func(net.Listener) context.Context { return base },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) },
		ErrorLog:    a.log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
		ConnState: func(c net.Conn, s http.ConnState) {
			a.connState(c, s)
			switch s {
			case http.StateNew:
				l.active.Store(time.Now().UnixNano())
				l.open.Add(1)
			case http.StateClosed, http.StateHijacked:
				l.open.Add(-1)
			}
		},
	}
	sockets, closeSockets := context.WithCancel(context.WithoutCancel(ctx))
	defer closeSockets()
	// The server closes its connections one after the other, and TLS waits up to 5 s for each
	// client that does not read. inTime closes the sockets if that takes too long.
	inTime := func(close func()) {
		defer time.AfterFunc(shutdownGrace, closeSockets).Stop()
		close()
	}
	limited := l.limit(sockets)
	stopped := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(stopped)
		inTime(func() {
			grace, done := context.WithTimeout(context.WithoutCancel(ctx), shutdownGrace)
			defer done()
			if srv.Shutdown(grace) != nil {
				srv.Close()
			}
		})
	})
	err := srv.Serve(limited)
	limited.stop()
	select {
	case <-l.retired:
		l.drain(ctx)
		err = nil
	default:
	}
	if stop() {
		inTime(func() { srv.Close() }) // ctx has not ended, so the listener was retired or has failed
	} else {
		<-stopped
		err = nil
	}
	cancel()
	handlers.Wait()
	return err
}

// statusError is an error with the HTTP status of its answer.
type statusError struct {
	code int
	text string
}

func (e statusError) Error() string { return e.text }

// Is reports whether e was made from an error of the servers.
func (e statusError) Is(target error) bool { return wire.Error(e.text).Is(target) }

func failure(code int, format string, args ...any) error {
	return statusError{code, fmt.Sprintf(format, args...)}
}

// statusOf returns the status of the answer for an error.
func statusOf(err error) int {
	if status, ok := errors.AsType[statusError](err); ok {
		return status.code
	}
	return http.StatusInternalServerError
}

// writeError answers with an error as plain text.
func writeError(w http.ResponseWriter, err error) { writeText(w, statusOf(err), err.Error()) }
