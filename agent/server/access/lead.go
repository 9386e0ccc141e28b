package access

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"slices"
	"sync"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file has the work that only the leader does for access control. A new leader creates the objects that every cluster needs
// (Seed). For the rest of its term it deletes expired tokens and, in a secondary datacenter, runs the replication.

// writeRetryPause is the pause after the leader could not write an object of access control.
const writeRetryPause = 3 * time.Second

// maxExpiredPerEntry is how many expired tokens one log entry deletes or changes.
const maxExpiredPerEntry = 256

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

// Lead does the leader's work for access control until ctx ends. It creates the built-in objects, deletes expired tokens, and in a
// secondary datacenter replicates the objects of the primary. If access control is off, Lead only stops the tracking of token use,
// and returns.
func (e *ACLSystem) Lead(ctx context.Context) {
	if !e.Enabled() {
		// Without access control, no server sees which tokens programs send. If the tracking went on, all tokens would look unused
		// when access control is turned on again.
		e.stopTrackingTokenUse(ctx)
		return
	}
	for ctx.Err() == nil {
		err := e.Seed(ctx)
		if err == nil {
			break
		}
		if ctx.Err() == nil {
			e.log.Error("could not create the built-in policies and tokens, will try again", "error", err)
			sleep.For(ctx, writeRetryPause)
		}
	}
	var replication sync.WaitGroup
	defer replication.Wait()
	if e.Secondary() {
		replication.Go(func() { e.replicate(ctx) })
	}
	if !e.Secondary() && ctx.Err() == nil && !bootstrapped(e.cfg.State()) {
		e.log.Info("access control has no management token yet; to create one, run: lictor acl bootstrap")
	}
	for s := e.cfg.Migrate(ctx); s != nil; s = e.cfg.Migrate(ctx) { // a restore may bring old tokens that only seem to have expired
		ws := state.NewWatchSet()
		// The secret of Consul's servers becomes obsolete when the takeover from Consul is finished.
		if _, isObsolete := s.ServersToken(ws); isObsolete {
			e.deleteConsulServersToken(ctx)
			continue
		}
		e.deleteExpiredTokens(ctx, s, ws) // also returns when the takeover ends, because ServersToken has added a watch for that to ws
	}
}

// Seed prepares the state for access control when a server becomes the leader. It may be called again, because each step writes
// only what is missing:
//
//   - It creates the built-in policies, and updates those that permit too little.
//   - In the primary datacenter, it creates the anonymous token.
//   - If this datacenter was a secondary and has become the primary, it makes the replicated objects its own.
//   - It starts the tracking of token use (see uses.go).
//   - In the primary datacenter, it creates the token of acl.tokens.initial_management.
func (e *ACLSystem) Seed(ctx context.Context) error {
	s := e.cfg.State()
	if err := e.seedPolicies(ctx, s); err != nil {
		return err
	}
	if _, t := s.ACLToken(nil, wire.ACLAnonymousAccessor); t == nil && !e.Secondary() {
		t := &wire.ACLToken{
			AccessorID: wire.ACLAnonymousAccessor, SecretID: wire.ACLAnonymousSecret, Description: "Anonymous Token",
			CreateTime: time.Now().UTC(),
		}
		if _, err := e.cfg.Consensus.Apply(ctx, fsm.ACLToken, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{t}}); err != nil {
			return err
		}
	}
	if err := errors.Join(e.forgetOrigin(ctx), e.adoptReplicatedTokens(ctx)); err != nil {
		return err
	}
	return errors.Join(e.startTrackingTokenUse(ctx), e.seedManagement(ctx))
}

// seedPolicies writes each built-in policy that is missing, or whose stored rules permit less than the rules of this release.
func (e *ACLSystem) seedPolicies(ctx context.Context, s *state.Store) error {
	var policies []*wire.ACLPolicy
	for _, p := range builtinPolicies() {
		_, old := s.ACLPolicy(nil, p.ID)
		// While a rollback to Consul is possible, only a missing global-management policy is written. The releases of Consul have
		// different rule texts, and its old releases have no other built-in policy.
		isMissingManagement := old == nil && p.ID == wire.ACLManagementPolicy
		if s.MayRollBack() && !isMissingManagement {
			continue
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
	return nil
}

// covers reports whether the stored rules of a built-in policy permit everything that the wanted rules permit. Such stored rules
// must not be rewritten: a secondary datacenter of Consul refuses a changed text, and then stops replicating policies.
func covers(stored, wanted string) bool {
	storedRules, err1 := acl.ParseStored(stored)
	wantedRules, err2 := acl.ParseStored(wanted)
	if errors.Join(err1, err2) != nil {
		return false
	}
	rules := acl.Merge(acl.Deny, storedRules)
	return !slices.ContainsFunc(wantedRules, func(r acl.Rule) bool { return !rules.Allow(r.Resource, r.Name, r.Level) })
}

// seedManagement creates the token acl.tokens.initial_management, if no token has that secret. In a new cluster, this counts as the
// bootstrap. In a cluster that is bootstrapped already, it adds another management token and logs a warning.
func (e *ACLSystem) seedManagement(ctx context.Context) error {
	s, secret := e.cfg.State(), e.cfg.Settings.InitialManagement
	if secret == "" || e.Secondary() {
		return nil
	}
	if _, t := s.ACLTokenBySecret(nil, secret); t != nil {
		return nil
	}
	bootstrapIndex := s.ACLBootstrapIndex()
	t := managementToken(secret, "Initial Management Token")
	if err := e.bootstrap(ctx, t, bootstrapIndex); err != nil {
		return err
	}
	if bootstrapIndex == 0 {
		e.log.Info("created the management token from acl.tokens.initial_management", "accessor", t.AccessorID)
		return nil
	}
	e.log.Warn("created another management token, because no token has the secret in acl.tokens.initial_management; "+
		"if you have deleted that token, remove the setting from all servers, too", "accessor", t.AccessorID)
	return nil
}

// deleteConsulServersToken deletes the secret with which Consul's servers call each other. A cluster that was taken over from Consul
// accepts that secret only until the takeover is finished. After a failure, the function pauses, and Lead calls it again.
func (e *ACLSystem) deleteConsulServersToken(ctx context.Context) {
	deletion := fsm.MetadataEntry(state.MetadataChange{Key: state.ManagementToken})
	if _, err := e.cfg.Consensus.ApplyEntry(ctx, deletion); err != nil && ctx.Err() == nil {
		e.log.Warn("could not delete the token of Consul's servers; it is no longer valid", "error", err)
		sleep.For(ctx, writeRetryPause)
	}
}

// deleteExpiredTokens deletes a batch of expired tokens. If there are none, it waits until the next token expires, the tokens
// change, or something else in ws changes.
func (e *ACLSystem) deleteExpiredTokens(ctx context.Context, s *state.Store, ws state.WatchSet) {
	accessors, nextExpiry := s.ACLExpiredTokens(ws, time.Now(), maxExpiredPerEntry)
	if len(accessors) > 0 {
		if _, err := e.cfg.Consensus.Apply(ctx, fsm.ACLTokenDelete, &state.ACLTokenDeleteRequest{TokenIDs: accessors}); err != nil {
			if ctx.Err() == nil {
				e.log.Warn("could not delete expired tokens; they are no longer valid", "error", err)
				sleep.For(ctx, writeRetryPause)
			}
			return
		}
		e.log.Debug("deleted tokens that have expired", "accessors", accessors)
		return
	}
	if !nextExpiry.IsZero() {
		untilExpiry, cancel := context.WithDeadline(ctx, nextExpiry)
		defer cancel()
		ctx = untilExpiry
	}
	ws.WatchCtx(ctx)
}

// awaitInitialManagement waits for the token acl.tokens.initial_management, if secret is the secret of that token and the first
// leader has not created it yet. It reports whether the token exists after the wait. For any other secret, it returns false at once.
func (e *ACLSystem) awaitInitialManagement(ctx context.Context, secret string) bool {
	initial := e.cfg.Settings.InitialManagement
	if initial == "" || e.Secondary() || subtle.ConstantTimeCompare([]byte(secret), []byte(initial)) != 1 {
		return false
	}
	e.awaitSeed(ctx)
	_, t := e.cfg.State().ACLTokenBySecret(nil, secret)
	return t != nil
}

// awaitSeed waits until the first leader of a primary datacenter has created the last token of Seed, and so all objects before it. It
// returns false if that takes longer than a call may wait for a leader.
func (e *ACLSystem) awaitSeed(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, e.cfg.Router.HoldTimeout())
	defer cancel()
	lastSecret := cmp.Or(e.cfg.Settings.InitialManagement, wire.ACLAnonymousSecret)
	return state.Await(ctx, e.cfg.State, func(s *state.Store, ws state.WatchSet) bool {
		isBootstrapped := s.ACLBootstrapIndex() != 0
		_, t := s.ACLTokenBySecret(ws, lastSecret)
		return t != nil || isBootstrapped
	})
}
