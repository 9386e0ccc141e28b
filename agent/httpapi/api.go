// Package httpapi serves the HTTP and HTTPS API. Each group of endpoints has a file of its own. routes.go has the table of all
// routes, and serve.go takes a request through the checks to its handler. If a type of Consul's client module encodes to the JSON of an
// answer, the package uses that type. Package listener has the connections and their limits, and package reads has the ways to
// answer a read.
//
// A handler decodes its body with DecodeBody, calls the servers, and writes the response. If it returns an error, the API responds with
// that error; failure creates one with a status. The RPC method decides which function calls the servers:
//   - Call is for a method that changes data, or that takes no options such as ?stale. Put r.withToken() into the request.
//   - Read is for a read. It adds the token and options such as ?stale and ?index, and sets headers such as X-Consul-Index.
//   - ReadWithoutIndex is for a read whose reply has no wire.QueryMeta.
//   - Answer replaces Read for a read that many programs send all the time. It also writes the response, so that
//     requests can share one, or get it from the cache (read.go).
//
// After the first three, the handler responds with WriteJSON, with WriteBool for true or false, or with writeEmpty. Functions such as
// Send, Serve and WriteEncoded are the steps of those above. Only routes with unusual needs, such as healthService, call them.
//
// Terms that many files use:
//   - The pages are the web UI (package ui). This package serves them on the same listeners.
//   - A parked request is a blocking query that waits outside net/http, to save memory. When the wait ends, the request passes through
//     this package a second time (listener/parked.go).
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
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/serf/coordinate"
	"github.com/hashicorp/serf/serf"
	"github.com/prometheus/client_golang/prometheus"

	"lictor/agent/acl/tokens"
	"lictor/agent/encryption/proof"
	"lictor/agent/httpapi/leaf"
	"lictor/agent/httpapi/listener"
	"lictor/agent/httpapi/reads"
	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/agent/telemetry/audit"
	"lictor/agent/telemetry/logs"
	"lictor/gossip"
	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/internal/limit/loglimit"
	"lictor/internal/peercred"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Backend is the part of the agent that the API needs. Its methods may be called from any
// goroutine.
type Backend interface {
	Tokens
	// SetToken changes the token in a slot. An empty secret clears the slot.
	SetToken(slot tokens.Slot, secret string) error
	Members(kind gossip.Kind) []serf.Member
	LocalMember() serf.Member
	Join(ctx context.Context, addrs []string, kind gossip.Kind) (int, error)
	Leave(ctx context.Context) error
	ForceLeave(ctx context.Context, token, node string, prune bool, kind gossip.Kind) error
	Reload(ctx context.Context, req wire.ReloadRequest) (*wire.ReloadReport, error)
	Stats() map[string]map[string]string
	Keyring(ctx context.Context, req *wire.KeyringRequest) (*wire.KeyringResponses, error)
	// RotateKeys changes the gossip key of all datacenters, if the token permits that.
	RotateKeys(ctx context.Context, token string) (*wire.RotateKeysReply, error)
	// Encryption returns how the agents that req selects encrypt their traffic. If thisAgentOnly is set, it describes only this agent.
	Encryption(ctx context.Context, req wire.EncryptionRequest, thisAgentOnly bool) (*wire.EncryptionStatus, error)
	// FireEvent sends a user event to a datacenter. Another datacenter checks the token. For this agent's datacenter, the
	// caller must have checked it.
	FireEvent(ctx context.Context, dc, token string, ev *wire.UserEvent) error
	Events() []wire.UserEvent
	EventsChanged() <-chan struct{}
	Monitor(level string, json bool) (*logs.Stream, error)
	Self() Self
	// VerifyEncryption probes what the ports of every live member of the LAN pool accept,
	// and of the WAN pool unless lanOnly is set. The error may be proof.ErrBusy.
	VerifyEncryption(ctx context.Context, lanOnly bool) (*proof.Report, error)

	// RPC calls a method of a server of this agent's datacenter. The server forwards
	// requests for other datacenters. reply is a pointer. The caller must not change the slices, maps and
	// objects that it gets in reply: on a server, they may belong to the state store.
	RPC(ctx context.Context, method string, args, reply any) error
	// Snapshot saves or restores the state of a datacenter, as req says. For a restore,
	// it reads the archive from upload. For a save, it returns the archive, which the caller
	// must close.
	Snapshot(ctx context.Context, req *wire.SnapshotRequest, upload io.Reader) (*wire.SnapshotResponse, io.ReadCloser, error)
	// ImportCA lets the servers sign new certificates with the given CA. ca has its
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

// Metrics has the metrics of the agent, added up over intervals.
type Metrics interface {
	// Summary returns the last interval.
	Summary() metrics.MetricsSummary
	// NextSummary waits for the end of the present interval. It returns false if ctx ends first.
	NextSummary(ctx context.Context) (metrics.MetricsSummary, bool)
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
	Memory             *rpc.Budget   // for requests and answers (memory.go); nil: a budget of its own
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

	Metrics    Metrics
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
	MaxResponse       int           // limits.max_response_size, bytes
	MaxCheckOutput    int           // check_output_max_size, bytes
	CheckKeys         bool          // disable_kv_key_validation is false: see checkKey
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
	maxReportBytes = 16 << 20 // the largest body with results of checks, before cutOutputs shortens their outputs
	stallTimeout   = 30 * time.Second
	drainTimeout   = 5 * time.Second
)

// API serves the routes on any number of listeners.
type API struct {
	cfg            Config
	log            hclog.Logger
	logLimit       loglimit.Limiter // limits log lines that clients can cause
	router         *router
	listeners      *listener.Group
	env            *Env
	servers        *Servers
	encode         reads.Encoders
	members        memberCache
	cache          *reads.Cache
	leaves         *leaf.Certs                // leaf certificates of services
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
	a := &API{cfg: cfg, log: cfg.Log, encode: reads.NewEncoders(), interfaceAddrs: net.InterfaceAddrs}
	a.stopping, a.endWaits = context.WithCancel(context.Background())
	a.cache = reads.NewCache(reads.CacheConfig{
		Bytes: cfg.Data.CacheBytes, OnLimit: cfg.OnLimit,
		MaxQueryTime: cfg.Data.MaxQueryTime, ConfirmAfter: cfg.Data.ConfirmAfter, StopCtx: a.stopping,
		AccessControl: func() bool { return cfg.Backend.AccessControl().Enabled },
	})
	a.servers = &Servers{
		RPC: cfg.Backend.RPC, Datacenter: cfg.Data.Datacenter,
		HoldTimeout: cfg.Data.HoldTimeout, DiscoveryMaxStale: cfg.Data.DiscoveryMaxStale, NoCache: cfg.Data.NoCache,
		Stopping: a.stopping, DrainTimeout: cfg.DrainTimeout,
		Cache: a.cache, Sharer: &reads.Sharer{}, Pacer: &reads.Pacer{}, Encoders: a.encode,
	}
	a.env = &Env{
		Node: cfg.Data.Node, Tokens: cfg.Backend, Servers: a.servers, Memory: cfg.Memory, StallTimeout: cfg.StallTimeout,
		DefaultQueryTime: cfg.Data.DefaultQueryTime, MaxQueryTime: cfg.Data.MaxQueryTime, Pretty: cfg.Pretty,
	}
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
	a.leaves = leaf.New(leaf.Config{Datacenter: cfg.Data.Datacenter, RPC: cfg.Backend.RPC, OnLimit: cfg.OnLimit})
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
