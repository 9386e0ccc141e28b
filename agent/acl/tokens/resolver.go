package tokens

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// Values of acl.down_policy. With all others, the last known rights of a token stay valid while no
// server answers. With downAsync, they also stay valid until a server has answered.
const (
	downAllow = "allow"
	downDeny  = "deny"
	downAsync = "async-cache"
)

const policyAllow = "allow"

// How long a caller waits for the servers depends on what the down policy gives it.
const (
	// knownWait is for the rights that the token had before.
	knownWait = time.Second
	// permitWait is for rights that the token may not have. It is enough for servers at the other end
	// of the world, and less than a DNS resolver waits.
	permitWait = 2 * time.Second
	// Nobody is refused before askTimeout, because the servers may be about to answer.
)

const (
	// maxSecret is the length of the longest token that the servers are asked about. They refuse
	// requests that are too long, and that must not look as if they were away.
	maxSecret = 4 << 10
	// maxMemory is how many bytes the rights of tokens may take.
	maxMemory = 64 << 20
	// knownBytes is what a token takes besides its text and rules.
	knownBytes = 512
)

// RPC calls a method of a server.
type RPC interface {
	Call(ctx context.Context, method string, args, reply any) error
}

// ResolverConfig has what NewResolver needs.
type ResolverConfig struct {
	Node, Datacenter string
	// Ask has the datacenters whose servers may know a token, in order.
	Ask []string
	// Server means that this agent is a server. It never follows servers without access control.
	Server bool

	RPC RPC
	// Unanswered reports whether an error of RPC means that no server has handled the call.
	Unanswered func(error) bool
	Slots      *Slots
	// DefaultPolicy is "allow", "deny", or "" for that of the servers.
	DefaultPolicy string
	DownPolicy    string
	// TokenTTL, PolicyTTL and RoleTTL are how long an answer of the servers counts.
	TokenTTL, PolicyTTL, RoleTTL time.Duration
	// MaxMemory is how many bytes the rights of tokens may take; 64 MiB if it is 0.
	MaxMemory int
	Log       hclog.Logger
}

// Resolver finds out what the holder of a token may do, by asking the servers. It is for agents
// that do not have the tokens in their own state. It is safe for concurrent use.
//
// A token that was changed or deleted has its old rights until the shortest of the three TTLs is
// over, and longer only while no server answers. Then acl.down_policy decides.
type Resolver struct {
	cfg     ResolverConfig
	guesses acl.Guesses
	shared  acl.Shared // rules of tokens

	mu            sync.Mutex // guards the fields below
	known         map[string]*known
	memory        acl.Footprint // of known
	serversPolicy string        // default policy of the servers; "" if they have not said it yet
	questions     questions
}

// known has the rights of a token.
type known struct {
	caller  *acl.Caller
	from    string    // the datacenter that knows the token; "" if none does
	until   time.Time // when the servers must be asked again
	expires time.Time // when the token ends, even before until; zero if it does not
	used    time.Time
}

// NewResolver returns a resolver that does not know any token yet. The caller calls Run.
func NewResolver(cfg ResolverConfig) *Resolver {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	cfg.MaxMemory = cmp.Or(cfg.MaxMemory, maxMemory)
	r := &Resolver{cfg: cfg, known: map[string]*known{}, questions: questions{open: map[string]*question{}}}
	r.questions.base, r.questions.cancel = context.WithCancel(context.Background())
	return r
}

// DefaultPolicy returns what counts for a token without a rule: "allow" or "deny".
func (r *Resolver) DefaultPolicy() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return cmp.Or(r.cfg.DefaultPolicy, r.serversPolicy, downDeny)
}

// fallback returns the level of the default policy.
func (r *Resolver) fallback() acl.Level {
	if r.DefaultPolicy() == policyAllow {
		return acl.Write
	}
	return acl.Deny
}

// Resolve returns what the holder of a token may do. An empty secret means the anonymous token.
// The error is wire.ErrACLNotFound if the servers do not know the token, and wire.ErrRateLimited
// if there were too many unknown ones.
//
// Resolve waits for the servers, but not for long: see otherwise.
func (r *Resolver) Resolve(ctx context.Context, secret string) (*acl.Caller, error) {
	secret = cmp.Or(secret, wire.ACLAnonymousSecret)
	old, fresh := r.lookup(secret)
	if fresh {
		metrics.IncrCounter([]string{"acl", "token", "cache_hit"}, 1)
		return old.caller, nil
	}
	metrics.IncrCounter([]string{"acl", "token", "cache_miss"}, 1)
	if old != nil && r.cfg.DownPolicy == downAsync {
		if c := r.Known(secret); c != nil {
			return c, nil
		}
	}
	q, err := r.question(secret, old)
	if err != nil {
		return nil, err
	}
	caller, patience := r.otherwise(secret, old)
	if q == nil {
		return caller, nil
	}
	select {
	case <-q.done:
		if q.answered {
			return q.caller, q.err
		}
		caller, _ = r.otherwise(secret, old)
		return caller, nil
	case <-time.After(max(patience-r.silence(), patience/leastWait-time.Since(q.begun))):
		return caller, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Known returns what the holder of a token may do, as far as that is known now. It never waits. If
// the rights are old, it asks the servers for new ones and returns the old ones in the meantime. It
// returns nil if only Resolve can tell.
func (r *Resolver) Known(secret string) *acl.Caller {
	secret = cmp.Or(secret, wire.ACLAnonymousSecret)
	old, fresh := r.lookup(secret)
	if fresh {
		return old.caller
	}
	q, err := r.question(secret, old)
	if err != nil {
		return nil
	}
	caller, patience := r.otherwise(secret, old)
	switch {
	case q == nil, r.silence() >= patience:
		return caller
	case old != nil:
		return old.caller
	}
	return nil
}

// Last returns the holder of a token as the servers have last described him, however long ago, or nil. It is
// for naming him, not for decisions.
func (r *Resolver) Last(secret string) *acl.Caller {
	if old, _ := r.lookup(cmp.Or(secret, wire.ACLAnonymousSecret)); old != nil {
		return old.caller
	}
	return nil
}

// lookup returns what is known of a token, or nil. It is fresh if the servers need not be asked again
// yet. lookup forgets tokens that have expired.
func (r *Resolver) lookup(secret string) (k *known, fresh bool) {
	now := time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	k = r.known[secret]
	if k == nil {
		return nil, false
	}
	if !k.expires.IsZero() && !now.Before(k.expires) {
		r.dropLocked(secret)
		return nil, false
	}
	k.used = now
	return k, now.Before(k.until)
}

// ask asks the servers for the rights of a token, and remembers them. from is the datacenter that
// knew the token the last time, or "".
func (r *Resolver) ask(ctx context.Context, secret, from string, recovery bool) (*acl.Caller, error) {
	defer metrics.MeasureSince([]string{"acl", "ResolveToken"}, time.Now())
	begun := time.Now() // the rights are at least as new as this
	grant, from, err := r.grant(ctx, secret, from)
	k, ttl := &known{from: from, used: begun}, r.cfg.TokenTTL
	switch {
	case err == nil:
		if k.caller, err = r.caller(grant, recovery); err != nil {
			return nil, err
		}
		if len(grant.Token.Roles) > 0 {
			ttl = min(ttl, r.cfg.RoleTTL)
		}
		if len(grant.Policies) > 0 {
			ttl = min(ttl, r.cfg.PolicyTTL)
		}
		if t := grant.Token.ExpirationTime; t != nil {
			k.expires = *t
		}
	case wire.WithoutACLs(err):
		k.caller = r.withoutServers()
	case errors.Is(err, wire.ErrACLNotFound) && recovery:
		k.caller = r.recoveryCaller()
	case errors.Is(err, wire.ErrACLNotFound) && secret == wire.ACLAnonymousSecret: // the cluster has no tokens yet
		k.caller = acl.NewCaller(wire.ACLAnonymousAccessor, acl.Merge(r.fallback()))
		k.caller.Anonymous = true
	case !r.isAnswer(ctx, err), errors.Is(err, wire.ErrRateLimited):
		return nil, err
	default:
		r.forget(secret)
		return nil, err
	}
	k.caller.DecidedBy, k.until = r.cfg.Node, begun.Add(ttl)
	r.remember(secret, k)
	return k.caller, nil
}

// caller returns the holder of a token. The holder of the recovery token has its rights, too.
func (r *Resolver) caller(grant *acl.Grant, recovery bool) (*acl.Caller, error) {
	if recovery {
		p := &wire.ACLPolicy{Name: string(Recovery)}
		for _, rule := range recoveryRules(r.cfg.Node) {
			p.Rules += rule.String() + "\n"
		}
		grant.Policies = append(grant.Policies, p)
	}
	grant.Shared = &r.shared
	rules, err := grant.Merge(r.cfg.Datacenter, r.fallback())
	if err != nil {
		return nil, err
	}
	c := acl.NewCaller(grant.Token.AccessorID, rules)
	c.Description, c.Created = grant.Token.Description, grant.Token.CreateTime
	c.Policies, c.Roles = grant.Token.Policies, grant.Token.Roles
	c.Anonymous = grant.Token.AccessorID == wire.ACLAnonymousAccessor
	return c, nil
}

// withoutServers returns the holder of any token while the servers have no access control. This
// agent follows them, unless its own configuration says "deny".
func (r *Resolver) withoutServers() *acl.Caller {
	if r.cfg.DefaultPolicy != downDeny {
		c := *acl.Unrestricted()
		return &c
	}
	r.cfg.Log.Warn("the servers have no access control, so no token is valid, and this agent refuses requests; set acl.enabled on the servers first")
	c := acl.NewCaller(wire.ACLAnonymousAccessor, acl.Merge(acl.Deny))
	c.Anonymous = true
	return c
}

func (r *Resolver) remember(secret string, k *known) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.dropLocked(secret)
	r.known[secret] = k
	r.memory.Add(k.caller.Rules())
	r.memory.Bytes += knownBytes + len(secret)
	for r.memory.Bytes > r.cfg.MaxMemory && len(r.known) > 1 {
		r.dropLocked(r.leastUsedLocked(secret))
	}
}

// leastUsedLocked returns the one of some tokens that was not used for the longest time. It never
// returns keep.
func (r *Resolver) leastUsedLocked(keep string) (least string) {
	looked := 0
	for s, k := range r.known { // in random order
		if s != keep && (least == "" || k.used.Before(r.known[least].used)) {
			least = s
		}
		if looked++; looked == 8 && least != "" {
			break
		}
	}
	return least
}

func (r *Resolver) dropLocked(secret string) {
	if old := r.known[secret]; old != nil {
		r.memory.Remove(old.caller.Rules())
		r.memory.Bytes -= knownBytes + len(secret)
		delete(r.known, secret)
	}
}

func (r *Resolver) forget(secret string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.dropLocked(secret)
}

// otherwise returns what the holder of a token may do if no server answers, and how long to wait for
// an answer before that counts. old is what was known of the token, or nil.
func (r *Resolver) otherwise(secret string, old *known) (*acl.Caller, time.Duration) {
	switch {
	case r.IsRecovery(secret) && old == nil:
		return r.recoveryCaller(), knownWait
	case r.IsRecovery(secret), old != nil && r.cfg.DownPolicy != downAllow && r.cfg.DownPolicy != downDeny:
		return old.caller, knownWait
	}
	level := r.fallback()
	switch r.cfg.DownPolicy {
	case downAllow:
		level = acl.Write
	case downDeny:
		level = acl.Deny
	}
	c := acl.NewCaller(primaryDown, acl.Merge(level))
	c.DecidedBy, c.Unknown = r.cfg.Node, true
	if level == acl.Deny {
		return c, askTimeout
	}
	return c, permitWait
}

// primaryDown stands for the accessor of a token that no server could tell. Existing tools know
// this name.
const primaryDown = "primary-dc-down"

// IsRecovery reports whether secret is the agent's recovery token.
func (r *Resolver) IsRecovery(secret string) bool {
	recovery, _ := r.cfg.Slots.For(Recovery)
	return recovery != "" && subtle.ConstantTimeCompare([]byte(recovery), []byte(secret)) == 1
}

// recoveryCaller returns the holder of the recovery token, if this is not a token of the cluster.
func (r *Resolver) recoveryCaller() *acl.Caller {
	return RecoveryCaller(r.cfg.Node, r.fallback())
}

// RecoveryCaller returns the holder of the recovery token of a node's agent. It may operate this
// agent, and see all nodes. See acl.Merge for fallback.
func RecoveryCaller(node string, fallback acl.Level) *acl.Caller {
	c := acl.NewCaller("agent-recovery:"+node, acl.Merge(fallback, recoveryRules(node)))
	c.DecidedBy = node
	return c
}

func recoveryRules(node string) []acl.Rule {
	return []acl.Rule{
		{Resource: acl.Agent, Name: node, Level: acl.Write, Policy: string(Recovery)},
		{Resource: acl.Node, Prefix: true, Level: acl.Read, Policy: string(Recovery)},
	}
}
