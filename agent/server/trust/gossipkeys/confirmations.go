package gossipkeys

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

// This file waits until the agents of this datacenter have confirmed a phase of a key change.

const (
	// phaseWait is how long a datacenter waits for its agents before it reports the missing ones.
	phaseWait = 5 * time.Second
	// phaseWaitPerAgent is added to phaseWait for each agent.
	phaseWaitPerAgent = 2 * time.Millisecond
	// maxPhaseWait limits the sum. It is one second below the time for which the datacenter that leads the change waits for the reply.
	maxPhaseWait = phaseWait + secureplan.RemoteTimeout - time.Second
)

// awaitPhase waits until the agents of this datacenter have confirmed the phase in the plan. After a timeout, the missing agents are in
// the reply's Waiting. A forced change goes on without them, so they are in Left (left out) instead. The reply also lists the agents that
// are away: they belong to the cluster, but cannot take part now (see wire.AwayAgent).
func (k *Manager) awaitPhase(ctx context.Context, change *wire.KeyChange) *wire.KeyPhaseReply {
	ctx, cancel := context.WithTimeout(ctx, min(phaseWait+k.cfg.Plan.PerAgent(phaseWaitPerAgent), maxPhaseWait))
	defer cancel()
	reply := &wire.KeyPhaseReply{}
	countMissing := func(ws state.WatchSet) int {
		if runningChange(k.cfg.State(), ws).Key != change.Key {
			cancel() // another change has replaced this one, so no further agent confirms it
		}
		reply = k.phaseProgress(change)
		return len(reply.Waiting)
	}
	if change.Phase != wire.KeysSettled && !k.cfg.Plan.Await(ctx, retryPause, countMissing) {
		reply = k.phaseProgress(change) // some may have confirmed since the last pass
		reply.Waiting = wire.FewWaiting(reply.Waiting)
		if change.Force {
			reply.Waiting, reply.Left = nil, reply.Waiting
		}
	}
	isEvicted := func(a wire.AwayAgent) bool { return change.Lacks(a.Datacenter, a.Node) }
	reply.Away = slices.DeleteFunc(k.cfg.Plan.AwayFromKeyChange(), isEvicted)
	return reply
}

// phaseProgress counts the agents of this datacenter that have confirmed a phase, and lists the missing agents with the reason.
func (k *Manager) phaseProgress(change *wire.KeyChange) *wire.KeyPhaseReply {
	reply, outlook := &wire.KeyPhaseReply{}, k.cfg.Plan.Outlook()
	for _, m := range k.cfg.Plan.Members() {
		takesPart := m.Status == serf.StatusAlive
		if m.Status == serf.StatusFailed {
			takesPart = wouldLoseContact(change, outlook, new(members.Parse(m)))
		}
		if !takesPart || change.Lacks(k.cfg.Datacenter, m.Name) { // Lacks: the change evicts this member
			continue
		}
		reply.Agents++
		why := ""
		switch c := k.cfg.Plan.Reports.Of(m.Name).Keys; {
		case m.Status == serf.StatusFailed:
			why = "it is down, and has only the old key: start it, or remove it (lictor force-leave " + shell.Argument(m.Name) + ")"
		case c == nil, c.Key != change.Key, c.Error == "" && c.Keys < change.Phase: // c.Keys is the phase that the agent has confirmed
			why = "it has not responded yet"
		case c.Error != "":
			why = c.Error
		}
		if why == "" {
			reply.Done++
		} else {
			reply.Waiting = append(reply.Waiting, wire.SecureWaiting{Node: m.Name, Datacenter: k.cfg.Datacenter, Why: why})
		}
	}
	return reply
}

// wouldLoseContact reports whether a phase must wait for a failed member, which could not get the new key later. Only the first phase
// waits: once the others encrypt with the new key, the member cannot join any more. Two kinds of change do not wait for failed members:
// an eviction, because the attacker has the old key, too, and a local change, because the other datacenters refuse the old key.
func wouldLoseContact(change *wire.KeyChange, outlook *secureplan.Outlook, m *members.Member) bool {
	isEviction := len(change.Without) > 0
	if change.Phase != wire.KeysInstall || isEviction || change.Local {
		return false
	}
	return !outlook.CanFetchMissedKey(m) && !outlook.HasNoKey(m)
}
