package trust

import (
	"context"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file prevents a thundering herd. When all client agents react to the same event, each first waits for a random part of a
// window that grows with the number of agents. So the servers see the same rate of calls in a cluster of any size. The leader's
// timeouts grow accordingly: see package secureplan.
//
// The news itself is spread too. Each agent asks its server to hold the answer back for a random time, so that a server does not wake
// thousands of queries at once, and changes that follow each other cost one answer. That time counts towards the wait for a step of the plan.
// Without this delay, a change of the gossip key in make test-scale takes half as much processor time again, and times out.
//
// The rate can be too high for small or busy servers. Their handshakes would time out and be repeated, and they would never catch up.
// So when its slot for a handshake has come, an agent pings its server. If the answer is late, the agent draws another slot.

// A cost is the time that the servers get for the work of one agent. The window grows by that much for each agent.
const (
	callCost      = time.Millisecond     // one or two calls on an open connection
	handshakeCost = 3 * time.Millisecond // a new connection, and perhaps a certificate
	adoptionCost  = 2 * handshakeCost    // a certificate from the leader, and the rehearsal
)

const (
	// spreadThreshold is how many agents the servers can handle at the same moment. In a cluster up to this size, no agent waits.
	spreadThreshold = 50
	// maxSpread limits the window, because any holder of the gossip key can announce members that do not exist.
	maxSpread = 2 * time.Minute
	// maxNewsDelay limits how late an agent learns of a change. A forced change of the gossip key goes on without the agents that are later.
	maxNewsDelay = 5 * time.Second
)

// spreadWindow returns the window for the given number of agents. It is 0 if they need not wait.
func spreadWindow(agents int, cost time.Duration) time.Duration {
	return min(cost*time.Duration(max(agents-spreadThreshold, 0)), maxSpread)
}

// window returns the time over which this agent and the others spread their work. Servers are few, and do not wait.
func (rec *Reconciler) window(cost time.Duration) time.Duration {
	if rec.cfg.Server != nil {
		return 0
	}
	return spreadWindow(rec.cfg.LAN.NumAlive(), cost)
}

// spreadDelay returns how long this agent waits before work that all agents do at the same event.
func (rec *Reconciler) spreadDelay(cost time.Duration) time.Duration {
	return sleep.Jitter(rec.window(cost), 0, 1)
}

// RenewalDelay returns how long this agent waits after a change of the CA, before it renews the certificates of its services.
func (rec *Reconciler) RenewalDelay() time.Duration {
	return serverLag + rec.spreadDelay(handshakeCost)
}

// ownDelay is like spreadDelay, but always returns the same part of the window. So time spent in a small window counts towards a larger one.
func (rec *Reconciler) ownDelay(cost time.Duration) time.Duration {
	return time.Duration(rec.position * float64(rec.window(cost)))
}

// newsCost returns the cost by which the answers to the query for the plan are spread.
func (rec *Reconciler) newsCost() time.Duration {
	return min(callCost, maxNewsDelay/time.Duration(max(rec.cfg.LAN.NumAlive()-spreadThreshold, 1)))
}

// maxPostponements is how often an agent postpones its slot. Without a limit, a server could keep its agents from following the cluster.
const maxPostponements = 32

// timeSlot is the moment at which an agent may make an attempt. The zero value means that it has none.
type timeSlot struct {
	at            time.Time
	postponements int // how often the agent has postponed this work
}

// postpone is called when a slot has come. If the work needs a handshake and the server lags, it moves the slot, and returns true. For less
// work, a ping for each slot would cost a lagging server more than the work itself.
func (rec *Reconciler) postpone(ctx context.Context, t *timeSlot, cost time.Duration) bool {
	if cost <= callCost || rec.window(cost) == 0 || t.postponements == maxPostponements || !rec.serverLags(ctx) {
		return false
	}
	t.postponements++
	t.at = time.Now().Add(rec.spreadDelay(cost))
	return true
}

// scheduleWithin sets the slot to maxDelay from now, unless an earlier slot is set already. So a plan that keeps changing does not
// postpone the slot again and again.
func (t *timeSlot) scheduleWithin(maxDelay time.Duration) {
	if latest := time.Now().Add(maxDelay); t.at.IsZero() || latest.Before(t.at) {
		t.at = latest
	}
}

// costOf returns the cost of the work that a new version of the plan causes on a client agent. ownStep is the agent's step.
// hasOutdatedSettings means that the agent must report settings that are weaker than the plan. The result is 0 if the agent need not
// call a server.
func costOf(plan *wire.SecurePlan, ownStep wire.SecureStep, hasOutdatedSettings bool) time.Duration {
	takesSteps := plan.Changes() && !waitsForServers(plan)
	adoptsOrRehearses := !plan.Lowering && (ownStep < wire.SecureReady || plan.Step == wire.SecureReady)
	keepsConnections := ownStep == plan.Step || ownStep == wire.SecureSending && plan.Step == wire.SecureStrict
	switch {
	case takesSteps && adoptsOrRehearses:
		return adoptionCost
	case takesSteps && !keepsConnections:
		return handshakeCost
	case takesSteps, hasOutdatedSettings, plan.Keys.Phase != wire.KeysSettled:
		return callCost
	}
	return 0
}

// waitsForServers reports whether the plan is at a step before "ready", in which client agents have nothing to do yet.
func waitsForServers(plan *wire.SecurePlan) bool {
	if plan.Step == wire.SecurePlain {
		return !plan.Lowering && plan.Target > wire.SecurePlain
	}
	return plan.Step == wire.SecureServers
}
