// Package access is the servers' side of access control: it writes and reads tokens, policies, roles and auth
// methods in the state, copies them between datacenters, and finds the rules behind a secret. What rules permit
// is decided by package acl, and the tokens that an agent uses or asks servers about are in acl/tokens.
//
// Without access control, the methods answer wire.ErrACLDisabled. The texts of many errors are known to
// existing clients.
package access

import (
	"context"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/loglimit"
	"lictor/rpc/flight"
)

// Config configures Control. All fields are required.
type Config struct {
	call.Server
	Settings Settings
}

// Settings has the settings of access control by tokens. The zero value turns it off.
type Settings struct {
	Enabled bool
	// Default counts where no rule decides: acl.Write permits, and every other level denies.
	Default acl.Level
	// Down is what client agents do while no server answers; only shown to callers.
	Down string
	// ListKeys is acl.enable_key_list_policy: lists of keys need a right of their own.
	ListKeys bool
	// Node is the name of this agent, for denials.
	Node string
	// Report gets all decisions in report mode. It may be nil.
	Report *acl.Report
	// AgentCaller returns the rights of a secret that only this agent knows, or nil if the secret is none.
	// It may be nil.
	AgentCaller func(secret string) *acl.Caller
	// PrimaryDatacenter is where the policies, roles and global tokens come from. "" means this one.
	PrimaryDatacenter string
	// Primary finds the rights of a token in the primary datacenter. It is required in others that do
	// not copy tokens.
	Primary func(ctx context.Context, secret string) (*acl.Caller, error)
	// PrimaryKnown is like Primary, but never waits. It returns nil if it cannot tell. It may be nil.
	PrimaryKnown func(secret string) *acl.Caller
	// ReplicateTokens is acl.enable_token_replication. Without it, there are no local tokens.
	ReplicateTokens bool
	// ReplicationToken returns the token for the primary datacenter. It may be nil.
	ReplicationToken func() string
	// InitialManagement is a secret for which the leader makes a management token.
	InitialManagement string
	// NoBootstrap is acl.msp_disable_bootstrap: callers get no management token.
	NoBootstrap bool
	// ResetFile is the path of the file BootstrapResetFile. It is "" if the agent has no data
	// directory.
	ResetFile string
}

// Control is the access control of one server. Its methods are safe for concurrent use after AddTo.
type Control struct {
	cfg         Config
	log         hclog.Logger
	logLimit    loglimit.Limiter // limits log lines that callers can cause
	calls       *call.Methods
	callers     callers
	shared      acl.Shared   // rules of tokens
	knownTokens atomic.Int64 // since the last call of Measure
	// changing has a value while a request changes tokens, policies or roles (see changes).
	changing    chan struct{}
	authMethods authMethods
	learning    flight.Group[string, bool] // tokens about which the leader, or the primary datacenter, is being asked
	guesses     acl.Guesses                // unknown tokens about which the primary datacenter was asked
	copying     copying                    // from the primary datacenter, on the leader of another one
}

// New returns the access control of a server. It starts no goroutines.
func New(cfg Config) *Control {
	e := &Control{cfg: cfg, log: cfg.Log, changing: make(chan struct{}, 1)}
	e.callers.known, e.callers.limit = map[string]*resolvedCaller{}, maxCallers
	e.authMethods.known = map[string]*authMethod{}
	return e
}

// AddTo adds the methods to those of the server. No other method may be called before.
func (e *Control) AddTo(calls *call.Methods) {
	e.calls = calls
	calls.Add(e.methods()...)
}

// Measure reports the count of what happens with nearly every request. It must be called regularly.
func (e *Control) Measure() {
	metrics.IncrCounter([]string{"acl", "token", "cache_hit"}, float32(e.knownTokens.Swap(0)))
}

// Enabled reports whether there is access control.
func (e *Control) Enabled() bool { return e.cfg.Settings.Enabled }
