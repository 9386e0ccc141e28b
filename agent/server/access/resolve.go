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

// Authorize returns what the holder of a token may do. It returns wire.ErrACLNotFound if there is
// no such token. Without access control, everybody may do everything.
func (e *Control) Authorize(ctx context.Context, secret string) (*acl.Caller, error) {
	return e.Caller(ctx, nil, secret)
}

// Known is like Authorize, for callers that cannot wait. It returns nil if this server would have to ask
// others.
func (e *Control) Known(secret string) *acl.Caller {
	if !e.Enabled() {
		return acl.Unrestricted()
	}
	if c, err := e.resolved(e.cfg.State(), nil, secret); err == nil {
		return c
	}
	if known := e.cfg.Settings.PrimaryKnown; known != nil && e.asksPrimary() {
		if c := known(secret); c != nil {
			return e.cfg.Settings.Report.Watch(c)
		}
	}
	return nil
}

// Caller is like Authorize. It adds channels to ws that are closed when the answer may have
// changed.
func (e *Control) Caller(ctx context.Context, ws state.WatchSet, secret string) (*acl.Caller, error) {
	if !e.Enabled() {
		return acl.Unrestricted(), nil
	}
	c, err := e.resolved(e.cfg.State(), ws, secret)
	if errors.Is(err, wire.ErrACLNotFound) && e.awaitInitial(ctx, secret) {
		c, err = e.resolved(e.cfg.State(), ws, secret)
	}
	if errors.Is(err, wire.ErrACLNotFound) {
		c, err = e.elsewhereKnown(ctx, ws, secret)
	}
	if errors.Is(err, wire.ErrACLNotFound) && !e.Secondary() && !bootstrapped(e.cfg.State()) {
		return nil, wire.ErrACLNotBootstrapped
	}
	return c, err
}

// resolved finds the rights of a token in this server's state.
func (e *Control) resolved(s *state.Store, ws state.WatchSet, secret string) (*acl.Caller, error) {
	if secret == "" {
		secret = wire.ACLAnonymousSecret
	} else if agent := e.cfg.Settings.AgentCaller; agent != nil {
		if c := agent(secret); c != nil {
			return c, nil
		}
	}
	known := e.callers.get(secret)
	if known != nil && known.valid(s) {
		e.knownTokens.Add(1)
	} else {
		metrics.IncrCounter([]string{"acl", "token", "cache_miss"}, 1)
		var err error
		if known, err = e.resolve(s, secret); err != nil {
			return nil, err
		}
		e.callers.put(secret, known)
	}
	if !known.used.Load() { // a load does not disturb other CPUs, and a store does
		known.used.Store(true)
	}
	ws.AddAll(known.depends)
	return e.cfg.Settings.Report.Watch(known.caller), nil
}

// resolve reads a token and everything that it refers to.
func (e *Control) resolve(s *state.Store, secret string) (*resolvedCaller, error) {
	defer metrics.MeasureSince([]string{"acl", "ResolveToken"}, time.Now())
	ws := state.NewWatchSet()
	_, token := s.ACLTokenBySecret(ws, secret)
	if servers, _ := s.ServersToken(ws); token == nil && servers != "" && subtle.ConstantTimeCompare([]byte(secret), []byte(servers)) == 1 {
		token = &wire.ACLToken{AccessorID: state.ManagementToken, SecretID: secret, Local: true, Policies: []wire.ACLLink{{ID: wire.ACLManagementPolicy}}}
	}
	anonymous := secret == wire.ACLAnonymousSecret
	if e.asksPrimary() && (token == nil || !token.Local) {
		return nil, wire.ErrACLNotFound // an old copy may have rights that the token has lost
	}
	switch {
	case token == nil && anonymous:
		// The leader has not made the anonymous token yet.
		token = &wire.ACLToken{AccessorID: wire.ACLAnonymousAccessor, SecretID: secret}
	case token == nil || token.Expired(time.Now()):
		return nil, wire.ErrACLNotFound
	}
	rules, err := e.grantOf(s, ws, token, "").Merge(e.cfg.Datacenter, e.cfg.Settings.Default)
	if err != nil {
		return nil, fmt.Errorf("%w: the rules of token %s cannot be read, so it permits nothing: %w", wire.ErrPermissionDenied, token.AccessorID, err)
	}
	c := acl.NewCaller(token.AccessorID, rules)
	c.Description, c.Created = token.Description, token.CreateTime
	c.Anonymous, c.DecidedBy = anonymous, e.cfg.Settings.Node
	known := &resolvedCaller{caller: c, store: s, depends: ws, changed: ws.Channels()}
	if token.ExpirationTime != nil {
		known.expires = *token.ExpirationTime
		if again := e.keepLogin(token); !again.IsZero() && again.Before(known.expires) {
			known.expires = again
		}
	}
	return known, nil
}

// grantOf returns a token with its roles and policies. It leaves out the one with the ID without.
func (e *Control) grantOf(s *state.Store, ws state.WatchSet, token *wire.ACLToken, without string) *acl.Grant {
	grant := &acl.Grant{Token: token, Shared: &e.shared}
	policies := token.Policies
	for _, link := range token.Roles {
		if _, role := s.ACLRole(ws, link.ID); role != nil && role.ID != without {
			grant.Roles = append(grant.Roles, role)
			policies = append(policies[:len(policies):len(policies)], role.Policies...)
		}
	}
	for _, link := range policies {
		if _, policy := s.ACLPolicy(ws, link.ID); policy != nil && policy.ID != without {
			grant.Policies = append(grant.Policies, policy)
		}
	}
	return grant
}

// elsewhereKnown looks for a token that this server does not have. A token that was made a moment
// ago is at the leader, and perhaps not here yet. A token of the primary datacenter may be only
// there.
func (e *Control) elsewhereKnown(ctx context.Context, ws state.WatchSet, secret string) (*acl.Caller, error) {
	notFound := error(wire.ErrACLNotFound)
	reporting := e.cfg.Settings.Report.Observer() != nil
	switch {
	case e.asksPrimary():
	case e.cfg.Consensus.IsLeader():
		if !e.cfg.Consensus.ReadyForConsistentReads() {
			return nil, wire.ErrNotReady // a new leader may not have applied the entry with the token yet
		}
	default:
		known, err := e.learning.Do(ctx, secret, false, func() (bool, error) { return e.learnToken(secret) })
		if err != nil {
			return nil, err
		}
		if known {
			return e.resolved(e.cfg.State(), ws, secret)
		}
	}
	if e.Secondary() {
		c, err := e.knownInPrimary(ctx, ws, secret)
		if !errors.Is(err, wire.ErrACLNotFound) && !(reporting && errors.Is(err, wire.ErrRateLimited)) {
			return c, err
		}
		notFound = err
	}
	if reporting {
		var c *acl.Caller
		var err error
		if e.asksPrimary() {
			c, err = e.knownInPrimary(ctx, ws, "")
		} else {
			c, err = e.resolved(e.cfg.State(), ws, "")
		}
		if err != nil {
			return nil, err
		}
		return c.AsUnknown(), nil
	}
	return nil, notFound
}

// knownInPrimary looks for a token in the primary datacenter.
func (e *Control) knownInPrimary(ctx context.Context, ws state.WatchSet, secret string) (*acl.Caller, error) {
	if e.asksPrimary() {
		if e.cfg.Settings.Primary == nil {
			return nil, wire.ErrACLNotFound
		}
		c, err := e.cfg.Settings.Primary(ctx, secret)
		if err != nil {
			return nil, err
		}
		return e.cfg.Settings.Report.Watch(c), nil
	}
	known, err := e.learning.Do(ctx, "primary "+secret, false, func() (bool, error) { return e.copiedSoon(secret) })
	if err != nil {
		return nil, err
	}
	if !known {
		return nil, wire.ErrACLNotFound
	}
	return e.resolved(e.cfg.State(), ws, secret)
}

// learnTimeout is how long a follower waits for a new token.
const learnTimeout = 5 * time.Second

// learnToken asks the leader for a token. If the leader has it, learnToken waits until this server
// has it, too.
func (e *Control) learnToken(secret string) (bool, error) {
	ctx, cancel := context.WithTimeout(context.Background(), learnTimeout)
	defer cancel()
	addr, id := e.cfg.Consensus.Leader()
	if addr == "" || id == e.cfg.NodeID {
		return false, wire.ErrNoLeader // so nobody knows whether the token exists
	}
	req := &wire.ACLTokenReadRequest{TokenID: secret, TokenIDType: "secret", Datacenter: e.cfg.Datacenter}
	req.Token = secret
	var reply wire.ACLTokenReadReply
	err := e.cfg.Router.CallServer(ctx, e.cfg.Datacenter, addr, wire.MethodACLTokenRead, req, &reply)
	switch {
	case errors.Is(err, wire.ErrACLNotFound), err == nil && reply.Token == nil:
		return false, nil
	case err != nil:
		return false, call.Hop(err)
	}
	if !e.awaitToken(ctx, secret) {
		return false, fmt.Errorf("%w: this server is behind the leader, and does not have the token yet", wire.ErrNoLeader)
	}
	return true, nil
}

// awaitToken waits until this server has a token. It returns false if ctx ends before.
func (e *Control) awaitToken(ctx context.Context, secret string) bool {
	return state.Await(ctx, e.cfg.State, func(s *state.Store, ws state.WatchSet) bool {
		_, t := s.ACLTokenBySecret(ws, secret)
		return t != nil
	})
}

// resolvedCaller is a caller with what its rights depend on.
type resolvedCaller struct {
	caller  *acl.Caller
	store   *state.Store
	depends state.WatchSet    // the token, and its roles and policies
	changed []<-chan struct{} // one is closed when something in depends may have changed
	expires time.Time         // the rights must be found again then; zero for never
	used    atomic.Bool       // the token was used since the last call of callers.takeUsed
}

func (r *resolvedCaller) valid(s *state.Store) bool {
	if r.store != s || !r.expires.IsZero() && !time.Now().Before(r.expires) {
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

// maxCallers is how much memory the rights of tokens may take. Only existing tokens are cached, so nobody
// can fill the cache with guesses.
const maxCallers = 128 << 20

// callers keeps the rights of tokens by secret.
type callers struct {
	mu     sync.RWMutex // guards the fields below
	known  map[string]*resolvedCaller
	memory acl.Footprint
	limit  int      // of memory
	used   []string // accessor IDs for takeUsed, beside those in known
}

func (c *callers) get(secret string) *resolvedCaller {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.known[secret]
}

func (c *callers) put(secret string, r *resolvedCaller) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.drop(secret)
	c.known[secret] = r
	c.memory.Add(r.caller.Rules())
	c.memory.Bytes += r.bytes()
	for other := range c.known {
		if c.memory.Bytes <= c.limit {
			break
		}
		if other != secret {
			c.drop(other) // any: each costs one look at the state
		}
	}
}

// drop removes a token. The caller holds c.mu.
func (c *callers) drop(secret string) {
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

// bytes returns the memory that r takes besides the rules.
func (r *resolvedCaller) bytes() int { return 768 + 32*len(r.changed) }
