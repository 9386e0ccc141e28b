// Package access is the servers' side of access control. It stores tokens, policies, roles and auth methods, replicates them
// between datacenters, and resolves the secret of a token to its rules. Package acl decides what the rules permit. Package
// acl/tokens has an agent's own tokens, and the token cache of client agents.
// In report mode (acl.mode = "report"), access control records its decisions, and enforces only those about the resource acl.
// datacenters.go explains the primary datacenter, and local and global tokens.
//
// If access control is off, the RPC methods return wire.ErrACLDisabled. Existing clients depend on the texts of many errors.
package access

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/internal/flight"
	"lictor/internal/limit/loglimit"
	"lictor/internal/memory"
)

// Config configures an ACLSystem. All fields but Query are required.
type Config struct {
	call.Server
	Settings Settings
	// Query sends a gossip query to the LAN pool. It is nil if there are no agents to ask for their needs.
	Query func(name string, payload []byte) error
	// MayWriteNotes reports whether the Raft log can store entries that only Lictor knows: see fsm.FSM.MayWriteNotes.
	MayWriteNotes func() bool
	// Migrate returns the current store without the objects of earlier builds, or nil when ctx has ended: see oldformat.Migration.
	Migrate func(ctx context.Context) *state.Store
}

// Settings has the settings of access control by tokens. The zero value turns it off.
type Settings struct {
	Enabled bool
	// Default applies if no rule matches: acl.Write permits, and every other level denies.
	Default acl.Level
	// Down is the policy of client agents while no server answers, and the TTLs are how long client agents cache an answer. This
	// server does not apply these settings. It only reports them, and hands them to new client agents.
	Down                         string
	TokenTTL, PolicyTTL, RoleTTL time.Duration
	// ListKeys is acl.enable_key_list_policy: lists of keys need a right of their own.
	ListKeys bool
	// Node is the name of this agent. It appears in denials.
	Node string
	// Report gets all decisions in report mode. It may be nil.
	Report *acl.Report
	// AgentCaller returns the rights of a secret that only this agent knows, or nil for any other secret. The field may be nil.
	AgentCaller func(secret string) *acl.Caller
	// PrimaryDatacenter is where the policies, roles and global tokens come from. "" means this datacenter.
	PrimaryDatacenter string
	// Primary resolves a token in the primary datacenter. It is required in a secondary datacenter that does not replicate tokens.
	Primary func(ctx context.Context, secret string) (*acl.Caller, error)
	// PrimaryKnown is like Primary, but never waits: it returns nil if the answer is not cached. The field may be nil.
	PrimaryKnown func(secret string) *acl.Caller
	// ReplicateTokens is acl.enable_token_replication. Without it, there are no local tokens.
	ReplicateTokens bool
	// ReplicationToken returns the token for replication requests to the primary datacenter. The field may be nil.
	ReplicationToken func() string
	// InitialManagement is a secret for which the leader makes a management token.
	InitialManagement string
	// NoBootstrap is acl.msp_disable_bootstrap: ACL.BootstrapTokens is refused.
	NoBootstrap bool
	// ResetFile is the path of the file BootstrapResetFile. It is "" if the agent has no data
	// directory.
	ResetFile string
}

// ACLSystem is the access control of one server. Its methods are safe for concurrent use after AddTo.
type ACLSystem struct {
	cfg       Config
	log       hclog.Logger
	logLimit  loglimit.Limiter // limits log lines that callers can cause
	calls     *call.Methods
	callers   callerCache
	waiters   waiters
	shared    acl.Shared   // lets tokens share their rules in memory
	cacheHits atomic.Int64 // since the last call of Measure
	// writeLock holds a value while a request changes tokens, policies or roles (see serialized).
	writeLock    chan struct{}
	authMethods  authMethods
	tokenLookups flight.Group[string, bool] // running lookups of unknown tokens at the leader or the primary datacenter
	replication  replicationState           // used on the leader of a secondary datacenter
	needsRounds  sync.Map                   // of *needsRound, by ID: the reports that wait for the needs of agents

	// In a secondary datacenter with token replication:
	lookupSlots   acl.LookupSlots                // see needsLookupSlot
	queuedLookups flight.Group[string, struct{}] // lookups that wait for a slot or hold one, by secret
	primaryIsDown atomic.Bool                    // the primary datacenter has not answered the last lookup

	// While this server is behind the leader:
	callersFromLeader callerCache                       // caches the leader's answers
	leaderLookups     flight.Group[string, *acl.Caller] // running lookups at the leader
}

// New returns the access control of a server. It starts no goroutines.
func New(cfg Config) *ACLSystem {
	e := &ACLSystem{cfg: cfg, log: cfg.Log, writeLock: make(chan struct{}, 1), lookupSlots: acl.NewLookupSlots()}
	e.callers.known, e.callers.limit = map[string]*resolvedCaller{}, memory.LocalRights.Bytes()
	e.callersFromLeader.known, e.callersFromLeader.limit = map[string]*resolvedCaller{}, memory.LeaderRights.Bytes()
	e.authMethods.known = map[string]*authMethod{}
	return e
}

// AddTo registers the RPC methods of access control with the server. It must be called before any other method of e.
func (e *ACLSystem) AddTo(calls *call.Methods) {
	e.calls = calls
	calls.Add(e.methods()...)
}

// Measure reports the token cache hits as a metric. They are counted in batches, because nearly every request has one. Measure
// must be called regularly.
func (e *ACLSystem) Measure() {
	metrics.IncrCounter([]string{"acl", "token", "cache_hit"}, float32(e.cacheHits.Swap(0)))
}

// InReportMode reports whether acl.mode is "report".
func (e *ACLSystem) InReportMode() bool { return e.cfg.Settings.Report.Observer() != nil }

// Enabled reports whether access control is on.
func (e *ACLSystem) Enabled() bool { return e.cfg.Settings.Enabled }
