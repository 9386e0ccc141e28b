package access

import (
	"context"
	"fmt"
	"slices"
	"time"

	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/internal/sleep"
	rpcroute "lictor/rpc/client/route"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// This file records when each token was last used, so that operators can find the tokens that nobody needs.
//
// Each server marks the tokens that it resolves (see resolvedCaller.used). It periodically reports the marked tokens to the
// leader, which writes the time to the state. The leader of a secondary datacenter also reports the global tokens to the primary.
// While the recorded use of a token is recent, nothing is sent or written for that token.
//
// The state also records since when token use is tracked. A token without a recorded use is known to be unused only since that time.
// The tracking stops whenever uses may be missed.

const (
	// UseStep is how precise the recorded uses are.
	UseStep = wire.ACLUseStep
	// reportUsesInterval is how often a server reports the tokens that were used. The first use of a token shows after this time.
	reportUsesInterval = wire.ACLUseDelay
	// maxUses is the number of tokens in one request, and in one log entry.
	maxUses = 1024
	// lastUsesTimeout limits how long a stopping server waits for the leader.
	lastUsesTimeout = time.Second
)

// FollowTokenUses periodically reports to the leader which tokens were used on this server, until ctx ends. It also empties the
// token cache after a restore.
func (e *ACLSystem) FollowTokenUses(ctx context.Context) error {
	if !e.Enabled() {
		return nil
	}
	tick := time.NewTicker(reportUsesInterval)
	defer tick.Stop()
	for {
		store := e.cfg.State()
		e.callers.dropReplaced(store.ID())
		select {
		case <-ctx.Done():
			return nil
		case <-store.AbandonCh():
		case <-tick.C:
			e.reportTokenUses(ctx)
		}
	}
}

// FlushTokenUses sends the uses that FollowTokenUses has not reported yet. Call it before the server stops. It returns soon, even
// if there is no leader.
func (e *ACLSystem) FlushTokenUses(ctx context.Context) {
	if addr, _ := e.cfg.Consensus.Leader(); addr == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, lastUsesTimeout)
	defer cancel()
	e.reportTokenUses(ctx)
}

func (e *ACLSystem) reportTokenUses(ctx context.Context) {
	used := tokensDueForRecord(e.cfg.State(), e.callers.takeUsed(), time.Now())
	for batch := range slices.Chunk(used, maxUses) {
		req := &wire.ACLTokensUsedRequest{TokenIDs: batch, Datacenter: e.cfg.Datacenter}
		if err := e.calls.Call(ctx, wire.MethodACLTokensUsed, req, nil); err != nil {
			e.callers.keepUsed(batch...)
			e.log.Debug("could not record which tokens are in use, and tries again later", "error", err)
		}
	}
	// A datacenter of Consul does not report which tokens it uses, so no token may count as unused. The next recorded use starts
	// the tracking again.
	if e.cfg.Consensus.IsLeader() && !e.Secondary() && slices.ContainsFunc(e.cfg.Router.Datacenters(), e.calls.RunsConsul) {
		e.stopTrackingTokenUse(ctx)
	}
}

// tokensDueForRecord returns the tokens whose recorded use is older than UseStep. It leaves out tokens that do not exist.
func tokensDueForRecord(s *state.Store, accessors []string, now time.Time) []string {
	var due []string
	for _, id := range accessors {
		// With Abs, a time far in the future is replaced, too. Such a time comes from a leader whose clock was wrong.
		if age := now.Sub(s.ACLTokenLastUse(id)).Abs(); age < UseStep {
			continue
		}
		if _, t := s.ACLToken(nil, id); t != nil {
			due = append(due, id)
		}
	}
	return due
}

// tokensUsed records the uses that a server reports. All recorded times come from the leader's clock.
//
// A secondary datacenter records the use of a global token only after it has reported the use to the primary. Until that succeeds,
// the server that saw the use repeats its report.
func (e *ACLSystem) tokensUsed(ctx context.Context, req *wire.ACLTokensUsedRequest, _ *wire.Empty) error {
	if !e.Enabled() {
		return nil
	}
	s, now := e.cfg.State(), time.Now()
	var local, global []string
	for _, id := range tokensDueForRecord(s, req.TokenIDs, now) {
		_, t := s.ACLToken(nil, id)
		switch {
		case t == nil:
		case t.Local:
			local = append(local, id)
		default:
			global = append(global, id)
		}
	}
	if !e.Secondary() {
		return e.recordUses(ctx, now, append(local, global...))
	}
	if err := e.recordUses(ctx, now, local); err != nil || len(global) == 0 {
		return err
	}
	if err := e.reportUsesToPrimary(ctx, global); err != nil {
		return fmt.Errorf("tell datacenter %s which global tokens are in use: %w", e.cfg.Settings.PrimaryDatacenter, err)
	}
	return e.recordUses(ctx, now, global)
}

func (e *ACLSystem) recordUses(ctx context.Context, now time.Time, accessors []string) error {
	if len(accessors) == 0 {
		return nil
	}
	return e.apply(ctx, fsm.ACLTokenUses, usesAt(now, accessors))
}

// reportUsesToPrimary tells the primary datacenter that global tokens are in use in this datacenter.
func (e *ACLSystem) reportUsesToPrimary(ctx context.Context, accessors []string) error {
	dc := e.cfg.Settings.PrimaryDatacenter
	if e.calls.RunsConsul(dc) {
		return nil // Consul records no uses
	}
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	req := &wire.ACLTokensUsedRequest{TokenIDs: accessors, Datacenter: dc}
	return call.Hop(e.cfg.Router.Call(ctx, wire.MethodACLTokensUsed, req, &wire.Empty{}, rpcroute.CallOptions{Datacenter: wire.Fold(dc)}))
}

// mayReportUses checks a report from a server of another datacenter. It refuses a report that is too long, or that names a local
// token of this datacenter, which that server cannot have seen.
func (e *ACLSystem) mayReportUses(_ context.Context, peer rpcserver.Peer, req *wire.ACLTokensUsedRequest) error {
	isOfThisDatacenter := peer.Classes()&wire.AllowServer != 0
	if isOfThisDatacenter {
		return nil
	}
	if len(req.TokenIDs) > maxUses {
		return fmt.Errorf("%w: the request names %d tokens, and at most %d are allowed",
			wire.ErrPermissionDenied, len(req.TokenIDs), maxUses)
	}
	for _, id := range req.TokenIDs {
		if _, t := e.cfg.State().ACLToken(nil, id); t != nil && t.Local {
			return fmt.Errorf("%w: token %s is only valid in datacenter %s, so no other datacenter can use it",
				wire.ErrPermissionDenied, t.AccessorID, e.cfg.Datacenter)
		}
	}
	return nil
}

func usesAt(now time.Time, accessors []string) *fsm.ACLTokenUsesRequest {
	return &fsm.ACLTokenUsesRequest{Time: now.UTC().Truncate(time.Second), TokenIDs: accessors}
}

// trackingSince returns the time since which token use is tracked, or the zero time if it is not tracked. The state stores that time
// under the empty accessor ID.
func trackingSince(s *state.Store) time.Time { return s.ACLTokenLastUse("") }

// startTrackingTokenUse records that token use is tracked from now on, unless it is tracked already.
func (e *ACLSystem) startTrackingTokenUse(ctx context.Context) error {
	if !trackingSince(e.cfg.State()).IsZero() {
		return nil
	}
	_, err := e.cfg.Consensus.Apply(ctx, fsm.ACLTokenUses, usesAt(time.Now(), nil))
	return err
}

// stopTrackingTokenUse records that token use is not tracked from now on. It retries until it succeeds, ctx ends, or this server
// loses the leadership.
func (e *ACLSystem) stopTrackingTokenUse(ctx context.Context) {
	for ctx.Err() == nil && !trackingSince(e.cfg.State()).IsZero() && e.cfg.Consensus.IsLeader() {
		if _, err := e.cfg.Consensus.Apply(ctx, fsm.ACLTokenUses, &fsm.ACLTokenUsesRequest{End: true}); err == nil {
			return
		}
		sleep.For(ctx, writeRetryPause)
	}
}

// tokenUse returns the last recorded use of a token, and since when all its uses are known. A secondary datacenter leaves out
// UsesKnownSince for a global token, because only the primary datacenter learns of all uses of such a token.
func (e *ACLSystem) tokenUse(s *state.Store, t *wire.ACLToken) wire.ACLTokenUse {
	u := wire.ACLTokenUse{LastUsed: s.ACLTokenLastUse(t.AccessorID)}
	if e.Secondary() && !t.Local {
		return u
	}
	u.UsesKnownSince = trackingSince(s)
	if !u.UsesKnownSince.IsZero() && u.UsesKnownSince.Before(t.CreateTime) {
		u.UsesKnownSince = t.CreateTime
	}
	return u
}

// takeUsed returns the accessor IDs of the tokens that were used since the last call.
func (c *callerCache) takeUsed() []string {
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
func (c *callerCache) keepUsed(accessors ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.used = append(c.used, accessors...)
}
