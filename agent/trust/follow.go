package trust

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"lictor/rpc/wire"
)

// This file makes the agent follow the plan: it applies each step of "lictor secure" like a reload, and confirms the step to the leader.
//
// A setting is outdated if the agent's own configuration asks for less encryption than the plan. The plan overrides such settings, and
// the agent lists them in its confirmations.

// reconfirmEvery is how often an agent repeats its outdated settings, which a new leader must learn. See also mustReconfirm.
const reconfirmEvery = time.Minute

// follower is the state of the duty to follow the plan.
type follower struct {
	rec        *Reconciler
	followed   *wire.SecurePlanReply // the last answer that the agent has followed completely, or nil
	followedAt time.Time
	failures   int // consecutive attempts that had to be repeated

	// troubledPlan is the latest plan for which this agent may have reported an error: an attempt has failed, or the agent has started
	// during that plan. hasStarted means that it has seen its first answer.
	troubledPlan *wire.SecurePlan
	hasStarted   bool

	// rehearsed identifies the certificates and servers of the last successful rehearsal, and rehearsedAt is its time.
	rehearsed   string
	rehearsedAt time.Time
}

func (rec *Reconciler) planDuty() *duty {
	f := &follower{rec: rec}
	return &duty{check: f.check, attempt: f.attempt}
}

func (f *follower) check() *need {
	rec, answer := f.rec, f.rec.answers.latest()
	if answer != nil && !f.hasStarted {
		f.troubledPlan, f.hasStarted = answer.Plan, true
	}
	if answer == nil || answer.Plan == nil {
		return nil
	}
	isKnown := f.followed != nil && f.followed.Plan.ModifyIndex == answer.Plan.ModifyIndex && f.followed.CA == answer.CA
	mustRepeatOutdated := len(rec.reportedOutdated) > 0 && (answer != f.followed || time.Since(f.followedAt) > reconfirmEvery)
	if isKnown && !rec.unconfirmed && !mustRepeatOutdated && !f.mustReconfirm(answer.Plan) && f.failures == 0 {
		return nil
	}
	cfg, plan := rec.cfg.Settings(), answer.Plan
	cost := costOf(plan, wire.ParseSecureStep(cfg.Step), len(cfg.Outdated) > 0)
	if f.failures > 0 {
		cost = max(cost, callCost)
	}
	if forcesKeyChange(plan) {
		cost = rec.newsCost()
	}
	n := need{cause: strconv.FormatUint(plan.ModifyIndex, 10), backoff: eager, cost: cost}
	if !isKnown {
		n.delay = max(rec.ownDelay(cost)-answer.Lingered, 0)
	}
	return &n
}

// mustReconfirm reports whether the cluster still waits at a plan, which may be nil, although all agents have had their time. The cause may be
// this agent's report of an error, which a partition has delayed, and which has then replaced its confirmation.
func (f *follower) mustReconfirm(plan *wire.SecurePlan) bool {
	isPlan := func(other *wire.SecurePlan) bool { return other != nil && other.ModifyIndex == plan.ModifyIndex }
	if plan == nil || !isPlan(f.troubledPlan) || f.followed == nil || !isPlan(f.followed.Plan) {
		return false
	}
	isWaiting := plan.Changes() || plan.Keys.Phase != wire.KeysSettled
	return isWaiting && time.Since(f.followedAt) > reconfirmEvery+f.rec.window(handshakeCost)
}

// forcesKeyChange reports whether a plan, which may be nil, has a change of the gossip key that waits for nobody.
func forcesKeyChange(plan *wire.SecurePlan) bool {
	return plan != nil && plan.Keys.Force && plan.Keys.Phase != wire.KeysSettled
}

// attempt logs its failures itself, and tells the leader.
func (f *follower) attempt(ctx context.Context) error {
	rec := f.rec
	// An old plan must not undo a step or a key that a renewal has brought.
	if mayBeOld := f.failures > 0 || rec.unconfirmed || rec.answers.missingFor() > 0 || f.mustReconfirm(rec.answers.plan()); mayBeOld {
		if err := rec.refreshPlan(ctx); err != nil {
			f.failures++
			return err
		}
	}
	answer := rec.answers.latest()
	if answer.Plan == nil { // the state of the servers was replaced since the check
		return nil
	}
	if mustRetry := f.followKeys(ctx, answer.Plan) || f.followStep(ctx, answer); mustRetry {
		f.troubledPlan = answer.Plan
		if ctx.Err() == nil { // an interruption is no failure: the next attempt is urgent, and need not ask for the plan first
			f.failures++
		}
		return nil
	}
	f.followed, f.followedAt, f.failures, rec.unconfirmed = answer, time.Now(), 0, false
	return nil
}

// followStep takes the step of the plan and confirms it to the leader. mustRetry is true if the caller has to retry: the step or its
// confirmation failed, the rehearsal of the next step failed, or the leader asks for another confirmation.
func (f *follower) followStep(ctx context.Context, r *wire.SecurePlanReply) (mustRetry bool) {
	rec, plan := f.rec, r.Plan
	self := rec.cfg.Settings().Self
	beginsLater := waitsForServers(plan) && !self.Server
	if !plan.HasStep() || plan.Excepts(self.Node) || beginsLater {
		return false
	}
	err := rec.takeStep(ctx, r)
	confirmation := &wire.SecureConfirmation{Step: plan.Step, Index: plan.ModifyIndex, Outdated: rec.cfg.Settings().Outdated}
	// For a settled plan, the leader needs a confirmation only if the agent has outdated settings, has just got rid of them, or has
	// taken a step that it has not confirmed yet.
	hasNews := len(confirmation.Outdated) > 0 || len(rec.reportedOutdated) > 0 || rec.unconfirmed
	if err == nil && plan.Settled && !hasNews {
		return false
	}
	if err != nil && f.failures == 0 { // the servers may not be ready yet, so the first failure is not reported
		rec.log.Info("could not apply the cluster's encryption step immediately; will try again", "step", plan.Step, "error", err)
		return true
	}
	if err != nil {
		rec.log.Warn("could not apply the cluster's encryption step; will try again", "step", plan.Step, "error", err)
		confirmation.Error = err.Error()
	} else if next := plan.Step.Towards(plan.Target); next > plan.Step && next >= wire.SecureSending {
		// The next step depends on TLS. The confirmation tells the leader which handshakes would fail, and the time on this machine.
		confirmation.Ahead = f.rehearse(ctx)
		confirmation.Clock = time.Now()
	}
	reply, confirmErr := rec.confirm(ctx, confirmation)
	if confirmErr != nil {
		return true
	}
	rec.reportedOutdated = confirmation.Outdated
	rehearsalFailed := len(confirmation.Ahead) > 0
	return err != nil || rehearsalFailed || reply.Again
}

// takeStep brings this agent to the step of the plan, if it is not there yet.
// An agent without a certificate from this cluster gets its first one instead (see adopt), unless the plan is settled or lowers the
// encryption. takeStep returns an error if the step would reduce the agent's encryption and the operator has not asked for that.
func (rec *Reconciler) takeStep(ctx context.Context, r *wire.SecurePlanReply) error {
	cfg, plan := rec.cfg.Settings(), r.Plan
	self := cfg.Self
	api, _ := wire.ParseSecureAPI(cfg.API)
	ownStep := wire.ParseSecureStep(cfg.Step)
	switch {
	case plan.Step == wire.SecurePlain && !plan.Lowering:
		return nil // there is nothing to do yet
	case plan.Step != wire.SecurePlain && !self.Trusts(r.CA): // the agent has no certificate from this cluster
		if plan.Lowering || plan.Settled {
			// If the plan lowers the encryption, this agent has nothing from the cluster to undo. If the plan is settled, the agent
			// needs a join token or a late adoption (see adopt_late.go).
			return nil
		}
		if err := rec.adopt(ctx, r); err != nil {
			return err
		}
	case cfg.Step == plan.Step.String() && api == plan.Settings().API:
		return nil // the agent has taken this step already
	case plan.Passed(ownStep):
		return nil // the agent has learned of a later step from another server
	case ownStep > plan.Step && !plan.Lowering:
		return fmt.Errorf("the cluster is at step %q and will not go beyond %q, but this agent is already at %q, "+
			"and does not lower its encryption without a command: run lictor secure -to=%s",
			plan.Step, plan.Target, cfg.Step, cfg.Step)
	default:
		if err := rec.recordKeyInUse(); err != nil {
			return err
		}
		if err := self.TakeStep(plan); err != nil {
			return err
		}
	}
	if plan.Lowering {
		return rec.useMembership(AllowLowering)
	}
	return rec.useMembership(RefuseLowering)
}

// recordKeyInUse writes the primary gossip key into member.json. useMembership installs the key of that file, which must not be one
// that an operator has removed from the keyring.
func (rec *Reconciler) recordKeyInUse() error {
	keys, _ := rec.cfg.LAN.Keys()
	if cfg := rec.cfg.Settings(); cfg.Enrolled && len(keys) > 0 {
		return cfg.Self.SaveGossipKey(keys[0])
	}
	return nil
}

// useMembership applies the settings that the cluster has decided, as a reload does.
func (rec *Reconciler) useMembership(lowering Lowering) error {
	rec.statements.reread()
	if err := rec.cfg.FollowCluster(lowering); err != nil {
		return err
	}
	cfg := rec.cfg.Settings()
	for _, line := range cfg.Outdated {
		rec.log.Warn("this setting is weaker than the cluster's encryption, and has no effect", "where", line)
	}
	rec.log.Info("this agent follows the cluster's encryption",
		"step", cfg.Step, "gossip", rec.cfg.LAN.Posture(), "rpc", rec.cfg.TLS.RPC().Posture())
	rec.unconfirmed = true
	return nil
}

// isMember reports whether this agent uses a certificate from the cluster for RPC. It returns false after the cluster has gone back
// to plaintext.
func (rec *Reconciler) isMember() bool { return rec.cfg.Settings().isMember() }
