package identity

import (
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file prevents a thundering herd. When all client agents react to the same event, each first waits for a random part of a
// window that grows with the number of agents. So the servers see the same rate of calls in a cluster of any size. The leader's
// timeouts grow accordingly: see package security.
//
// The news itself is spread too. Each agent asks its server to hold the answer back for a random time, so that a server does not wake
// thousands of queries at once, and changes that follow each other cost one answer. That time counts towards the wait for a step of the plan.
// Without this delay, a change of the gossip key in make test-scale takes half as much processor time again, and times out.

// A share is the part of the window for one agent: the time that the servers get for its work.
const (
	callShare      = time.Millisecond     // one or two calls on an open connection
	handshakeShare = 3 * time.Millisecond // a new connection, and perhaps a certificate
	adoptionShare  = 2 * handshakeShare   // a certificate from the leader, and the rehearsal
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
func spreadWindow(agents int, share time.Duration) time.Duration {
	return min(share*time.Duration(max(agents-spreadThreshold, 0)), maxSpread)
}

// window returns the time over which this agent and the others spread their work. Servers are few, and do not wait.
func (k *Keeper) window(share time.Duration) time.Duration {
	if k.cfg.Server != nil {
		return 0
	}
	return spreadWindow(k.cfg.LAN.NumAlive(), share)
}

// spreadDelay returns how long this agent waits before work that all agents do at the same event.
func (k *Keeper) spreadDelay(share time.Duration) time.Duration {
	return sleep.Jitter(k.window(share), 0, 1)
}

// RenewalDelay returns how long this agent waits after a change of the CA, before it renews the certificates of its services.
func (k *Keeper) RenewalDelay() time.Duration { return serverLag + k.spreadDelay(handshakeShare) }

// ownDelay is like spreadDelay, but always returns the same part of the window. So a wait for one share is the beginning of that for a larger one.
func (k *Keeper) ownDelay(share time.Duration) time.Duration {
	return time.Duration(k.position * float64(k.window(share)))
}

// newsShare returns the share by which the answers to the query for the plan are spread.
func (k *Keeper) newsShare() time.Duration {
	return min(callShare, maxNewsDelay/time.Duration(max(k.cfg.LAN.NumAlive()-spreadThreshold, 1)))
}

// shareOf returns the share for the work that a new version of the plan causes on a client agent. ownStep is the agent's step.
// hasOutdatedSettings means that the agent must report settings that are weaker than the plan. The result is 0 if the agent need not
// call a server.
func shareOf(plan *wire.SecurePlan, ownStep wire.SecureStep, hasOutdatedSettings bool) time.Duration {
	takesSteps := plan.Changes() && !waitsForServers(plan)
	lacksCertificate := ownStep < wire.SecureReady
	switch {
	case takesSteps && !plan.Lowering && lacksCertificate:
		return adoptionShare
	case takesSteps && !plan.Lowering && plan.Step == wire.SecureReady: // the agent rehearses the next step
		return adoptionShare
	case takesSteps && ownStep != plan.Step:
		return handshakeShare
	case takesSteps, hasOutdatedSettings, plan.Keys.Phase != wire.KeysSettled:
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
