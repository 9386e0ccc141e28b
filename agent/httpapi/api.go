// Package httpapi serves the HTTP and HTTPS API. It has the table of all routes (routes.go), and the pipeline that takes a request through
// the checks to its handler (serve.go). The handlers are in the packages below it, by subject:
//   - data: keys, transactions, the catalog, health, sessions, prepared queries and coordinates.
//   - access: ACL tokens, policies, roles and logins.
//   - trust: the cluster's CA, join tokens, gossip keys, eviction and the steps of encryption.
//   - cluster: Raft, Autopilot, network areas, snapshots, events and the cluster's problems.
//   - local: this agent, and the services and checks that are registered with it.
//
// Package handler says what a handler is and may use. Package listener has the connections and their limits. The packages cache, reads and
// views answer reads with fewer calls to the servers.
//
// Terms that these packages share:
//   - The pages are the web UI (package ui). This package serves them on the same listeners.
//   - A parked request is a blocking query that waits outside net/http, to save memory. When the wait ends, the request passes through
//     the pipeline a second time (listener/parked.go).
//   - A token slot is one of the agent's own tokens, such as acl.tokens.default. A request without a token uses the default token.
//   - In report mode (acl.mode), most requests that ACLs would refuse are permitted, and recorded for a report.
//   - A stamp is a hash of the rights of a token (acl.Caller.Stamp). Two stamps differ if the rights have changed in between.
//   - An operator on this machine is a caller that runs as root or as the agent's own user.
//
// The package protects the agent before a handler runs. It limits the connections of each client, and the size of headers and
// bodies. It refuses a browser that asks for the agent by an unknown name, because a foreign web page may be behind the request.
//
// Without ACLs, anybody who can reach a listener may read and write data, subject to allow_write_http_from. Routes that operate the
// agent or handle secrets also check the caller's user, machine or certificate. The comment on API.table in routes.go has these rules, and
// says when an ACL token overrides them.
package httpapi

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"lictor/agent/encryption/proof"
	"lictor/agent/httpapi/cache"
	"lictor/agent/httpapi/cluster"
	"lictor/agent/httpapi/data"
	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/listener"
	"lictor/agent/httpapi/local"
	"lictor/agent/httpapi/trust"
	"lictor/agent/services/checks"
	"lictor/agent/telemetry/audit"
	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/internal/limit/loglimit"
	"lictor/internal/peercred"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Backend is the part of the agent that the API needs. Its methods may be called from any goroutine.
type Backend interface {
	handler.Tokens
	local.Agent
	trust.Agent
	cluster.Agent
	// RPC calls a method of a server: see handler.Servers.RPC.
	RPC(ctx context.Context, method string, args, reply any) error
}

// Config configures an API.
type Config struct {
	Backend Backend
	Log     hclog.Logger
	Audit   *audit.Log            // nil: off
	TLS     *tlsutil.Configurator // for HTTPS listeners

	// These four functions may be nil.
	OwnProblems     func() wire.Problems // the problems that the agent finds in itself
	KnownProblems   func() wire.Problems // all problems that the agent knows without a call
	UnansweredSince func() time.Time     // since when the agent's calls to its servers have had no answer
	OnLimit         limit.Reporter       // learns of each refusal by a limit

	MaxConnsPerClient  int              // limits.http_max_conns_per_client
	Conns              *connlimit.Conns // the agent's count of connections; nil: no limit
	Calls              *connlimit.Calls // the agent's count of calls, for HTTP/2; nil: no limit
	HandshakeTimeout   time.Duration
	HeaderTimeout      time.Duration // for the header of a request to arrive; 0: 10s
	IdleTimeout        time.Duration // for the next request of a connection to begin; 0: 15m
	StallTimeout       time.Duration // for a body to arrive, and for a client to accept what is written; 0: 30s
	DrainTimeout       time.Duration // for requests to finish when new settings close their connection or listener; 0: 5s
	MaxHeaderBytes     int           // 0: 1 MiB
	MaxBodyBytes       int64         // limits.http_max_request_body_size; 0: 512 KiB. For keys and transactions, see the field Data
	Memory             *rpc.Budget   // for requests and answers (handler/memory.go); nil: a budget of its own
	BlockEndpoints     []string
	ResponseHeaders    map[string]string
	AllowWriteHTTPFrom []netip.Prefix // empty: everyone
	Hosts              Hosts          // names that browsers may use for this agent
	DisablePathFilter  bool           // allow control characters in paths
	EnableDebug        bool           // /debug/pprof; see SetEnableDebug
	Pretty             bool           // indent every JSON answer

	// SocketOwners get rights on a unix socket: the user is an operator, and the group may do all that does not concern gossip keys or tokens.
	SocketOwners peercred.SocketOwners
	// Addrs returns where the API listens at the moment, as host:port or unix:///path. If it is nil, no listener is known.
	Addrs func() (plain, secure []string)

	Metrics    local.Metrics
	Prometheus prometheus.Gatherer // nil: off

	// Proofs has the latest results of "encryption verify". The API adds the results that it gets from servers. It may be nil.
	Proofs *proof.Latest

	// Pages serves the web pages, below PagesPath, such as /ui/. If it is nil, there are none.
	Pages     http.Handler
	PagesPath string
	// PageToken returns the token of a visitor who has logged in on the pages, or "". It may be nil.
	PageToken func(r *http.Request) string

	Data Data
	// Views answers requests that wait for a service to change, from local copies of the service's
	// instances. If it is nil, the servers answer these requests.
	Views data.Views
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
	MaxResponse       int           // limits.max_response_size, bytes
	MaxCheckOutput    int           // check_output_max_size, bytes
	CheckKeys         bool          // disable_kv_key_validation is false
	CacheBytes        int           // the memory for ?cached; 0: its share of the agent's memory
	CacheRate         float64       // cache.entry_fetch_rate; 0: no limit. See SetCacheRate
	CacheBurst        int           // cache.entry_fetch_max_burst
	ConfirmAfter      time.Duration // how long the cache uses the result of a prepared query before it checks the token's rights again; 0: no limit
	NoCache           bool          // http_config.use_cache is false: ignore ?cached
	NoCoordinates     bool          // disable_coordinates
	TranslateWAN      bool          // translate_wan_addrs
}

func (d Data) withDefaults() Data {
	d.DefaultQueryTime = cmp.Or(d.DefaultQueryTime, 5*time.Minute)
	d.MaxQueryTime = cmp.Or(d.MaxQueryTime, 10*time.Minute)
	d.HoldTimeout = cmp.Or(d.HoldTimeout, 7*time.Second)
	d.MaxCheckOutput = cmp.Or(d.MaxCheckOutput, checks.DefaultMaxOutput)
	d.MaxResponse = cmp.Or(d.MaxResponse, wire.DefaultResponseLimit)
	d.KVMaxValueSize = cmp.Or(d.KVMaxValueSize, 512<<10)
	d.TxnMaxReqLen = max(d.TxnMaxReqLen, d.KVMaxValueSize)
	return d
}

// Defaults, and limits that are not settings.
const (
	maxBodyBytes   = 512 << 10
	maxReportBytes = 16 << 20 // the largest body with results of checks, before their outputs are shortened
	stallTimeout   = 30 * time.Second
	drainTimeout   = 5 * time.Second
)

// API serves the routes on any number of listeners.
type API struct {
	cfg       Config
	log       hclog.Logger
	logLimit  loglimit.Limiter // limits log lines that clients can cause
	router    *router
	listeners *listener.Group
	env       *handler.Env
	cache     *cache.Cache
	subjects

	debug          atomic.Bool                // enable_debug
	allowed        atomic.Pointer[[]string]   // http_config.allowed_hosts
	interfaceAddrs func() ([]net.Addr, error) // net.InterfaceAddrs, except in tests
	// stopping is a context that ends when the agent begins to stop. Requests then no longer wait for changes.
	stopping context.Context
	endWaits context.CancelFunc // cancels the context a.stopping
}

// New returns an API. It does not listen yet.
func New(cfg Config) (*API, error) {
	if cfg.Backend == nil {
		return nil, errors.New("httpapi: no backend")
	}
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	warnings, err := CheckBlocked(cfg.BlockEndpoints, cfg.PagesPath)
	if err != nil {
		return nil, err
	}
	for _, warning := range warnings {
		cfg.Log.Warn(warning)
	}
	cfg.StallTimeout = cmp.Or(cfg.StallTimeout, stallTimeout)
	cfg.MaxBodyBytes = cmp.Or(cfg.MaxBodyBytes, maxBodyBytes)
	cfg.DrainTimeout = cmp.Or(cfg.DrainTimeout, drainTimeout)
	cfg.Data = cfg.Data.withDefaults()
	if cfg.Memory == nil {
		cfg.Memory = rpc.NewBudget(defaultMemory, defaultMemory)
	}
	a := &API{cfg: cfg, log: cfg.Log, interfaceAddrs: net.InterfaceAddrs}
	a.stopping, a.endWaits = context.WithCancel(context.Background())
	a.cache = cache.New(cache.Config{
		Bytes: cfg.Data.CacheBytes, OnLimit: cfg.OnLimit,
		MaxQueryTime: cfg.Data.MaxQueryTime, ConfirmAfter: cfg.Data.ConfirmAfter, StopCtx: a.stopping,
		AccessControl: func() bool { return cfg.Backend.AccessControl().Enabled },
	})
	a.env = a.newEnv()
	a.setUpSubjects()
	a.listeners = listener.NewGroup(listener.Config{
		Handler: a.serveHTTP, Log: cfg.Log, TLS: cfg.TLS, OnServe: a.cache.Use, StopCtx: a.stopping, EndWaits: a.endWaits,
		Memory: cfg.Memory, MaxHeaderBytes: cfg.MaxHeaderBytes,
		MaxConnsPerClient: cfg.MaxConnsPerClient, Conns: cfg.Conns, Calls: cfg.Calls, OnLimit: cfg.OnLimit,
		HandshakeTimeout: cfg.HandshakeTimeout, HeaderTimeout: cfg.HeaderTimeout, IdleTimeout: cfg.IdleTimeout,
		StallTimeout: cfg.StallTimeout, DrainTimeout: cfg.DrainTimeout,
	})
	a.debug.Store(cfg.EnableDebug)
	a.SetAllowedHosts(cfg.Hosts.Allowed)
	a.SetCacheRate(cfg.Data.CacheRate, cfg.Data.CacheBurst)
	a.router = a.newRouter()
	return a, nil
}

// Handler returns the handler of the listeners, for callers in this process.
func (a *API) Handler() http.Handler { return http.HandlerFunc(a.serveHTTP) }

// SetMaxConnsPerClient changes the limit for new connections.
func (a *API) SetMaxConnsPerClient(n int) { a.listeners.SetMaxConnsPerClient(n) }

// Listener returns a listener for a bound socket. secure selects HTTPS. The caller must call Serve, which closes ln.
func (a *API) Listener(ln net.Listener, secure bool) *listener.Listener {
	return a.listeners.Listener(ln, secure)
}

// Recheck closes the HTTPS connections that the current TLS settings would refuse.
func (a *API) Recheck() { a.listeners.Recheck() }

// SetEnableDebug turns /debug/pprof on or off for new requests.
func (a *API) SetEnableDebug(on bool) { a.debug.Store(on) }

// KeepCache keeps the answers for ?cached until ctx ends, even while a reload has closed all listeners.
func (a *API) KeepCache(ctx context.Context) error {
	defer a.cache.Use()()
	<-ctx.Done()
	return nil
}

// SetCacheRate limits how often per second the cache refreshes one entry. After a quiet time, it may refresh burst times at once.
// A perSecond of 0 means no limit.
func (a *API) SetCacheRate(perSecond float64, burst int) { a.cache.SetRate(perSecond, burst) }

// TokensChanged ends the waits of requests without a token, if the agent's default token has changed.
func (a *API) TokensChanged() { a.env.TokensChanged() }

// defaultMemory is the size of the budget if Config.Memory is nil.
const defaultMemory = 512 << 20

// FollowCA renews the certificates of services when the CA changes, after the time that delay returns. It returns when ctx ends.
func (a *API) FollowCA(ctx context.Context, delay func() time.Duration) {
	a.trust.Leaves.Follow(ctx, delay)
}
