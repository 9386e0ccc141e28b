package gossipkeys

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/security/secureplan"
	"lictor/rpc/wire"
)

// This file waits until the agents of this datacenter have confirmed a phase of a key change.

const (
	// phaseWait is how long a datacenter waits for its agents before it reports the missing ones.
	phaseWait = 5 * time.Second
	// phaseShare is added to phaseWait for each agent.
	phaseShare = 2 * time.Millisecond
	// maxPhaseWait limits the sum. It is one second below the timeout of the origin's call.
	maxPhaseWait = phaseWait + secureplan.RemoteTimeout - time.Second
)

// awaitPhase waits until the agents of this datacenter have confirmed the phase in the plan, or until a timeout. The reply also
// lists the agents that are away.
func (k *Manager) awaitPhase(ctx context.Context, change *wire.KeyChange) *wire.KeyPhaseReply {
	reply := k.awaitConfirmations(ctx, change)
	reply.Away = slices.DeleteFunc(k.cfg.Plan.Away(), func(a wire.AwayAgent) bool { return change.Lacks(a.Datacenter, a.Node) })
	return reply
}

// awaitConfirmations is awaitPhase without the list of the agents that are away. After the timeout, the missing agents are in the
// reply's Waiting. A forced change goes on without them, so it has them in Left.
func (k *Manager) awaitConfirmations(ctx context.Context, change *wire.KeyChange) *wire.KeyPhaseReply {
	if change.Phase == wire.KeysSettled {
		return &wire.KeyPhaseReply{}
	}
	ctx, cancel := context.WithTimeout(ctx, min(phaseWait+k.cfg.Plan.PerAgent(phaseShare), maxPhaseWait))
	defer cancel()
	for {
		answers := k.Confirmed.Count()
		reply := k.phaseProgress(change)
		if len(reply.Waiting) == 0 {
			return reply
		}
		if ctx.Err() != nil {
			reply.Waiting = wire.FewWaiting(reply.Waiting)
			if change.Force {
				reply.Waiting, reply.Left = nil, reply.Waiting
			}
			return reply
		}
		select {
		case <-ctx.Done():
		case <-k.Confirmed.Reaches(answers + len(reply.Waiting)):
		case <-time.After(k.cfg.Plan.BetweenPasses(retryPause)):
		}
	}
}

// phaseProgress counts the agents of this datacenter that have confirmed a phase, and lists the missing agents with the reason.
func (k *Manager) phaseProgress(change *wire.KeyChange) *wire.KeyPhaseReply {
	reply, away := &wire.KeyPhaseReply{}, k.cfg.Plan.Outlook()
	for _, m := range k.cfg.Plan.Members() {
		takesPart := m.Status == serf.StatusAlive
		if m.Status == serf.StatusFailed {
			takesPart = wouldBeShutOut(change, away, new(members.Parse(m)))
		}
		if !takesPart || change.Lacks(k.cfg.Datacenter, m.Name) {
			continue
		}
		reply.Agents++
		why := ""
		switch c := k.Confirmed.Of(m.Name); {
		case m.Status == serf.StatusFailed:
			why = "it is down, and has only the old key: start it, or remove it (lictor force-leave " + wire.ShellArgument(m.Name) + ")"
		case c == nil, c.Key != change.Key, c.Error == "" && c.Keys < change.Phase:
			why = "it has not answered yet"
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

// wouldBeShutOut reports whether a phase would remove the only key that a failed member can have. The phase must then wait for
// the member. An eviction never waits, because the attacker has that key, too.
func wouldBeShutOut(change *wire.KeyChange, away *secureplan.Outlook, m *members.Member) bool {
	if change.Phase != wire.KeysRemove || len(change.Without) > 0 {
		return false
	}
	return !away.CatchesUp(m) && !away.HasNoKey(m)
}
