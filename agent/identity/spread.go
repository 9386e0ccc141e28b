package identity

import (
	"context"
	"math/rand/v2"
	"time"

	"lictor/rpc/wire"
)

// This file prevents a thundering herd. When all client agents react to the same event, each first waits for a random part of a
// window that grows with the number of agents. So the servers see the same rate of calls in a cluster of any size. The leader's
// timeouts grow accordingly: see package security.
//
// That rate can be too high for small or busy servers. Their handshakes would time out and be repeated, and they would never catch up.
// So when its turn for a handshake has come, an agent pings its server. If the answer is late, the agent waits for another turn.

// A share is the part of the window for one agent: the time that the servers get for its work.
const (
	adoptionShare  = 6 * time.Millisecond // a certificate from the leader, a new connection, and the rehearsal
	renewalShare   = 3 * time.Millisecond // a certificate, and a new connection
	reconnectShare = 2 * time.Millisecond // a new connection
	callShare      = time.Millisecond     // one or two calls on an open connection
)

const (
	// spreadThreshold is how many agents the servers can handle at the same moment. In a cluster up to this size, no agent waits.
	spreadThreshold = 50
	// maxSpread limits the window, because any holder of the gossip key can announce members that do not exist.
	maxSpread = 2 * time.Minute
)

// spreadWindow returns the window for the given number of agents. It is 0 if they need not wait.
func spreadWindow(agents int, share time.Duration) time.Duration {
	return min(share*time.Duration(max(agents-spreadThreshold, 0)), maxSpread)
}

// spreadOver returns a random wait within the window for the given number of agents.
func spreadOver(agents int, share time.Duration) time.Duration {
	window := spreadWindow(agents, share)
	if window <= 0 {
		return 0
	}
	return rand.N(window)
}

// spread returns how long this agent waits before work that all agents do at the same event. Servers are few, and do not wait.
func (k *Keeper) spread(share time.Duration) time.Duration {
	if k.cfg.Server != nil {
		return 0
	}
	return spreadOver(k.cfg.LAN.NumAlive(), share)
}

// maxTurns is how many turns an agent lets pass. Without a limit, a server could keep its agents from following the cluster.
const maxTurns = 24

// turn is the moment at which an agent may do work that all agents do. The zero value means now.
type turn struct {
	at     time.Time
	passed int // how many turns the agent has let pass for this work
}

// pass is called when t has come, and reports whether the agent lets it pass because the server lags. The next turn is then after wait.
// Otherwise pass resets t, and the caller does its work. If wait is 0, as for servers and in a small cluster, no turn passes.
func (t *turn) pass(ctx context.Context, lags func(context.Context) bool, wait time.Duration) bool {
	if wait == 0 || t.passed == maxTurns || !lags(ctx) {
		*t = turn{}
		return false
	}
	*t = turn{time.Now().Add(wait), t.passed + 1}
	return true
}

// notAfter makes t come after wait at the latest. So news that keeps coming does not keep an agent from its turn.
func (t *turn) notAfter(wait time.Duration) {
	if latest := time.Now().Add(wait); t.at.IsZero() || latest.Before(t.at) {
		t.at = latest
	}
}

// maxDoublings limits how often widened doubles a share.
const maxDoublings = 2

// widened returns the share for the attempt after some failures. Each failure doubles it. The shares are estimates, and slower servers
// get more work than they can do before the agents time out. If the agents then came back at the same rate, the servers would never
// catch up.
func widened(share time.Duration, failures int) time.Duration {
	return share << min(failures, maxDoublings)
}

// shareOf returns the share for the work that a new version of the plan causes on a client agent. own is the agent's step, and
// outdated means that it has outdated settings to report. The result is 0 if the agent need not call a server.
func shareOf(plan *wire.SecurePlan, own wire.SecureStep, outdated bool) time.Duration {
	takesSteps := plan.Changes() && !waitsForServers(plan)
	lacksCertificate := own < wire.SecureReady
	switch {
	case takesSteps && !plan.Lowering && lacksCertificate:
		return adoptionShare
	case takesSteps && !plan.Lowering && plan.Step == wire.SecureReady: // it rehearses the next step
		return adoptionShare
	case takesSteps && own != plan.Step:
		return reconnectShare
	case takesSteps, outdated, plan.Keys.Phase != wire.KeysSettled:
		return callShare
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

// jitter returns a random time around pause, so that agents that have failed together do not try again together.
func jitter(pause time.Duration) time.Duration { return pause/2 + rand.N(pause) }
