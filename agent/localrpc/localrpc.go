// Package localrpc serves the agent's RPC for its own machine, on port 8400 or a unix
// socket. The CLI uses it, and so can Serf's client library.
//
// A trusted caller may use every command. If there is an auth key, a caller is trusted once
// it has presented the key, and may do nothing before. Without a key, these rules apply:
//   - Root, the agent's own user and, on a unix socket, the user in unix_sockets are trusted.
//     The kernel tells the user for a unix socket and, on Linux, for a loopback connection.
//   - On a unix socket, the group in unix_sockets may do all that does not concern gossip keys.
//   - Every other caller gets the answer that the HTTP API would give to the same request (rights.go).
//   - Every caller may ask for the agent's API addresses and process ID.
//
// The table in table.go has the route of the HTTP API that decides about each command, and the
// permission that a token needs. A command without a route is only for the callers in the first two rules.
//
// Trusted callers are exempt from the rules of the HTTP API: an operator must be able to reload the
// agent without a token, even if http_config blocks the route. TestWhoMayOperateAnAgent in package
// agent shows both ports side by side. For a new operation, add a route instead of a command.
//
// The protocol is that of the Serf agent: a stream of msgpack maps. A request is a header
// {Command, Seq} and, for most commands, a body. An answer is a header {Seq, Error} and,
// for some commands, a body. The same port also serves the commands of Consul before
// version 0.8. These two variants of the protocol are called dialects.
//
// Some keyring commands have the same name in the dialects of Serf and of
// Consul, but different answers. Consul's clients always send a Token in the header, and
// Serf's never do. So list-keys has a body only if the header has a Token. A keyring command
// with a Token, or with a RelayFactor in its body, works on all pools and answers with lists.
//
// The package does not protect against other programs of the same user or of root. Over
// TCP, the auth key is sent in plaintext. Anybody who can read the traffic learns the
// key, and so does a program that listens on the port while no agent runs. Use a unix
// socket where that matters.
package localrpc

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"
	"golang.org/x/time/rate"

	"lictor/agent/acl"
	"lictor/agent/encryption/proof"
	"lictor/agent/telemetry/audit"
	"lictor/agent/telemetry/logs"
	"lictor/gossip"
	"lictor/internal/limit"
	"lictor/internal/peercred"
	"lictor/rpc/wire"
)

// Backend is the part of the agent that this package needs. Its methods are called from many goroutines. This package
// checks the caller's permissions first. A token is for further checks, mostly by the servers; "" means the anonymous token.
type Backend interface {
	// Members returns the members of a pool. It returns nil for the WAN pool if the agent
	// is not in one.
	Members(kind gossip.Kind) []serf.Member
	// Join returns how many of addrs answered. The error lists the addresses that failed, even if some succeeded.
	Join(ctx context.Context, addrs []string, kind gossip.Kind) (int, error)
	// Leave leaves gracefully. The agent stops afterwards.
	Leave(ctx context.Context) error
	ForceLeave(ctx context.Context, token, node string, prune bool, kind gossip.Kind) error
	// Reload returns after the reload has run.
	Reload(ctx context.Context, req wire.ReloadRequest) (*wire.ReloadReport, error)
	Stats() map[string]map[string]string
	Describe() *Agent
	Keyring(ctx context.Context, req *wire.KeyringRequest) (*wire.KeyringResponses, error)
	// CheckKeyRemoval returns the error with which Keyring would refuse to remove a key, in base64, for lack of a leader.
	CheckKeyRemoval(ctx context.Context, key string) error
	// Encryption returns how the agents that req selects encrypt their traffic.
	Encryption(ctx context.Context, req wire.EncryptionRequest) (*wire.EncryptionStatus, error)
	// OwnEncryption is like Encryption, and describes only this agent.
	OwnEncryption() *wire.EncryptionStatus
	// VerifyEncryption probes what the ports of every live member accept.
	VerifyEncryption(ctx context.Context, lanOnly bool) (*proof.Report, error)
	// VerifyDatacenter asks a server of the datacenter in req to run VerifyEncryption.
	VerifyDatacenter(ctx context.Context, req wire.VerifyEncryptionRequest) (*proof.Report, error)
	// FireEvent sends ev to a datacenter and sets its ID. dc is "" for the agent's own
	// datacenter.
	FireEvent(ctx context.Context, dc, token string, ev *wire.UserEvent) error
	Monitor(level string, json bool) (*logs.Stream, error)
	// LAN returns the LAN pool, for commands of Serf's own protocol.
	LAN() *gossip.Pool
}

// API is the HTTP API, whose table of routes decides about the callers that are not trusted.
type API interface {
	// CheckSettings returns an error if http_config forbids a request. No token overrides that.
	CheckSettings(method, path string, from netip.Addr) error
	// CheckUser returns an error if the user needs a token of their own for a request.
	CheckUser(method, path string, user peercred.User) error
}

// Config configures a Server. Backend is required.
type Config struct {
	Backend Backend
	API     API // nil: only trusted callers and the group of the socket may run commands
	// Node and Datacenter are those of this agent.
	Node, Datacenter string
	// AuthKey is a secret. If it is set, callers must present it before anything else,
	// and may then do everything. New keeps only its hash.
	AuthKey []byte
	Log     hclog.Logger // nil: no log
	Limits  Limits
	OnLimit limit.Reporter
	Audit   *audit.Log // nil: off
	// DefaultToken returns the token for callers that send none, and its name in acl.tokens. It may be nil.
	DefaultToken func() (secret, slot string)
	// Authorize returns what a token permits; "" means the anonymous token. It is nil if access control is off.
	Authorize func(ctx context.Context, token string) (*acl.Caller, error)
	// SocketOwners get rights on a unix socket: the user is a trusted caller, and the group may do all that does not concern gossip keys.
	SocketOwners peercred.SocketOwners
}

// Limits has the limits that tests shorten. A zero field means its default.
type Limits struct {
	HandshakeTimeout time.Duration // from accept to the end of handshake and auth
	RequestTimeout   time.Duration // from the first to the last byte of a request
	AuthDelay        time.Duration // before the answer to a wrong auth key
	StopTimeout      time.Duration // for running requests to end when Serve stops
	MaxConns         int32         // connections; callers that are not trusted may have half of them
}

// The other limits on what callers may use.
const (
	idleTimeout   = 10 * time.Minute // between requests if no stream is open
	writeTimeout  = 10 * time.Second // to write one answer
	streamTimeout = 10 * time.Minute // to write one record of a stream, so that a reader may pause
	maxConns      = 128              // the default of Limits.MaxConns
	maxStreams    = 16               // monitors, event streams and queries per connection
	maxQueries    = 256              // received queries that wait for the client's answer, per connection
	requestBytes  = 64 << 10         // size of a request with its header
)

// Server serves the local RPC. It may serve several listeners. Its methods may be called
// from any goroutine.
type Server struct {
	backend  Backend
	api      API
	keySum   []byte // SHA-256 of the auth key, so that a comparison takes the same time for any length; nil without a key
	log      hclog.Logger
	limits   Limits
	onLimit  limit.Reporter
	logLimit *rate.Limiter // limits log lines that callers can cause

	socketOwners peercred.SocketOwners
	audit        *audit.Log
	defaultToken func() (secret, slot string)
	authorize    func(ctx context.Context, token string) (*acl.Caller, error)

	node, datacenter string

	conns, untrusted atomic.Int32 // number of all connections, and of connections with untrusted callers
}

// New returns a server that does not listen yet.
func New(cfg Config) (*Server, error) {
	if cfg.Backend == nil {
		return nil, errors.New("localrpc: no backend")
	}
	s := &Server{
		backend:      cfg.Backend,
		api:          cfg.API,
		log:          cmp.Or(cfg.Log, hclog.NewNullLogger()),
		logLimit:     rate.NewLimiter(1, 10),
		audit:        cfg.Audit,
		onLimit:      cfg.OnLimit,
		defaultToken: cfg.DefaultToken,
		authorize:    cfg.Authorize,
		node:         cfg.Node,
		datacenter:   cfg.Datacenter,
		socketOwners: cfg.SocketOwners,
		limits: Limits{
			HandshakeTimeout: cmp.Or(cfg.Limits.HandshakeTimeout, 5*time.Second),
			RequestTimeout:   cmp.Or(cfg.Limits.RequestTimeout, 10*time.Second),
			AuthDelay:        cmp.Or(cfg.Limits.AuthDelay, 500*time.Millisecond),
			StopTimeout:      cmp.Or(cfg.Limits.StopTimeout, 5*time.Second),
			MaxConns:         cmp.Or(cfg.Limits.MaxConns, maxConns),
		},
	}
	if len(cfg.AuthKey) > 0 {
		sum := sha256.Sum256(cfg.AuthKey)
		s.keySum = sum[:]
	}
	return s, nil
}
