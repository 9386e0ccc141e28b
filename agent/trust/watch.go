package trust

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"lictor/agent/members"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file learns what the cluster has. One blocking query brings the plan, the CAs, the revocations and the trust statements. Revocations
// and statements take effect at once, because they need no further call. The rest is left to the loop.

const (
	planWait     = 10 * time.Minute // how long the blocking query may wait
	planStale    = 10 * time.Second // how stale the answer of a server may be
	noMethodWait = 5 * time.Minute  // the pause if the servers do not know the method
	cutOffAfter  = 3 * time.Second  // without an answer for this long, the agent suspects that the servers refuse it
)

// answers holds the results of the queries for the plan. The zero value is ready, and safe for concurrent use.
type answers struct {
	newest       atomic.Pointer[wire.SecurePlanReply]
	missingSince atomic.Pointer[time.Time] // the first in a series of failed queries; nil while the servers answer
}

// latest returns the newest answer, or nil before the first. The caller must not change it.
func (a *answers) latest() *wire.SecurePlanReply { return a.newest.Load() }

// plan returns the plan in the newest answer, or nil.
func (a *answers) plan() *wire.SecurePlan {
	if answer := a.latest(); answer != nil {
		return answer.Plan
	}
	return nil
}

// missingFor returns for how long the queries have failed, or 0 if the last one has succeeded.
func (a *answers) missingFor() time.Duration {
	if since := a.missingSince.Load(); since != nil {
		return max(time.Since(*since), time.Nanosecond)
	}
	return 0
}

// queryPlan asks for the plan, takes the statements in the answer, and records whether the servers answer. With an index other than 0, it
// waits for a change. The answer of a server at another statement is an error, and counts as none.
func (rec *Reconciler) queryPlan(ctx context.Context, member *wire.MemberState, index uint64, wait time.Duration) (*wire.SecurePlanReply, error) {
	req := &wire.SecurePlanRequest{KnownRevoked: rec.revoked.fingerprint(), Member: member, QueryOptions: wire.QueryOptions{
		MinQueryIndex: index, MaxQueryTime: wait, AllowStale: true, MaxStaleDuration: planStale, Linger: rec.ownDelay(rec.newsCost()),
	}}
	if last := rec.answers.latest(); last != nil && index != 0 {
		req.KnownConfiguredCAs = &last.ConfiguredCAs
	}
	reply := &wire.SecurePlanReply{}
	err := rec.cfg.Call(ctx, wire.MethodSecurePlan, req, reply)
	if err == nil {
		err = rec.followStatements(member, reply)
	} else if errors.Is(context.Cause(ctx), errClusterChanged) {
		return reply, errClusterChanged
	}
	if err == nil {
		rec.answers.missingSince.Store(nil)
	} else if !wire.LacksMethod(err) && !errors.Is(err, errAskAgain) {
		rec.answers.missingSince.CompareAndSwap(nil, new(time.Now()))
	}
	return reply, err
}

var errClusterChanged = errors.New("this agent now uses the servers of another cluster")

// ClusterChanged makes the agent ask for the plan again. Its blocking query may have moved to the new servers with an index of the old ones,
// and would not show for minutes that they have other trust statements.
func (rec *Reconciler) ClusterChanged() {
	if cancel := rec.endQuery.Load(); cancel != nil {
		(*cancel)(errClusterChanged)
	}
}

// refreshPlan makes sure that the latest answer, which must exist, is current. A blocking query that stays silent does not prove that.
func (rec *Reconciler) refreshPlan(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, cutOffAfter+rec.window(handshakeCost))
	defer cancel()
	known := rec.answers.latest()
	reply, err := rec.queryPlan(ctx, rec.memberState(), 0, 0)
	if err == nil && reply.Index > known.Index {
		rec.answers.newest.CompareAndSwap(known, reply)
	}
	return err
}

// watchPlan keeps rec.answers current until ctx ends.
func (rec *Reconciler) watchPlan(ctx context.Context) {
	for w := (&planWatch{rec: rec}); ctx.Err() == nil; {
		if pause := w.round(ctx); pause > 0 {
			sleep.For(ctx, pause)
		}
	}
}

// planWatch is the state of watchPlan.
type planWatch struct {
	rec        *Reconciler
	index      uint64        // for the next query; 0 makes it return at once
	pause      time.Duration // the last backoff, or 0 after an answer
	olderSince time.Time     // since when the servers have answered with an older plan than the agent has; otherwise zero
}

// round asks for the plan once, and returns how long to wait before the next round.
func (w *planWatch) round(ctx context.Context) time.Duration {
	rec := w.rec
	if rec.hasConsulServer() {
		return sleep.Jitter(checkEvery, 0.5, 1.5) // Consul's servers do not know the method, and the cluster has no plan yet
	}
	// A server may add up to a sixteenth to the wait of a blocking query, as jitter.
	ctx, cancel := context.WithTimeout(ctx, planWait+planWait/16+rec.cfg.Router.HoldTimeout())
	defer cancel()
	ctx, endQuery := context.WithCancelCause(ctx)
	defer endQuery(nil)
	rec.endQuery.Store(&endQuery)
	member := rec.memberState()
	reply, err := rec.queryPlan(ctx, member, w.index, w.queryWait())
	switch {
	case wire.LacksMethod(err) && rec.hasConsulServer(): // an agent that has just started did not know the servers before the call
		return sleep.Jitter(checkEvery, 0.5, 1.5)
	case wire.LacksMethod(err):
		return sleep.Jitter(noMethodWait, 0.5, 1.5)
	case errors.Is(err, errAskAgain):
		w.index = 0
		return 0
	case errors.Is(err, errClusterChanged):
		w.index = 0
		return rec.spreadDelay(callCost)
	case err != nil:
		return w.retry()
	}
	defer rec.CheckNow()
	w.index = 0
	mustAskAgain := rec.revoked.applyList(rec, reply)
	if w.serverMayLag(reply.Plan) {
		reply.Plan = rec.answers.plan()
		rec.answers.newest.Store(reply)
		return w.retry()
	}
	last := rec.answers.newest.Swap(reply)
	if last != nil && rec.isUrgent(last, reply) {
		rec.interrupt()
	}
	if mustAskAgain {
		return w.retry()
	}
	w.pause = 0
	if becameMember := member == nil && rec.memberState() != nil; !becameMember { // members get more in their answers
		w.index = reply.Index
	}
	return 0
}

// isUrgent reports whether next has news for which the cluster may not wait: a phase of a forced change of the gossip key, or other CAs. An operator
// can drop the old ones by force, and servers that have not renewed by then could cost the quorum.
func (rec *Reconciler) isUrgent(last, next *wire.SecurePlanReply) bool {
	hasNewPhase := forcesKeyChange(next.Plan) && (last.Plan == nil || last.Plan.ModifyIndex != next.Plan.ModifyIndex)
	return hasNewPhase || (rec.cfg.Server != nil && !slices.Equal(last.Roots, next.Roots))
}

func (w *planWatch) retry() time.Duration {
	w.pause = eager.After(w.pause)
	return sleep.Jitter(w.pause, 0.5, 1.5) + w.rec.spreadDelay(callCost)
}

// serverMayLag reports whether the agent should ignore a plan, because it has seen a newer one. No server lags for long. If older plans keep
// coming, the state of the servers was replaced, for example by a restored backup.
func (w *planWatch) serverMayLag(plan *wire.SecurePlan) bool {
	known := w.rec.answers.plan()
	if isOlder := known != nil && (plan == nil || plan.ModifyIndex < known.ModifyIndex); !isOlder {
		w.olderSince = time.Time{}
		return false
	}
	if w.olderSince.IsZero() {
		w.olderSince = time.Now()
	}
	return time.Since(w.olderSince) < 3*planStale
}

// queryWait returns how long the next query may wait.
func (w *planWatch) queryWait() time.Duration {
	switch rec := w.rec; {
	// Until it has an answer, the agent assumes that it is cut off. And a blocking query would not show that the servers have come back with
	// an older state.
	case rec.answers.missingFor() > 0:
		return eager.First
	// A server queries its own state. During a partition that state does not change, so a long query would hide the partition.
	case rec.cfg.Server != nil && (rec.cfg.Settings().mayMissSteps() || rec.answers.plan().Changes()):
		return planStale / 2
	case rec.missedAdoption(): // the agent is about to become a member
		return planStale
	}
	return planWait
}

// hasConsulServer reports whether a live server of this datacenter runs Consul.
func (rec *Reconciler) hasConsulServer() bool {
	return slices.ContainsFunc(rec.servers(), func(m members.Member) bool { return m.Answers() && !m.IsLictor() })
}
