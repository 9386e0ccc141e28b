package access

import (
	"context"
	"fmt"
	"slices"
	"time"

	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// This file records when each token was last used, so that operators find the tokens that nobody
// needs any more. Each server marks the tokens that it resolves (see resolvedCaller.used). From time to
// time it tells the leader which of them were in use, and the leader writes that to the state. The leader
// of another datacenter than the primary also tells the primary which global tokens were in use. While
// the recorded uses are recent, nothing is sent or written.

const (
	// UseStep is how precise the recorded uses are.
	UseStep = time.Hour
	// tellUsesEvery is how often a server looks which tokens were used. A new token that is in use is
	// shown as used after this time.
	tellUsesEvery = 5 * time.Minute
	// maxUses is the number of tokens in one request, and in one log entry.
	maxUses = 1024
	// lastUsesTimeout limits how long a server that stops waits for the leader.
	lastUsesTimeout = time.Second
)

// FollowTokenUses tells the leader which tokens this server sees in use, until ctx ends.
func (e *Control) FollowTokenUses(ctx context.Context) error {
	if !e.Enabled() {
		return nil
	}
	tick := time.NewTicker(tellUsesEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			e.tellTokenUses(ctx)
		}
	}
}

// LastTokenUses tells the leader what FollowTokenUses would tell it next. Call it before the server
// stops. It returns soon, also if there is no leader.
func (e *Control) LastTokenUses(ctx context.Context) {
	if addr, _ := e.cfg.Consensus.Leader(); addr == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, lastUsesTimeout)
	defer cancel()
	e.tellTokenUses(ctx)
}

func (e *Control) tellTokenUses(ctx context.Context) {
	used := dueUses(e.cfg.State(), e.callers.takeUsed(), time.Now())
	for some := range slices.Chunk(used, maxUses) {
		req := &wire.ACLTokensUsedRequest{TokenIDs: some, Datacenter: e.cfg.Datacenter}
		if err := e.calls.Call(ctx, wire.MethodACLTokensUsed, req, nil); err != nil {
			e.callers.keepUsed(some...)
			e.log.Debug("could not record which tokens are in use, and tries again later", "error", err)
		}
	}
	// A datacenter of Consul does not tell which tokens it uses, so none may count as unused. The next use begins the records anew.
	if e.cfg.Consensus.IsLeader() && !e.Secondary() && slices.ContainsFunc(e.cfg.Router.Datacenters(), e.calls.RunsConsul) {
		e.endUses(ctx)
	}
}

// dueUses returns the tokens whose recorded use is old. It leaves out those that do not exist.
func dueUses(s *state.Store, accessors []string, now time.Time) []string {
	var due []string
	for _, id := range accessors {
		// A time in the future comes from a leader whose clock was wrong.
		if recorded := now.Sub(s.ACLTokenLastUse(id)).Abs(); recorded < UseStep {
			continue
		}
		if _, t := s.ACLToken(nil, id); t != nil {
			due = append(due, id)
		}
	}
	return due
}

// tokensUsed takes what a server has seen. All recorded times come from the leader's clock.
//
// In another datacenter than the primary, the use of a global token is recorded only after the primary
// has heard of it. Until then, the server that has seen the use tells it again.
func (e *Control) tokensUsed(ctx context.Context, req *wire.ACLTokensUsedRequest, _ *wire.Empty) error {
	if !e.Enabled() {
		return nil
	}
	s, now := e.cfg.State(), time.Now()
	var local, global []string
	for _, id := range dueUses(s, req.TokenIDs, now) {
		_, t := s.ACLToken(nil, id)
		switch {
		case t == nil:
		case t.Local:
			local = append(local, id)
		default:
			global = append(global, id)
			e.keepLogin(t) // the servers of other datacenters cannot
		}
	}
	if !e.Secondary() {
		return e.recordUses(ctx, now, append(local, global...))
	}
	if err := e.recordUses(ctx, now, local); err != nil || len(global) == 0 {
		return err
	}
	if err := e.tellPrimary(ctx, global); err != nil {
		return fmt.Errorf("tell datacenter %s which global tokens are in use: %w", e.cfg.Settings.PrimaryDatacenter, err)
	}
	return e.recordUses(ctx, now, global)
}

func (e *Control) recordUses(ctx context.Context, now time.Time, accessors []string) error {
	if len(accessors) == 0 {
		return nil
	}
	return e.apply(ctx, fsm.ACLTokenUses, usesAt(now, accessors))
}

// tellPrimary tells the primary datacenter that global tokens are in use here.
func (e *Control) tellPrimary(ctx context.Context, accessors []string) error {
	dc := e.cfg.Settings.PrimaryDatacenter
	if e.calls.RunsConsul(dc) {
		return nil // it records no uses
	}
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	req := &wire.ACLTokensUsedRequest{TokenIDs: accessors, Datacenter: dc}
	return call.Hop(e.cfg.Router.Call(ctx, wire.MethodACLTokensUsed, req, &wire.Empty{}, rpc.CallOptions{Datacenter: wire.Fold(dc)}))
}

// mayTellUses refuses what a server of another datacenter cannot have seen: the use of a local token.
func (e *Control) mayTellUses(_ context.Context, peer rpc.Peer, req *wire.ACLTokensUsedRequest) error {
	if peer.Classes()&wire.AllowServer != 0 {
		return nil
	}
	if len(req.TokenIDs) > maxUses {
		return fmt.Errorf("%w: the request names %d tokens, and at most %d are allowed", wire.ErrPermissionDenied, len(req.TokenIDs), maxUses)
	}
	for _, id := range req.TokenIDs {
		if _, t := e.cfg.State().ACLToken(nil, id); t != nil && t.Local {
			return fmt.Errorf("%w: token %s is only valid in datacenter %s, so no other datacenter can use it", wire.ErrPermissionDenied, t.AccessorID, e.cfg.Datacenter)
		}
	}
	return nil
}

func usesAt(now time.Time, accessors []string) *fsm.ACLTokenUsesRequest {
	return &fsm.ACLTokenUsesRequest{Time: now.UTC().Truncate(time.Second), TokenIDs: accessors}
}

// beginUses records since when uses are known, if that is not recorded yet.
func (e *Control) beginUses(ctx context.Context) error {
	if !e.cfg.State().ACLTokenLastUse("").IsZero() {
		return nil
	}
	_, err := e.cfg.Consensus.Apply(ctx, fsm.ACLTokenUses, usesAt(time.Now(), nil))
	return err
}

// endUses records that uses are not known from now on.
func (e *Control) endUses(ctx context.Context) {
	for ctx.Err() == nil && !e.cfg.State().ACLTokenLastUse("").IsZero() && e.cfg.Consensus.IsLeader() {
		if _, err := e.cfg.Consensus.Apply(ctx, fsm.ACLTokenUses, &fsm.ACLTokenUsesRequest{End: true}); err == nil {
			return
		}
		call.Sleep(ctx, retryACL)
	}
}

// tokenUse returns what is known about the use of a token. Only the primary datacenter hears of all uses
// of a global token.
func (e *Control) tokenUse(s *state.Store, t *wire.ACLToken) wire.ACLTokenUse {
	u := wire.ACLTokenUse{LastUsed: s.ACLTokenLastUse(t.AccessorID)}
	if e.Secondary() && !t.Local {
		return u
	}
	u.UsesKnownSince = s.ACLTokenLastUse("")
	if !u.UsesKnownSince.IsZero() && u.UsesKnownSince.Before(t.CreateTime) {
		u.UsesKnownSince = t.CreateTime
	}
	return u
}

// takeUsed returns the accessor IDs of the tokens that were used since the last call.
func (c *callers) takeUsed() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	used := c.used
	c.used = nil
	for _, r := range c.known {
		if r.used.Swap(false) {
			used = append(used, r.caller.Accessor)
		}
	}
	slices.Sort(used)
	return slices.Compact(used)
}

// keepUsed adds tokens to the result of the next call of takeUsed.
func (c *callers) keepUsed(accessors ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.used = append(c.used, accessors...)
}
