package identity

import (
	"context"
	"fmt"
	"slices"
	"time"

	"lictor/agent/members"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file makes the agent follow the steps of "lictor secure". The plan is the servers' record of the current step and of the target.
// The agent watches the plan with a blocking query, applies each new step like a reload, and confirms the step to the leader. The same
// query brings changes of the gossip key, of the CAs and of the revocations.
//
// A plan is settled when all agents have taken its target step. An agent's turn is the random moment at which it acts on a new plan, so
// that the agents do not all call the servers at once.
//
// A setting is outdated if the agent's own configuration asks for less encryption than the plan. The plan overrides such settings, and
// the agent lists them in its confirmations.

// Times of followSecure.
const (
	secureWait      = 10 * time.Minute       // how long a blocking query for the plan may wait
	secureReconfirm = time.Minute            // replaces secureWait while the agent has outdated settings, which a new leader must learn
	secureRetry     = 200 * time.Millisecond // first pause after a failure; each further one is longer
	secureRetryMax  = 5 * time.Second
	secureStale     = 10 * time.Second // how stale the answer of a server may be
	secureNoMethod  = 5 * time.Minute  // pause if the servers do not know the method
	secureCatchUp   = 3 * time.Second  // without an answer for this long, the agent suspects that the servers refuse it
	// maxTurnSleep is how long an agent may sleep until its turn, during which it does not query the plan. It is also the longest wait in
	// a forced change of the gossip key.
	maxTurnSleep = 5 * time.Second
)

// followSecure asks for the plan of the datacenter, and takes each of its steps. It returns when ctx
// ends.
func (k *Keeper) followSecure(ctx context.Context) {
	f := &secureFollower{k: k}
	for ctx.Err() == nil {
		if pause := f.round(ctx); pause > 0 {
			sleep.For(ctx, pause)
		}
	}
}

// secureFollower is the state of followSecure. Only that goroutine uses it.
type secureFollower struct {
	k                *Keeper
	index            uint64    // index for the next blocking query; 0 makes the query return at once
	newestPlanIndex  uint64    // ModifyIndex of the newest plan that this agent has seen
	olderPlansSince  time.Time // since when the servers have answered with older plans than that; otherwise zero
	attempts         pacer     // limits the renewals that handleFailedQuery starts
	failures         int       // consecutive rounds that had to be repeated
	reportedOutdated bool      // the last confirmation listed local settings that are weaker than the plan
	caIDs            []string  // IDs of the CAs that the cluster had when the agent last asked
	turn             turn      // when the agent may act on the plan; zero unless the agent is waiting for that moment
	// rehearsed identifies the certificates and servers of the last successful rehearsal, which is a trial of the TLS handshakes that
	// the next step needs. rehearsedAt is its time.
	rehearsed   string
	rehearsedAt time.Time
}

// renewIfCAsChanged schedules a renewal if the cluster's CAs have changed. The renewal also tells the agent which CAs to stop trusting. The
// first answer has no earlier list to compare with, so the agent then checks whether the cluster's signing CA is the issuer
// of its certificate.
func (f *secureFollower) renewIfCAsChanged(r *wire.SecurePlanReply) {
	var changed bool
	if isFirstAnswer := len(f.caIDs) == 0; isFirstAnswer {
		issuer, err := f.k.cfg.TLS.IssuerHash()
		changed = err == nil && issuer != r.CA
	} else {
		changed = !slices.Equal(f.caIDs, r.Roots)
	}
	if changed {
		f.k.trust.markLearnedByRPC()
		f.k.scheduleSpreadRenewal(causeRPC)
	}
	f.caIDs = r.Roots
}

// round asks for the plan once, and follows it. It returns how long to wait before the next round.
func (f *secureFollower) round(ctx context.Context) time.Duration {
	k := f.k
	if k.hasConsulServer() {
		return jitter(secureRetryMax) // Consul's servers do not know the method, and the cluster has no plan yet
	}
	req := &wire.SecurePlanRequest{QueryOptions: wire.QueryOptions{
		MinQueryIndex: f.index, MaxQueryTime: f.queryWait(), AllowStale: true, MaxStaleDuration: secureStale,
	}}
	req.KnownRevoked, req.Member = k.revoked.fingerprint(), k.memberState()
	var reply wire.SecurePlanReply
	// A server may add up to a sixteenth to the wait of a blocking query, as jitter.
	callCtx, cancel := context.WithTimeout(ctx, secureWait+secureWait/16+k.cfg.Router.HoldTimeout())
	err := k.cfg.Call(callCtx, wire.MethodSecurePlan, req, &reply)
	cancel()
	switch {
	case ctx.Err() != nil:
		return 0
	case wire.LacksMethod(err):
		if k.hasConsulServer() { // an agent that has just started did not know the servers before the call
			return jitter(secureRetryMax)
		}
		return jitter(secureNoMethod)
	case err != nil:
		return f.handleFailedQuery()
	}
	if k.unansweredSince.Swap(nil) != nil {
		f.failures = 0 // the servers answer again after an outage
	}
	if reply.Index < f.index { // the state of the servers was replaced, for example by a restored backup
		f.index = 0
	}
	if allAgentsWillReact := f.index != 0 && reply.Index != f.index; allAgentsWillReact {
		k.cfg.Router.ExpectBusyServers()
	}
	k.keyChanges.Store(reply.Plan != nil && reply.Plan.Keys.Phase != wire.KeysSettled)
	k.serverGossipKey.Store(reply.GossipKey)
	if askAgain := k.followRoster(&reply); askAgain {
		f.index = 0
		return 0
	}
	k.revoked.applyList(k, &reply)
	f.renewIfCAsChanged(&reply)
	bringsOnlyStatements := len(reply.Statements) > 0 && f.index != 0 && reply.Plan != nil && reply.Plan.ModifyIndex == f.newestPlanIndex
	isKnownPlan := reply.Index == f.index || bringsOnlyStatements
	nothingNew := isKnownPlan && !f.reportedOutdated && !k.unconfirmed.Load() && f.turn.at.IsZero()
	if nothingNew || reply.Plan == nil {
		f.index, f.turn = reply.Index, turn{}
		return 0
	}
	return f.followPlan(ctx, &reply)
}

// queryWait returns how long the next blocking query for the plan may wait.
func (f *secureFollower) queryWait() time.Duration {
	k, wait := f.k, secureWait
	if f.reportedOutdated {
		wait = secureReconfirm
	}
	if k.missedAdoption.Load() { // the agent still waits for a certificate from the cluster, and must confirm its arrival soon
		wait = secureStale
	}
	// A server queries its own state. During a partition that state does not change, so a long query would hide the partition.
	if k.cfg.Server != nil && k.cfg.Settings().mayMissSteps() {
		wait = secureStale / 2
	}
	// After failed queries, the agent needs an answer soon. Until then, catchUpTask assumes that the agent is cut off. And a blocking
	// query would not show that the servers have come back with an older state.
	if k.unansweredSince.Load() != nil {
		wait = secureRetry
	}
	if !f.turn.at.IsZero() {
		wait = min(wait, max(time.Until(f.turn.at), time.Millisecond)) // 0 would mean the default
	}
	return wait
}

// followPlan applies the plan in reply: first the change of the gossip key, then the step. It returns how long to wait before
// the next round.
//
// A plan that is older than one that the agent has seen is ignored for a while. The step is skipped if the plan has none, or if the
// plan lists this node as an exception.
func (f *secureFollower) followPlan(ctx context.Context, reply *wire.SecurePlanReply) time.Duration {
	k := f.k
	if reply.Plan.ModifyIndex >= f.newestPlanIndex {
		f.olderPlansSince = time.Time{}
	} else if f.olderPlansSince.IsZero() {
		f.olderPlansSince = time.Now()
	}
	// An older plan may come from a server that lags, but not for long. If older plans keep coming, the state of the servers
	// was replaced, for example by a restored backup, and the agent accepts the older plan.
	serverMayLag := !f.olderPlansSince.IsZero() && time.Since(f.olderPlansSince) < 3*secureStale
	if serverMayLag {
		return f.retry(reconnectShare)
	}
	cfg := k.cfg.Settings()
	// All agents get a new plan at the same moment. So each first waits for a random time, which grows with share: the time that the
	// servers need for one agent's work (see spread.go).
	share := shareOf(reply.Plan, wire.ParseSecureStep(cfg.Step), len(cfg.Outdated) > 0)
	planChanged := reply.Plan.ModifyIndex != f.newestPlanIndex
	f.newestPlanIndex, f.olderPlansSince = reply.Plan.ModifyIndex, time.Time{}
	if planChanged {
		f.turn.scheduleWithin(k.spreadDelay(share))
	}
	if !f.awaitTurn(ctx, reply.Plan, share) {
		f.index = reply.Index
		return 0
	}
	retryShare := max(shareAfterFailures(share, f.failures+1), reconnectShare)
	if mustRetry := f.followKeys(ctx, &reply.Plan.Keys); mustRetry {
		return f.retryInTurn(retryShare)
	}
	if !reply.Plan.HasStep() || reply.Plan.Excepts(k.cfg.Settings().Self.Node) {
		f.index, f.failures = reply.Index, 0
		return 0
	}
	mustRetry, err := f.followStep(ctx, reply)
	if ctx.Err() != nil {
		return 0
	}
	if err != nil || mustRetry {
		return f.retryInTurn(retryShare)
	}
	f.index, f.failures = reply.Index, 0
	return 0
}

// awaitTurn sleeps until the agent's turn, and reports whether the agent may now do the work for plan. Before work that needs a
// handshake, the agent pings its server, and a late answer postpones the turn: see spread.go.
//
// If the turn is more than maxTurnSleep away, awaitTurn returns false instead. The agent then waits in its next blocking query for
// the plan, which queryWait limits to the time of the turn. So the agent hears of revocations meanwhile, and does not act on a plan
// that has been replaced.
func (f *secureFollower) awaitTurn(ctx context.Context, plan *wire.SecurePlan, share time.Duration) bool {
	// A forced change of the gossip key continues after a few seconds, and shuts out the agents that have not followed. So the turn must
	// come within maxTurnSleep.
	if isForced := plan.Keys.Force && plan.Keys.Phase != wire.KeysSettled; isForced {
		wait := time.Until(f.turn.at) % maxTurnSleep // with min instead of %, all late agents would act at the same moment
		f.turn = turn{}
		return sleep.For(ctx, wait)
	}
	postponement := func() time.Duration {
		if share <= callShare { // a ping for each turn would cost a lagging server more than the work itself
			return 0 // no ping, and no postponement
		}
		return f.k.spreadDelay(share)
	}
	deadline := time.Now().Add(maxTurnSleep)
	for f.turn.at.Before(deadline) {
		if !sleep.For(ctx, time.Until(f.turn.at)) {
			return false
		}
		if postponed := f.turn.postponeIfLagging(ctx, f.k.serverLags, postponement()); !postponed {
			return true
		}
	}
	return false
}

// hasConsulServer reports whether a live server of this datacenter runs Consul.
func (k *Keeper) hasConsulServer() bool {
	return slices.ContainsFunc(k.servers(), func(m members.Member) bool { return m.Answers() && !m.IsLictor() })
}

// retry counts a failure, and returns how long to wait after it. share is the time that the servers need for this agent's next
// attempt: see spread.go.
func (f *secureFollower) retry(share time.Duration) time.Duration {
	f.failures++
	return jitter(min(secureRetry*time.Duration(1+f.failures/4), secureRetryMax)) + f.k.spreadDelay(share)
}

// retryInTurn is like retry, after the work for a plan has failed. It returns only the backoff. The random wait that spreads the agents
// becomes the next turn, so that the agent watches the plan during that wait.
func (f *secureFollower) retryInTurn(share time.Duration) time.Duration {
	const noSpread = 0
	pause := f.retry(noSpread)
	f.index = 0 // the next query returns at once
	f.turn.at = time.Now().Add(pause + f.k.spreadDelay(share))
	return pause
}

// handleFailedQuery records a failed query for the plan, and returns how long to wait. The servers may refuse the agent because the
// cluster has changed without it: catchUpTask handles that case.
func (f *secureFollower) handleFailedQuery() time.Duration {
	k, now := f.k, time.Now()
	k.unansweredSince.CompareAndSwap(nil, &now)
	// With auto_encrypt, the cause may be that the servers have dropped the CA of the agent's certificate. A renewal helps then,
	// because auto_encrypt needs no valid certificate.
	usesAutoEncrypt := k.cfg.AutoEncrypt.hasCertificate()
	if usesAutoEncrypt && now.Sub(*k.unansweredSince.Load()) > secureCatchUp && f.attempts.allow(now) {
		k.RenewSoon()
	}
	return f.retry(reconnectShare)
}

// followStep takes the step of the plan and confirms it to the leader. mustRetry is true if the caller has to retry: the step or its
// confirmation failed, the rehearsal of the next step failed, or the leader asks for another confirmation.
func (f *secureFollower) followStep(ctx context.Context, r *wire.SecurePlanReply) (mustRetry bool, err error) {
	k, plan := f.k, r.Plan
	self := k.cfg.Settings().Self
	if waitsForServers(plan) && !self.Server {
		return false, nil // client agents begin with the next step
	}
	err = k.takeStep(ctx, r)
	cfg := k.cfg.Settings()
	confirmation := &wire.SecureConfirmation{
		Node: self.Node, Step: plan.Step, Index: plan.ModifyIndex, Outdated: cfg.Outdated, Member: hasCertificate(cfg),
	}
	k.updateMissedAdoption(plan, confirmation.Member)
	// For a settled plan, the leader needs a confirmation only if the agent has outdated settings, has just got rid of them, or has
	// taken a step that it has not confirmed yet.
	hasNews := len(confirmation.Outdated) > 0 || f.reportedOutdated || k.unconfirmed.Load()
	if err == nil && plan.Settled && !hasNews {
		return false, nil
	}
	if err != nil && f.failures == 0 { // the servers may not be ready yet, so the first failure is not reported
		k.log.Info("could not take a step of the cluster's encryption at once; will try again", "step", plan.Step, "error", err)
		return true, nil
	}
	if err != nil {
		k.log.Warn("could not take a step of the cluster's encryption; will try again", "step", plan.Step, "error", err)
		confirmation.Error = err.Error()
	} else if next := plan.Step.Towards(plan.Target); next > plan.Step && next >= wire.SecureSending {
		// The next step depends on TLS. The confirmation tells the leader which handshakes would fail, and the time on this machine.
		confirmation.Ahead = f.rehearse(ctx)
		confirmation.Clock = time.Now()
	}
	var reply wire.SecureConfirmReply
	if confirmErr := k.cfg.Call(ctx, wire.MethodSecureConfirm, confirmation, &reply); confirmErr != nil {
		return true, confirmErr
	}
	f.reportedOutdated = len(confirmation.Outdated) > 0
	if confirmation.Member == hasCertificate(k.cfg.Settings()) { // otherwise a certificate has arrived meanwhile, and needs a confirmation too
		k.unconfirmed.Store(false)
	}
	rehearsalFailed := len(confirmation.Ahead) > 0
	return rehearsalFailed || reply.Again, err
}

// takeStep brings this agent to the step of the plan, if it is not there yet.
// An agent without a certificate from this cluster gets its first one instead (see adopt), unless the plan is settled or lowers the
// encryption. takeStep returns an error if the step would reduce the agent's encryption and the operator has not asked for that.
func (k *Keeper) takeStep(ctx context.Context, r *wire.SecurePlanReply) error {
	k.changing.Lock()
	defer k.changing.Unlock()
	cfg, plan := k.cfg.Settings(), r.Plan
	self := cfg.Self
	api, _ := wire.ParseSecureAPI(cfg.API)
	ownStep := wire.ParseSecureStep(cfg.Step)
	switch {
	case plan.Step == wire.SecurePlain && !plan.Lowering:
		return nil // there is nothing to do yet
	case plan.Step != wire.SecurePlain && !self.Trusts(r.CA): // the agent has no certificate from this cluster
		if plan.Lowering || plan.Settled {
			// If the plan lowers the encryption, this agent has nothing from the cluster to undo. If the plan is settled, the agent
			// needs a join token or a late adoption (see leftbehind.go).
			return nil
		}
		if err := k.adopt(ctx, r); err != nil {
			return err
		}
	case cfg.Step == plan.Step.String() && api == plan.Settings().API:
		return nil // the agent has taken this step already
	case plan.Passed(ownStep):
		return nil // the agent has learned of a later step from another server
	case ownStep > plan.Step && !plan.Lowering:
		return fmt.Errorf("the cluster is at the step %q and does not go beyond %q, but this agent is at %q already, "+
			"and does not lower its encryption without a command: run lictor secure -to=%s",
			plan.Step, plan.Target, cfg.Step, cfg.Step)
	default:
		if err := self.TakeStep(plan); err != nil {
			return err
		}
	}
	return k.useMembership(plan.Lowering)
}

// useMembership applies the settings that the cluster has decided, as a reload does. If mayLower is true, it may reduce the encryption.
func (k *Keeper) useMembership(mayLower bool) error {
	k.statements.reread()
	if err := k.cfg.FollowCluster(mayLower); err != nil {
		return err
	}
	cfg := k.cfg.Settings()
	for _, line := range cfg.Outdated {
		k.log.Warn("this setting says less than the cluster has decided, and has no effect", "where", line)
	}
	k.log.Info("this agent follows the cluster's encryption",
		"step", cfg.Step, "gossip", k.cfg.LAN.Posture(), "rpc", k.cfg.TLS.RPC().Posture())
	k.unconfirmed.Store(true)
	k.CheckRenewal() // the agent may have its first certificate
	return nil
}

// isMember reports whether this agent uses a certificate from the cluster for RPC. It returns false after the cluster has gone back
// to plaintext.
func (k *Keeper) isMember() bool { return k.cfg.Settings().isMember() }
