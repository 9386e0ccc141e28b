// Package trust has the RPC methods and the leader's duties that keep a cluster private: the steps from plaintext to strict
// ("lictor secure"), changes of the CA, revocations, and evictions of stolen machines. It has four subpackages:
//
//   - certificates decides who gets a certificate. Agents join and renew through its methods (Authority.Join, ConnectCA.Sign).
//   - gossipkeys lists and changes the gossip keys (Internal.KeyringOperation, Secure.RotateKeys).
//   - secureplan keeps the plan that the steps follow, and tracks the progress of the other datacenters.
//   - statements publishes whom the members must trust, for those that were off.
//
// Package agent/trust/authority has the private key of the CA, and makes the certificates.
//
// The plan (wire.SecurePlan) is the record in Raft of a datacenter's current step and of its target. To adopt an agent is to give it
// its first certificate without a join token, during "lictor secure". An agent is away if it is down, but expected back. A hand-made
// certificate is one that an operator has made, and that the servers have not issued. An excepted agent or datacenter is one that the
// operator has named in -except: the steps do not wait for it.
//
// The steps are, in this order: plain, servers (the servers have certificates), ready (all agents have certificates), sending (agents
// encrypt what they send), and strict (agents refuse plaintext). A plan is settled when all agents have taken its target step.
package trust

import (
	"context"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/encryption"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/gossipkeys"
	"lictor/agent/server/trust/secureplan"
	"lictor/agent/server/trust/statements"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/internal/limit/loglimit"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// RaftOperator reads and changes the Raft configuration. Only the leader can change it.
type RaftOperator interface {
	RaftGetConfiguration(ctx context.Context, req *wire.DCSpecificRequest, reply *wire.RaftConfiguration) error
	RaftRemovePeerByID(ctx context.Context, req *wire.RaftRemovePeerRequest, reply *wire.Empty) error
	TransferLeader(ctx context.Context, req *wire.TransferLeaderRequest, reply *wire.TransferLeaderResponse) error
}

// Config configures an Enforcer. All fields are required, except WAN, which is nil if federation is off.
type Config struct {
	call.Server
	LAN, WAN *gossip.Pool
	// Remote returns the pools that have servers of other datacenters.
	Remote func() []*gossip.Pool
	Raft   RaftOperator
	Access *access.ACLSystem
	// MayWriteNotes reports whether the Raft log can store entries that only Lictor knows: see fsm.FSM.MayWriteNotes.
	MayWriteNotes func() bool
	// AppliedIndex returns the index of the last log entry that this server has applied.
	AppliedIndex func() uint64

	Settings
}

// Settings are this server's security settings. Encryption is required on servers of a cluster; tests may leave it out.
type Settings struct {
	certificates.Settings
	Datacenters secureplan.Memory // how this server remembers other datacenters across a restart

	PlaintextDev bool       // the server runs with -dev, and has made no keys
	Source       netip.Addr // the source address of outgoing connections; the zero address means any
	// RotateKeysEvery returns encrypt_rotate_interval; 0 means never. It may be nil.
	RotateKeysEvery func() time.Duration

	// Encryption reports how the agents of this datacenter encrypt. It may take some
	// seconds.
	Encryption func(context.Context) ([]wire.EncryptionRow, error)
	// EncryptionOf is like Encryption, but asks only the agents for which wanted is true. The rows of the other agents are from their
	// gossip tags.
	EncryptionOf func(ctx context.Context, wanted func(*wire.EncryptionRow) bool) ([]wire.EncryptionRow, error)
	// LocalEncryption reports how this agent encrypts. It is required with Encryption.
	LocalEncryption func() wire.EncryptionRow
	// VerifyEncryption tests the ports of all agents of this datacenter, and returns a proof.Report
	// as JSON. It takes some seconds.
	VerifyEncryption func(context.Context) ([]byte, error)
}

// Enforcer has the methods that need several of the subpackages. It is safe for concurrent use.
type Enforcer struct {
	cfg      Config
	log      hclog.Logger
	logLimit loglimit.Limiter // limits log lines that callers can cause
	refusals *call.Refusals
	calls    *call.Methods

	Certificates *certificates.Issuer
	Keys         *gossipkeys.Manager
	Plan         *secureplan.Store
	Statements   *statements.Publisher

	collector *encryption.Collector // collects the self-reports of client agents, for a verification

	replacingCA      sync.Mutex               // held while Consul's CA is replaced
	consulCAWaitsFor atomic.Pointer[[]string] // the datacenters that still need Consul's CA
	primaryRotated   atomic.Bool              // during a takeover, the primary datacenter has replaced the root that this one signs below
	evictions        evictionLoop
	term             term // what this server has learned since it became the leader

	lastRevoked atomic.Pointer[revokedList] // cache of revokedFingerprint

	configuredCAs    atomic.Value // a string: see CheckConfiguredCAs
	newConfiguredCAs sleep.Signal
}

// New returns an Enforcer, and adds its methods to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Enforcer {
	if cfg.SeenStatement == nil {
		cfg.SeenStatement = func() *roster.Statement { return nil }
	}
	e := &Enforcer{cfg: cfg, log: cfg.Log, refusals: call.NewRefusals(cfg.Log), calls: calls}
	if cfg.Encryption != nil { // nil only in tests
		e.cfg.Encryption = func(ctx context.Context) ([]wire.EncryptionRow, error) { return e.withCALists(cfg.Encryption(ctx)) }
		e.cfg.EncryptionOf = func(ctx context.Context, wanted func(*wire.EncryptionRow) bool) ([]wire.EncryptionRow, error) {
			return e.withCALists(cfg.EncryptionOf(ctx, wanted))
		}
	}
	e.Certificates = certificates.New(certificates.Config{
		Server: cfg.Server, LAN: cfg.LAN, RaftServers: e.raftServers, Access: cfg.Access, MayWriteNotes: cfg.MayWriteNotes,
		AppliedIndex: cfg.AppliedIndex, Settings: cfg.Settings.Settings,
		LeaveBehind: func(ctx context.Context, lost wire.StatementRef, shown *wire.SignedStatement) (bool, error) {
			return e.Statements.LeaveBehind(ctx, lost, shown)
		},
	}, calls)
	e.Plan = secureplan.New(secureplan.Config{
		Server: cfg.Server, WAN: cfg.WAN, Remote: cfg.Remote, Access: cfg.Access, Memory: cfg.Datacenters,
		IsInvited: e.Certificates.IsInvited, NamesWithRows: e.Certificates.NamesWithRows, AutoEncrypt: cfg.AutoEncrypt,
	}, calls)
	e.Keys = gossipkeys.New(gossipkeys.Config{
		Server: cfg.Server, LAN: cfg.LAN, WAN: cfg.WAN, Access: cfg.Access, Plan: e.Plan, SeenStatement: cfg.SeenStatement,
		RefusesPlaintext: e.refusesPlaintext, ServersRefusingCA: e.serversRefusingCA, RotateEvery: cfg.RotateKeysEvery, Encryption: cfg.Encryption,
		Statement: func(ctx context.Context) (*roster.Statement, error) { return e.Statements.Current(ctx) },
		AwaitRemoteStatement: func(ctx context.Context, dc string, number uint64) (bool, error) {
			return e.Statements.AwaitRemote(ctx, dc, number)
		},
	}, calls)
	e.Statements = statements.New(statements.Config{
		Server: cfg.Server, LAN: cfg.LAN, WAN: cfg.WAN, TLS: cfg.TLS, Source: cfg.Source, Certificates: e.Certificates, Plan: e.Plan, Keys: e.Keys,
		RaftServers: e.raftServers, MayWriteNotes: cfg.MayWriteNotes,
	}, calls)
	e.collector = encryption.NewCollector(cfg.LAN, cfg.NodeID, e.log)
	for _, methods := range [][]call.Method{e.caMethods(), e.secureMethods(), e.encryptionMethods(), {e.revokeMethod(), e.evictMethod()}} {
		calls.Add(methods...)
	}
	e.Certificates.GuardMethods()
	e.CheckConfiguredCAs()
	return e
}

// refusesPlaintext reports whether this server accepts neither plaintext gossip nor callers without a
// certificate.
func (e *Enforcer) refusesPlaintext() bool {
	if e.cfg.LAN == nil { // only in tests
		return false
	}
	verifiesIncomingGossip, _ := e.cfg.LAN.Verifies()
	return verifiesIncomingGossip && e.cfg.TLS.RPC().VerifyIncoming
}

// raftServers returns the servers in the Raft configuration.
func (e *Enforcer) raftServers(ctx context.Context) ([]*wire.RaftServer, error) {
	var raft wire.RaftConfiguration
	err := e.cfg.Raft.RaftGetConfiguration(ctx, &wire.DCSpecificRequest{}, &raft)
	return raft.Servers, err
}
