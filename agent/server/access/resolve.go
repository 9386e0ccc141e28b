package access

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file resolves the secret of a token to its rights. Usually the answer comes from a cache or from this server's state. For a
// secret that this server does not know, it asks the leader or the primary datacenter. A server whose log lags behind the leader's
// does not trust its own state: see resolve_at_leader.go.
//
// In report mode (acl.mode = "report"), requests are evaluated but not refused. Report.Watch then returns a caller whose decisions are
// recorded. It has nothing to do with a WatchSet.

// Authorize returns what the holder of a token may do. It returns wire.ErrACLNotFound if there is
// no such token. Without access control, everybody may do everything.
func (e *ACLSystem) Authorize(ctx context.Context, secret string) (*acl.Caller, error) {
	return e.Caller(ctx, nil, secret)
}

// Known is like Authorize, for callers that cannot wait. It returns nil if this server would have to ask another server.
func (e *ACLSystem) Known(secret string) *acl.Caller {
	if !e.Enabled() {
		return acl.Unrestricted()
	}
	mustAskLeader := e.leaderToAsk(nil, secret) != ""
	if mustAskLeader {
		return nil
	}
	if c, err := e.resolveCached(e.cfg.State(), nil, secret); err == nil {
		return c
	}
	if cachedFromPrimary := e.cfg.Settings.PrimaryKnown; cachedFromPrimary != nil && e.lacksGlobalTokens() {
		if c := cachedFromPrimary(secret); c != nil {
			return e.cfg.Settings.Report.Watch(c)
		}
	}
	return nil
}

// Caller is like Authorize. It adds channels to ws that are closed when the token may have
// changed. For all other changes of its rights, see call.Watch.
func (e *ACLSystem) Caller(ctx context.Context, ws state.WatchSet, secret string) (*acl.Caller, error) {
	if !e.Enabled() {
		return acl.Unrestricted(), nil
	}
	if report := e.cfg.Settings.Report; ws != nil && report != nil {
		ws.Add(report.Toggled())
	}
	if leader := e.leaderToAsk(ws, secret); leader != "" {
		if c, decided, err := e.callerAtLeader(ctx, ws, leader, secret); decided {
			return c, err
		}
	}
	c, err := e.resolveCached(e.cfg.State(), ws, secret)
	if errors.Is(err, wire.ErrACLNotFound) && e.awaitInitialManagement(ctx, secret) {
		c, err = e.resolveCached(e.cfg.State(), ws, secret)
	}
	if errors.Is(err, wire.ErrACLNotFound) {
		c, err = e.resolveElsewhere(ctx, ws, secret)
	}
	if errors.Is(err, wire.ErrACLNotFound) && !e.Secondary() && !bootstrapped(e.cfg.State()) {
		return nil, wire.ErrACLNotBootstrapped
	}
	return c, err
}

// resolveCached returns the rights of a token from the cache, or else from this server's state, and marks the token as used. An
// empty secret means the anonymous token. A secret that only this agent knows gets its rights from Settings.AgentCaller.
func (e *ACLSystem) resolveCached(s *state.Store, ws state.WatchSet, secret string) (*acl.Caller, error) {
	if secret == "" {
		secret = wire.ACLAnonymousSecret
	} else if agentCaller := e.cfg.Settings.AgentCaller; agentCaller != nil {
		if c := agentCaller(secret); c != nil {
			return c, nil
		}
	}
	entry := e.callers.get(secret)
	if entry != nil && entry.valid(s.ID()) {
		e.cacheHits.Add(1)
	} else {
		metrics.IncrCounter([]string{"acl", "token", "cache_miss"}, 1)
		var err error
		entry, err = e.resolve(s, secret)
		if err != nil {
			return nil, err
		}
		e.callers.put(secret, entry)
	}
	if !entry.used.Load() { // a load is cheap, but a store invalidates the cache line on other CPUs
		entry.used.Store(true)
	}
	ws.AddAll(entry.watches)
	return e.cfg.Settings.Report.Watch(entry.caller), nil
}

// resolve reads a token with its roles and policies, and returns a new entry for the cache.
func (e *ACLSystem) resolve(s *state.Store, secret string) (*resolvedCaller, error) {
	defer metrics.MeasureSince([]string{"acl", "ResolveToken"}, time.Now())
	ws := state.NewWatchSet()
	_, token := s.ACLTokenBySecret(ws, secret)
	if token == nil && isServersToken(s, ws, secret) {
		// During a takeover, Consul's servers call with a secret that belongs to no stored token. It has all rights.
		token = &wire.ACLToken{
			AccessorID: state.ManagementToken, SecretID: secret, Local: true, Policies: []wire.ACLLink{{ID: wire.ACLManagementPolicy}},
		}
	}
	anonymous := secret == wire.ACLAnonymousSecret
	isLocal := token != nil && token.Local
	if e.lacksGlobalTokens() && !isLocal {
		// Only the primary datacenter can tell. The state may still have the global token from a time when tokens were
		// replicated, but that copy may have rights that the token has lost.
		return nil, wire.ErrACLNotFound
	}
	switch {
	case token == nil && anonymous:
		// The leader has not made the anonymous token yet.
		token = &wire.ACLToken{AccessorID: wire.ACLAnonymousAccessor, SecretID: secret}
	case token == nil || token.Expired(time.Now()):
		return nil, wire.ErrACLNotFound
	}
	links := state.NewWatchSet()
	grant := e.grantOf(s, links, token, "")
	c, err := e.callerOf(grant)
	if err != nil {
		return nil, err
	}
	entry := &resolvedCaller{caller: c, grant: grant, store: s.ID(), watches: ws, changed: append(ws.Channels(), links.Channels()...)}
	c.Follow = func(scope acl.Scope) (<-chan struct{}, func()) { return e.follow(secret, c, scope) }
	if token.ExpirationTime != nil {
		entry.expires, c.Until = *token.ExpirationTime, *token.ExpirationTime
	}
	return entry, nil
}

// isServersToken reports whether a secret is the one with which Consul's servers call each other during a takeover.
func isServersToken(s *state.Store, ws state.WatchSet, secret string) bool {
	serversSecret, _ := s.ServersToken(ws)
	return serversSecret != "" && subtle.ConstantTimeCompare([]byte(secret), []byte(serversSecret)) == 1
}

// callerOf returns a Caller with the merged rules of a grant.
func (e *ACLSystem) callerOf(grant *acl.Grant) (*acl.Caller, error) {
	token := grant.Token
	rules, err := grant.Merge(e.cfg.Datacenter, e.cfg.Settings.Default)
	if err != nil {
		return nil, fmt.Errorf("%w: the rules of token %s cannot be read, so it permits nothing: %w",
			wire.ErrPermissionDenied, token.AccessorID, err)
	}
	c := acl.NewCaller(token.AccessorID, rules)
	c.Description, c.Created = token.Description, token.CreateTime
	c.Anonymous, c.DecidedBy = token.SecretID == wire.ACLAnonymousSecret, e.cfg.Settings.Node
	return c, nil
}

// grantOf returns a token with its roles and policies. It leaves out the role or policy with the ID excludedID, which may be "".
func (e *ACLSystem) grantOf(s *state.Store, ws state.WatchSet, token *wire.ACLToken, excludedID string) *acl.Grant {
	grant := &acl.Grant{Token: token, Shared: &e.shared}
	policies := token.Policies
	for _, link := range token.Roles {
		if _, role := s.ACLRole(ws, link.ID); role == nil {
			grant.Missing = append(grant.Missing, link.ID)
		} else if role.ID != excludedID {
			grant.Roles = append(grant.Roles, role)
			policies = append(policies[:len(policies):len(policies)], role.Policies...)
		}
	}
	for _, link := range policies {
		if _, policy := s.ACLPolicy(ws, link.ID); policy == nil {
			grant.Missing = append(grant.Missing, link.ID)
		} else if policy.ID != excludedID {
			grant.Policies = append(grant.Policies, policy)
		}
	}
	return grant
}

// resolveElsewhere looks for a token that this server does not have. It tries these steps in order:
//
//  1. A follower asks the leader, because a very new token may have reached only the leader.
//  2. A server of a secondary datacenter asks the primary, because a global token may exist only there.
//  3. In report mode, the token gets the rights of the anonymous token. That also holds if a limit has prevented the lookup.
func (e *ACLSystem) resolveElsewhere(ctx context.Context, ws state.WatchSet, secret string) (c *acl.Caller, err error) {
	if e.lacksGlobalTokens() { // the leader has no global tokens either, so only the primary datacenter is asked
		c, err = e.resolveInPrimary(ctx, secret)
	} else if err = e.lookUpInTurn(ctx, secret); err == nil {
		c, err = e.resolveCached(e.cfg.State(), ws, secret)
	}
	isLimited := errors.Is(err, wire.ErrRateLimited) || errors.Is(err, wire.ErrBusy)
	if (errors.Is(err, wire.ErrACLNotFound) || isLimited) && e.InReportMode() {
		return e.resolveAsAnonymous(ctx, ws)
	}
	return c, err
}

// lookUp asks the leader for a token, and then the primary datacenter. It returns nil once the token is in this server's state, and
// wire.ErrACLNotFound if neither has the token.
func (e *ACLSystem) lookUp(ctx context.Context, secret string) error {
	exists, err := e.leaderHasToken(ctx, secret)
	if err == nil && !exists && e.Secondary() {
		exists, err = e.tokenLookups.Do(ctx, "primary "+secret, func() (bool, error) { return e.awaitTokenFromPrimary(secret) })
	}
	if err == nil && !exists {
		return wire.ErrACLNotFound
	}
	return err
}

// resolveAsAnonymous returns a caller that has the rights of the anonymous token, and is marked as the holder of an unknown token.
func (e *ACLSystem) resolveAsAnonymous(ctx context.Context, ws state.WatchSet) (c *acl.Caller, err error) {
	if e.lacksGlobalTokens() {
		c, err = e.resolveInPrimary(ctx, "")
	} else {
		c, err = e.resolveCached(e.cfg.State(), ws, "")
	}
	if err != nil {
		return nil, err
	}
	return c.AsUnknown(), nil
}

// resolveInPrimary returns the rights that the primary datacenter gives a token. It is for a datacenter without token replication.
func (e *ACLSystem) resolveInPrimary(ctx context.Context, secret string) (*acl.Caller, error) {
	if e.cfg.Settings.Primary == nil {
		return nil, wire.ErrACLNotFound
	}
	limited, cancel := context.WithTimeout(ctx, maxSlotWait) // Settings.Primary has lookup slots of its own
	defer cancel()
	c, err := e.cfg.Settings.Primary(limited, secret)
	switch {
	case errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil:
		return nil, errNoLookupSlot
	case err != nil:
		return nil, err
	}
	return e.cfg.Settings.Report.Watch(c), nil
}

// newTokenTimeout is how long a follower waits for a new token.
const newTokenTimeout = 5 * time.Second

// leaderHasToken reports whether the leader has a token that this server lacks. A server that leads must prove that no other leader
// can have created the token.
func (e *ACLSystem) leaderHasToken(ctx context.Context, secret string) (bool, error) {
	switch {
	case !e.cfg.Consensus.IsLeader():
		return e.tokenLookups.Do(ctx, secret, func() (bool, error) { return e.awaitTokenFromLeader(secret) })
	case !e.cfg.Consensus.ReadyForConsistentReads():
		return false, wire.ErrNotReady // a new leader may not have applied the entry with the token yet
	case e.cfg.Consensus.HoldsLease():
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, newTokenTimeout)
	defer cancel()
	if e.cfg.Consensus.VerifyLeader(ctx) != nil {
		return false, wire.ErrNoLeader
	}
	return false, nil
}

// awaitTokenFromLeader reports whether the leader has a token with the secret. If so, it first waits until this server has the
// token too.
func (e *ACLSystem) awaitTokenFromLeader(secret string) (bool, error) {
	ctx, cancel := context.WithTimeout(context.Background(), newTokenTimeout)
	defer cancel()
	addr, id := e.cfg.Consensus.Leader()
	if addr == "" || id == e.cfg.NodeID {
		return false, wire.ErrNoLeader // only a leader can say that the token does not exist
	}
	req := &wire.ACLTokenReadRequest{TokenID: secret, TokenIDType: "secret", Datacenter: e.cfg.Datacenter}
	req.Token = secret
	var reply wire.ACLTokenReadReply
	err := e.cfg.Router.CallServer(ctx, e.cfg.Datacenter, addr, wire.MethodACLTokenRead, req, &reply)
	switch {
	case errors.Is(err, wire.ErrACLNotFound), err == nil && reply.Token == nil:
		return false, nil
	case errors.Is(err, wire.ErrACLDisabled): // access control is turned on server by server, and the leader has no tokens yet
		return false, nil
	case err != nil:
		return false, call.Hop(err)
	}
	if !e.awaitToken(ctx, secret) {
		return false, fmt.Errorf("%w: this server is behind the leader, and does not have the token yet", wire.ErrNoLeader)
	}
	return true, nil
}

// awaitToken waits until this server has a token. It returns false if ctx ends first.
func (e *ACLSystem) awaitToken(ctx context.Context, secret string) bool {
	return state.Await(ctx, e.cfg.State, func(s *state.Store, ws state.WatchSet) bool {
		_, t := s.ACLTokenBySecret(ws, secret)
		return t != nil
	})
}

// resolvedCaller is an entry of the token cache: a caller, and the state that its rights depend on.
type resolvedCaller struct {
	caller  *acl.Caller
	grant   *acl.Grant        // what caller was made from; nil if it came from the leader
	store   uint64            // the ID of the store that the entry was read from, or noStore
	watches state.WatchSet    // the token
	changed []<-chan struct{} // one is closed when the token, or one of its roles and policies, may have changed
	expires time.Time         // when the token must be resolved again; zero means never
	used    atomic.Bool       // the token was used since the last call of callerCache.takeUsed
}

// noStore is the store of an entry that came from the leader.
const noStore = 0

// valid reports whether the cache entry may still be used. store is the ID of the current store, or noStore.
func (r *resolvedCaller) valid(store uint64) bool {
	if r.store != store {
		return false
	}
	if !r.expires.IsZero() && !time.Now().Before(r.expires) {
		return false
	}
	for _, ch := range r.changed {
		select {
		case <-ch:
			return false
		default:
		}
	}
	return true
}

// callerCache caches the rights of tokens by secret. Only existing tokens are cached, so nobody can fill it with unknown ones.
type callerCache struct {
	mu     sync.RWMutex // guards the fields below
	known  map[string]*resolvedCaller
	memory acl.Footprint
	limit  int      // in bytes
	used   []string // accessor IDs for takeUsed, in addition to the entries that are marked as used
}

func (c *callerCache) get(secret string) *resolvedCaller {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.known[secret]
}

// put adds an entry, and evicts other entries while the cache exceeds its limit.
func (c *callerCache) put(secret string, r *resolvedCaller) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dropLocked(secret)
	c.known[secret] = r
	c.memory.Add(r.caller.Rules())
	c.memory.Bytes += r.bytes()
	for other := range c.known {
		if c.memory.Bytes <= c.limit {
			break
		}
		if other != secret {
			c.dropLocked(other) // random eviction is enough: a miss costs only one read of the state
		}
	}
}

// dropReplaced removes the entries of all stores but the current one. They would keep objects of a replaced store in memory.
func (c *callerCache) dropReplaced(current uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for secret, r := range c.known {
		if r.store != current && r.store != noStore {
			c.dropLocked(secret)
		}
	}
}

// dropLocked removes a token. If the token was used, it is remembered for takeUsed.
func (c *callerCache) dropLocked(secret string) {
	old := c.known[secret]
	if old == nil {
		return
	}
	if old.used.Load() {
		c.used = append(c.used, old.caller.Accessor)
	}
	c.memory.Remove(old.caller.Rules())
	c.memory.Bytes -= old.bytes()
	delete(c.known, secret)
}

// bytes estimates the memory that r takes besides the rules.
func (r *resolvedCaller) bytes() int { return 896 + 40*len(r.changed) }
