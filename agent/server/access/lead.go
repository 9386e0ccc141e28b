package access

import (
	"context"
	"crypto/subtle"
	"errors"
	"slices"
	"sync"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// retryACL is the pause after the leader could not write an object of access control.
const retryACL = 3 * time.Second

// maxExpired is how many expired tokens one log entry deletes.
const maxExpired = 256

// builtinPolicies exist in every cluster with access control.
func builtinPolicies() []*wire.ACLPolicy {
	return []*wire.ACLPolicy{
		{
			ID: wire.ACLManagementPolicy, Name: "global-management", Rules: acl.ManagementRules,
			Description: "A built-in policy that grants read and write access to all Consul features",
		},
		{
			ID: wire.ACLReadOnlyPolicy, Name: "builtin/global-read-only", Rules: acl.ReadOnlyRules,
			Description: "A built-in policy that grants read-only access to all Consul features",
		},
	}
}

// Lead does the leader's work for access control until ctx ends: it makes the built-in objects,
// deletes tokens that have expired, and copies what belongs to the primary datacenter.
func (e *Control) Lead(ctx context.Context) {
	if !e.Enabled() {
		e.endUses(ctx)
		return
	}
	for ctx.Err() == nil {
		err := e.Seed(ctx)
		if err == nil {
			break
		}
		if ctx.Err() == nil {
			e.log.Error("could not make the built-in policies and tokens, and tries again", "error", err)
			call.Sleep(ctx, retryACL)
		}
	}
	var copying sync.WaitGroup
	defer copying.Wait()
	if e.Secondary() {
		copying.Go(func() { e.replicate(ctx) })
	}
	if !e.Secondary() && ctx.Err() == nil && !bootstrapped(e.cfg.State()) {
		e.log.Info("access control has no management token yet; to make it, run: lictor acl bootstrap")
	}
	for ctx.Err() == nil {
		e.deleteExpired(ctx)
	}
}

// Seed makes the objects that must exist, if they do not.
func (e *Control) Seed(ctx context.Context) error {
	s := e.cfg.State()
	var policies []*wire.ACLPolicy
	for _, p := range builtinPolicies() {
		_, old := s.ACLPolicy(nil, p.ID)
		if s.MayGoBack() && (old != nil || p.ID != wire.ACLManagementPolicy) {
			continue // the releases of Consul have different texts, and old ones have only one built-in policy
		}
		if old != nil {
			if covers(old.Rules, p.Rules) {
				continue
			}
			p.Name, p.Description = old.Name, old.Description // operators may change these
		}
		policies = append(policies, p)
	}
	if len(policies) > 0 {
		if _, err := e.cfg.Consensus.Apply(ctx, fsm.ACLPolicy, &state.ACLPolicySetRequest{Policies: policies}); err != nil {
			return err
		}
	}
	if _, t := s.ACLToken(nil, wire.ACLAnonymousAccessor); t == nil && !e.Secondary() {
		t := &wire.ACLToken{AccessorID: wire.ACLAnonymousAccessor, SecretID: wire.ACLAnonymousSecret, Description: "Anonymous Token", CreateTime: time.Now().UTC()}
		if _, err := e.cfg.Consensus.Apply(ctx, fsm.ACLToken, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{t}}); err != nil {
			return err
		}
	}
	if err := e.adoptCopies(ctx); err != nil {
		return err
	}
	return errors.Join(e.beginUses(ctx), e.seedManagement(ctx))
}

// covers reports whether the stored rules of a built-in policy permit all that the wanted ones do. Such rules must stay as they
// are: a secondary datacenter of Consul refuses another text, and then copies no policy any more.
func covers(stored, wanted string) bool {
	has, err1 := acl.ParseStored(stored)
	needs, err2 := acl.ParseStored(wanted)
	if errors.Join(err1, err2) != nil {
		return false
	}
	rules := acl.Merge(acl.Deny, has)
	return !slices.ContainsFunc(needs, func(r acl.Rule) bool { return !rules.Allow(r.Resource, r.Name, r.Level) })
}

// seedManagement makes the token acl.tokens.initial_management. The first one is also what
// ACL.BootstrapTokens would make.
func (e *Control) seedManagement(ctx context.Context) error {
	s, secret := e.cfg.State(), e.cfg.Settings.InitialManagement
	if secret == "" || e.Secondary() {
		return nil
	}
	if _, t := s.ACLTokenBySecret(nil, secret); t != nil {
		return nil
	}
	done := s.ACLBootstrapIndex()
	t := managementToken(secret, "Initial Management Token")
	if err := e.bootstrap(ctx, t, done); err != nil {
		return err
	}
	if done == 0 {
		e.log.Info("made the management token that acl.tokens.initial_management names", "accessor", t.AccessorID)
		return nil
	}
	e.log.Warn("made another management token, because no token has the secret in acl.tokens.initial_management; "+
		"if you have deleted that token, remove the setting from all servers, too", "accessor", t.AccessorID)
	return nil
}

// deleteExpired deletes the tokens that have expired, and waits until another one may have.
func (e *Control) deleteExpired(ctx context.Context) {
	s, ws := e.cfg.State(), state.NewWatchSet()
	if _, expired := s.ServersToken(ws); expired {
		forget := fsm.MetadataEntry(state.MetadataChange{Key: state.ManagementToken}) // the takeover has ended
		if _, err := e.cfg.Consensus.ApplyEntry(ctx, forget); err != nil && ctx.Err() == nil {
			e.log.Warn("could not delete the token of Consul's servers; it is not valid any more", "error", err)
			call.Sleep(ctx, retryACL)
		}
		return
	}
	accessors, next := s.ACLExpiredTokens(ws, time.Now(), maxExpired)
	if len(accessors) > 0 {
		if _, err := e.cfg.Consensus.Apply(ctx, fsm.ACLTokenDelete, &state.ACLTokenDeleteRequest{TokenIDs: accessors}); err != nil {
			if ctx.Err() == nil {
				e.log.Warn("could not delete tokens that have expired; they are not valid any more", "error", err)
				call.Sleep(ctx, retryACL)
			}
			return
		}
		e.log.Info("deleted tokens that have expired", "accessors", accessors)
		return
	}
	if !next.IsZero() {
		timed, cancel := context.WithDeadline(ctx, next)
		defer cancel()
		ctx = timed
	}
	ws.WatchCtx(ctx)
}

// awaitInitial waits for the token acl.tokens.initial_management, if secret is its secret and the first leader
// has not made it yet. It reports whether the token has come.
func (e *Control) awaitInitial(ctx context.Context, secret string) bool {
	initial := e.cfg.Settings.InitialManagement
	if initial == "" || e.Secondary() || subtle.ConstantTimeCompare([]byte(secret), []byte(initial)) != 1 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, e.cfg.Router.HoldTimeout())
	defer cancel()
	var t *wire.ACLToken
	state.Await(ctx, e.cfg.State, func(s *state.Store, ws state.WatchSet) bool {
		made := s.ACLBootstrapIndex() != 0
		_, t = s.ACLTokenBySecret(ws, secret)
		return t != nil || made
	})
	return t != nil
}
