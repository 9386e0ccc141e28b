package tokens

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"math"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/golang-lru/v2/simplelru"

	"lictor/agent/acl"
	"lictor/internal/memory"
	"lictor/rpc/wire"
)

// Values of acl.down_policy, which decides about rights while no server answers:
//   - "allow" and "deny" ignore the cache. A token gets the rights that a default policy of that name gives.
//   - Any other value, such as "extend-cache", keeps cached rights valid. A token that is not cached gets the default policy.
//   - "async-cache" in addition uses old rights while the servers are up, and refreshes them in the background.
//
// The recovery token keeps its rights under every down policy.
const (
	downAllow = "allow"
	downDeny  = "deny"
	downAsync = "async-cache"
)

// Values of acl.default_policy.
const (
	policyAllow = "allow"
	policyDeny  = "deny"
)

// How long a caller waits for the servers depends on the rights that it gets from the down policy. A caller that would be refused
// waits for the whole askTimeout, because the servers may be about to answer.
const (
	// cachedRightsWait is the wait before a caller gets its cached rights.
	cachedRightsWait = time.Second
	// permitWait is the wait before a caller gets rights that its token may not have. It is enough for servers at the other end of
	// the world, and shorter than the timeout of a DNS resolver.
	permitWait = 2 * time.Second
)

const (
	// maxSecret is the length of the longest token that is looked up. The servers refuse requests that are too long, and such a
	// refusal must not look like an outage.
	maxSecret = 4 << 10
	// entryBytes is the memory of a cache entry, without its secret and its rules.
	entryBytes = 512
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
	// Server means that this agent is a server. Unlike a client agent, a server does not permit everything if the servers that it
	// asks have no access control.
	Server bool

	RPC RPC
	// Unanswered reports whether an error of RPC means that no server has handled the call.
	Unanswered func(error) bool
	Slots      *Slots
	// DefaultPolicy is "allow", "deny", or "" for the default policy of the servers.
	DefaultPolicy string
	DownPolicy    string
	// TokenTTL, PolicyTTL and RoleTTL are how long an answer of the servers is cached.
	TokenTTL, PolicyTTL, RoleTTL time.Duration
	// MaxMemory is how many bytes the rights of tokens may take; their share of the agent's memory if it is 0.
	MaxMemory int
	Log       hclog.Logger
}

// Resolver finds the rights of a token by asking the servers, and caches the answers. It is for agents that do not have the tokens
// in their own state. It is safe for concurrent use.
//
// A token that was changed or deleted keeps its old rights until the shortest of the three TTLs has passed. It keeps them longer
// only while no server answers, and then acl.down_policy decides.
type Resolver struct {
	cfg         ResolverConfig
	lookupSlots acl.LookupSlots // see needsLookupSlot
	shared      acl.Shared      // lets the cached tokens share their rules

	mu            sync.Mutex                          // guards the fields below
	cache         *simplelru.LRU[string, *cacheEntry] // by secret
	memory        acl.Footprint                       // the memory that cache takes
	serversPolicy string                              // default policy of the servers; "" until they have sent it
	lookups       lookups
}

// cacheEntry has the rights of a token.
type cacheEntry struct {
	caller     *acl.Caller
	datacenter string    // the datacenter that knows the token; "" if none does
	until      time.Time // the end of the TTL, when the servers must be asked again
	expires    time.Time // when the token expires, which may be within the TTL; zero for never

	isRecovery bool // caller has the rights of the recovery token
}

// NewResolver returns a resolver that does not know any token yet. The caller calls Run.
func NewResolver(cfg ResolverConfig) *Resolver {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	cfg.MaxMemory = cmp.Or(cfg.MaxMemory, memory.Rights.Bytes())
	r := &Resolver{cfg: cfg, lookupSlots: acl.NewLookupSlots(), lookups: lookups{bySecret: map[string]*lookup{}}}
	r.cache, _ = simplelru.NewLRU(math.MaxInt, r.releaseMemoryLocked) // only MaxMemory limits it; a positive size causes no error
	r.lookups.base, r.lookups.cancel = context.WithCancel(context.Background())
	return r
}

// DefaultPolicy returns the policy that applies if no rule matches: "allow" or "deny".
func (r *Resolver) DefaultPolicy() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return cmp.Or(r.cfg.DefaultPolicy, r.serversPolicy, policyDeny)
}

// fallback returns the level of the default policy.
func (r *Resolver) fallback() acl.Level {
	if r.DefaultPolicy() == policyAllow {
		return acl.Write
	}
	return acl.Deny
}

// Resolve returns what the holder of a token may do. An empty secret means the anonymous token. The error is
// wire.ErrACLNotFound if the servers do not know the token, and one of wire.RefusedByLoad if a limit prevents the lookup.
//
// A token that is new to this agent first waits for a lookup slot, until ctx ends if necessary. After that, Resolve waits for the
// servers only for a limited time. If they do not answer, it returns no error, but the rights that the down policy gives: see
// callerWhileDown.
func (r *Resolver) Resolve(ctx context.Context, secret string) (*acl.Caller, error) {
	secret = cmp.Or(secret, wire.ACLAnonymousSecret)
	oldEntry, fresh := r.cached(secret)
	if fresh {
		metrics.IncrCounter([]string{"acl", "token", "cache_hit"}, 1)
		return oldEntry.caller, nil
	}
	metrics.IncrCounter([]string{"acl", "token", "cache_miss"}, 1)
	if oldEntry != nil && r.cfg.DownPolicy == downAsync {
		if c := r.Known(secret); c != nil {
			return c, nil
		}
	}
	holdsSlot := r.needsLookupSlot(secret, oldEntry)
	if holdsSlot {
		if err := r.awaitLookupSlot(ctx, secret); err != nil {
			return nil, err
		}
		if oldEntry, fresh = r.cached(secret); fresh { // another caller with this token was ahead in the queue
			r.lookupSlots.Release()
			return oldEntry.caller, nil
		}
	}
	l := r.startLookup(secret, oldEntry, holdsSlot)
	byDownPolicy, maxWait := r.callerWhileDown(secret, oldEntry)
	if l == nil { // the servers count as down
		return byDownPolicy, nil
	}
	select {
	case <-l.done:
		if l.answered {
			return l.caller, l.err
		}
		byDownPolicy, _ = r.callerWhileDown(secret, oldEntry)
		return byDownPolicy, nil
	case <-time.After(r.remainingWait(l, maxWait)):
		return byDownPolicy, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// remainingWait returns how much longer a caller waits for the lookup l. The wait ends when both of these are true:
//   - The servers have answered no lookup for maxWait. During an outage, that is true from the start.
//   - l has run for a fraction of maxWait. That gives the servers a chance to answer if they are back.
func (r *Resolver) remainingWait(l *lookup, maxWait time.Duration) time.Duration {
	return max(maxWait-r.silence(), maxWait/minWaitDivisor-time.Since(l.begun))
}

// Known returns what the holder of a token may do, without waiting. If the cache has no fresh rights, Known starts a lookup in
// the background, and returns the first of these that applies:
//   - the rights from the down policy, if the servers are down, or have not answered for as long as a caller would wait;
//   - the old rights from the cache, if the down policy is "async-cache", or if their TTL ended a moment ago;
//   - nil, which means that the caller must use Resolve.
//
// It also returns nil if the lookup would have to wait for a slot.
func (r *Resolver) Known(secret string) *acl.Caller {
	secret = cmp.Or(secret, wire.ACLAnonymousSecret)
	oldEntry, fresh := r.cached(secret)
	if fresh {
		return oldEntry.caller
	}
	holdsSlot := r.needsLookupSlot(secret, oldEntry)
	if holdsSlot && (len(secret) > maxSecret || !r.lookupSlots.TryAcquire()) {
		return nil
	}
	l := r.startLookup(secret, oldEntry, holdsSlot)
	byDownPolicy, maxWait := r.callerWhileDown(secret, oldEntry)
	switch {
	case l == nil, r.silence() >= maxWait:
		return byDownPolicy
	case oldEntry == nil:
		return nil
	case r.cfg.DownPolicy == downAsync, time.Since(oldEntry.until) < cachedRightsWait:
		return oldEntry.caller
	}
	return nil
}

// Last returns the cached holder of a token, even after the TTL, or nil. Use it to name the holder, never to decide about access.
func (r *Resolver) Last(secret string) *acl.Caller {
	if oldEntry, _ := r.cached(cmp.Or(secret, wire.ACLAnonymousSecret)); oldEntry != nil {
		return oldEntry.caller
	}
	return nil
}

// cached returns the cache entry of a token, or nil. The entry is fresh if its TTL has not passed. cached removes the entry if the
// token has expired, or if it has the rights of a recovery token that has been replaced.
func (r *Resolver) cached(secret string) (entry *cacheEntry, fresh bool) {
	now := time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	entry, found := r.cache.Get(secret)
	if !found {
		return nil, false
	}
	expired := !entry.expires.IsZero() && !now.Before(entry.expires)
	replaced := entry.isRecovery && !r.IsRecovery(secret)
	if expired || replaced {
		r.cache.Remove(secret)
		return nil, false
	}
	return entry, now.Before(entry.until)
}

// ask asks the servers for the rights of a token, and caches them. lastDC is the datacenter that knew the token the last time,
// or "". isRecovery says that the secret is this agent's recovery token. That token and the anonymous token get rights even if
// the servers do not know them.
//
// If the servers do not answer, or limit the rate, the old cache entry stays for the down policy. If they refuse the token,
// the entry is removed.
func (r *Resolver) ask(ctx context.Context, secret, lastDC string, isRecovery bool) (*acl.Caller, error) {
	defer metrics.MeasureSince([]string{"acl", "ResolveToken"}, time.Now())
	begun := time.Now() // the rights are at least as new as this
	grant, datacenter, err := r.findGrant(ctx, secret, lastDC)
	entry := &cacheEntry{datacenter: datacenter, isRecovery: isRecovery}
	ttl := r.cfg.TokenTTL
	switch {
	case err == nil:
		entry.caller, err = r.caller(grant, isRecovery)
		if err != nil {
			return nil, err
		}
		if len(grant.Token.Roles) > 0 {
			ttl = min(ttl, r.cfg.RoleTTL)
		}
		if len(grant.Policies) > 0 {
			ttl = min(ttl, r.cfg.PolicyTTL)
		}
		if t := grant.Token.ExpirationTime; t != nil {
			entry.expires = *t
		}
	case wire.WithoutACLs(err):
		entry.caller = r.callerWithoutACLs()
	case errors.Is(err, wire.ErrACLNotFound) && isRecovery:
		entry.caller = r.recoveryCaller()
	case errors.Is(err, wire.ErrACLNotFound) && secret == wire.ACLAnonymousSecret: // the cluster has no tokens yet
		entry.caller = acl.NewCaller(wire.ACLAnonymousAccessor, acl.Merge(r.fallback()))
		entry.caller.Anonymous = true
	case !r.isAnswer(ctx, err), wire.RefusedByLoad(err):
		return nil, err
	default:
		r.forget(secret)
		return nil, err
	}
	entry.caller.DecidedBy = r.cfg.Node
	entry.until = begun.Add(ttl)
	entry.caller.Until = entry.until
	if !entry.expires.IsZero() && entry.expires.Before(entry.until) {
		entry.caller.Until = entry.expires
	}
	r.remember(secret, entry)
	return entry.caller, nil
}

// caller returns the holder of a token. If the token is also the recovery token, the holder gets the recovery rights too.
func (r *Resolver) caller(grant *acl.Grant, isRecovery bool) (*acl.Caller, error) {
	if isRecovery {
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

// callerWithoutACLs returns the holder of any token while the servers have no access control. Like the servers, this agent then
// permits everything, unless its own default policy is "deny".
func (r *Resolver) callerWithoutACLs() *acl.Caller {
	if r.cfg.DefaultPolicy != policyDeny {
		c := *acl.Unrestricted()
		return &c
	}
	r.cfg.Log.Warn("the servers have no access control, so no token is valid, and this agent refuses requests; " +
		"set acl.enabled on the servers first")
	c := acl.NewCaller(wire.ACLAnonymousAccessor, acl.Merge(acl.Deny))
	c.Anonymous = true
	return c
}

func (r *Resolver) remember(secret string, entry *cacheEntry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cache.Remove(secret) // Add would not release the memory of the old entry
	r.cache.Add(secret, entry)
	r.memory.Add(entry.caller.Rules())
	r.memory.Bytes += entryBytes + len(secret)
	for r.memory.Bytes > r.cfg.MaxMemory && r.cache.Len() > 1 {
		r.cache.RemoveOldest()
	}
}

// releaseMemoryLocked is called for each entry that leaves the cache.
func (r *Resolver) releaseMemoryLocked(secret string, entry *cacheEntry) {
	r.memory.Remove(entry.caller.Rules())
	r.memory.Bytes -= entryBytes + len(secret)
}

func (r *Resolver) forget(secret string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cache.Remove(secret)
}

// callerWhileDown applies the down policy. It returns the rights of a token for the case that no server answers, and how long to
// wait for an answer first. oldEntry is the cache entry of the token, or nil.
func (r *Resolver) callerWhileDown(secret string, oldEntry *cacheEntry) (*acl.Caller, time.Duration) {
	extendsCache := r.cfg.DownPolicy != downAllow && r.cfg.DownPolicy != downDeny
	switch {
	case r.IsRecovery(secret) && oldEntry == nil:
		return r.recoveryCaller(), cachedRightsWait
	case r.IsRecovery(secret), oldEntry != nil && extendsCache:
		return oldEntry.caller, cachedRightsWait
	}
	level := r.fallback()
	switch r.cfg.DownPolicy {
	case downAllow:
		level = acl.Write
	case downDeny:
		level = acl.Deny
	}
	c := acl.NewCaller(primaryDown, acl.Merge(level))
	c.DecidedBy, c.Unknown, c.Until = r.cfg.Node, true, time.Now()
	if level == acl.Deny {
		return c, askTimeout
	}
	return c, permitWait
}

// primaryDown is the accessor ID of a token that no server could resolve. Existing tools know this name.
const primaryDown = "primary-dc-down"

// IsRecovery reports whether secret is the agent's recovery token.
func (r *Resolver) IsRecovery(secret string) bool {
	recoveryToken, _ := r.cfg.Slots.For(Recovery)
	return recoveryToken != "" && subtle.ConstantTimeCompare([]byte(recoveryToken), []byte(secret)) == 1
}

// recoveryCaller returns the holder of the recovery token, for the case that the servers do not know that token.
func (r *Resolver) recoveryCaller() *acl.Caller {
	return RecoveryCaller(r.cfg.Node, r.fallback())
}

// RecoveryCaller returns the holder of the recovery token of a node's agent. It may operate this
// agent, and see all nodes. fallback is the level of the default policy: see acl.Merge.
func RecoveryCaller(node string, fallback acl.Level) *acl.Caller {
	c := acl.NewCaller("agent-recovery:"+node, acl.Merge(fallback, recoveryRules(node)))
	c.DecidedBy, c.Until = node, time.Now() // the agent may get another recovery token at any time
	return c
}

func recoveryRules(node string) []acl.Rule {
	return []acl.Rule{
		{Resource: acl.Agent, Name: node, Level: acl.Write, Policy: string(Recovery)},
		{Resource: acl.Node, Prefix: true, Level: acl.Read, Policy: string(Recovery)},
	}
}
