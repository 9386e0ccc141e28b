package gossipkeys

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"lictor/agent/server/trust/secure/secureplan"
	"lictor/agent/trust/roster"
	"lictor/internal/sleep"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// This file is the origin's side of a key change. The origin is the datacenter that made the new key. Its leader takes all
// datacenters through three phases: the agents install the new key, then encrypt with it, then remove the old keys. A phase
// begins when all agents have confirmed the previous one. The other datacenters answer in phaserequest.go, and confirmations.go
// waits for the agents.

// retryPause is the pause before an unfinished phase is tried again.
const retryPause = time.Second

// Lead runs the current phase of a key change in all datacenters. If all agents have confirmed the phase, Lead writes the next
// phase into the plan, the datacenter's stored decisions about its encryption.
func (k *Manager) Lead(ctx context.Context, plan *wire.SecurePlan) error {
	change := plan.Keys
	_, err := k.fetchKey(ctx, plan, change.Key, askOnlyOrigin)
	if err != nil && k.mayBeginAgain(ctx, &change) {
		if change.Local { // the next call of CatchUp brings the key again
			sleep.For(ctx, retryPause)
			return nil
		}
		// The server that made the key is gone, so start again with a new key.
		_, err := k.beginChange(ctx, plan, Rotation{Without: change.Without, Force: change.Force})
		return err
	}
	result := k.phaseEverywhere(ctx, &change)
	if change.Phase != wire.KeysInstall && len(result.Waiting) == 0 {
		result.Waiting = k.statePhase(ctx, change.Phase, change.Key)
	}
	k.lastPhase.Store(result)
	if len(result.Waiting) > 0 {
		sleep.For(ctx, retryPause) // another datacenter may have refused at once
		return nil
	}
	err = k.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		if p.Keys.Key != change.Key || p.Keys.Phase != change.Phase {
			return errChangeInProgress
		}
		p.Keys.Phase++
		if p.Keys.Phase > wire.KeysRemove {
			p.Keys = wire.KeyChange{}
		}
		return nil
	})
	if errors.Is(err, errChangeInProgress) {
		return nil // another change has begun
	}
	if err == nil && change.Phase == wire.KeysRemove {
		change.Phase = wire.KeysSettled
		k.phaseEverywhere(ctx, &change) // tells the other datacenters that the change is over
		k.log.Info("all agents use the new gossip key", "key", change.Key, "agents", result.Agents)
	}
	return err
}

// mayBeginAgain reports whether a leader that lacks the new key replaces a change. It does if no agent encrypts with the key yet. A forced
// change can be further than that without a majority of the servers, and then no statement would ever bring the key here.
func (k *Manager) mayBeginAgain(ctx context.Context, change *wire.KeyChange) bool {
	return change.Phase == wire.KeysInstall || (change.Force && change.Phase == wire.KeysUse && k.statePhase(ctx, change.Phase, change.Key) != nil)
}

// statePhase publishes a trust statement which shows that the phase KeysUse or KeysRemove is done, or returns why it cannot. Even a forced change
// waits for that. An agent that has only the new key has then seen a statement with it, so no server that has missed the change can take it
// back. And one that misses the last phase learns from a statement which keys to remove.
func (k *Manager) statePhase(ctx context.Context, phase wire.KeyPhase, key string) []wire.SecureWaiting {
	var why string
	switch statement, err := k.cfg.Statement(ctx); {
	case err != nil:
		why = "it could not publish a trust statement: " + err.Error()
	case statement == nil:
		return nil
	case statement.GossipKey != key:
		why = "a majority of its servers does not use the new key yet"
	case phase == wire.KeysRemove && len(statement.RemovedGossipKeys) < len(statement.OldGossipKeys):
		why = "a majority of its servers has not removed the old keys yet"
	default:
		return nil
	}
	return []wire.SecureWaiting{{Datacenter: k.cfg.Datacenter, Why: why}}
}

// phaseEverywhere starts a phase at the same time in all datacenters that share the gossip key.
func (k *Manager) phaseEverywhere(ctx context.Context, change *wire.KeyChange) *wire.KeyPhaseReply {
	if change.Local {
		return k.awaitPhase(ctx, change)
	}
	return k.askEverywhere(ctx, &wire.KeyPhaseRequest{Change: *change}, k.cfg.Plan.GossipDatacenters())
}

// askEverywhere waits for the agents of this datacenter, and meanwhile sends a request to the other datacenters. It adds the
// CAs of this datacenter and a proof that this server has the WAN gossip key to the request, and returns the sum of all replies.
// In a reply, Waiting lists who still blocks the phase, Left whom a forced change leaves behind, and Away the agents that are down
// and are not waited for.
func (k *Manager) askEverywhere(ctx context.Context, template *wire.KeyPhaseRequest, otherDatacenters []string) *wire.KeyPhaseReply {
	replies := make([]wire.KeyPhaseReply, 1+len(otherDatacenters))
	var asked sync.WaitGroup
	asked.Go(func() { replies[0] = *k.awaitPhase(ctx, &template.Change) })
	var statement *roster.Statement
	if len(otherDatacenters) > 0 {
		statement, _ = k.cfg.Statement(ctx) // after an error, this server has lost the leadership, or ctx has ended
	}
	cas := k.cfg.Plan.LocalCAs()
	for i, dc := range otherDatacenters {
		asked.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, phaseWait+secureplan.RemoteTimeout)
			defer cancel()
			req := *template
			req.Datacenter, req.CAs, req.Statement = dc, cas, statement.Ref().Number
			if k.cfg.WAN != nil {
				req.Proof = k.cfg.WAN.Prove(req.Claim())
			}
			options := rpcroute.CallOptions{Datacenter: dc, FailFast: true}
			if err := k.cfg.Router.Call(ctx, wire.MethodSecureKeyPhase, &req, &replies[1+i], options); err != nil {
				replies[1+i] = wire.KeyPhaseReply{Waiting: []wire.SecureWaiting{{Datacenter: dc, Why: k.cfg.Plan.ExplainNoAnswer(dc, err)}}}
			}
		})
	}
	asked.Wait()
	sum := &wire.KeyPhaseReply{}
	for _, r := range replies {
		sum.Agents, sum.Done = sum.Agents+r.Agents, sum.Done+r.Done
		sum.Waiting, sum.Left = append(sum.Waiting, r.Waiting...), append(sum.Left, r.Left...)
		sum.Away = append(sum.Away, r.Away...)
	}
	if template.Change.Force {
		// A forced change waits for nobody. Each datacenter has moved its missing agents to Left already, so Waiting has only the
		// datacenters that did not answer.
		sum.Waiting, sum.Left = nil, append(sum.Left, sum.Waiting...)
	}
	return sum
}

// AnnounceCAs sends the CAs of this datacenter to the other datacenters, before all CAs except remainingCA are dropped. It returns
// the datacenters that could not be asked, and the servers that do not trust remainingCA. After the drop, those would refuse the
// servers of this datacenter, and so could never learn the CA. In a datacenter without a plan, the operator configures the
// trusted CAs, and AnnounceCAs only checks them.
func (k *Manager) AnnounceCAs(ctx context.Context, remainingCA string) []wire.SecureWaiting {
	// A request without a phase and a key only delivers the CAs.
	req := &wire.KeyPhaseRequest{Change: wire.KeyChange{Origin: k.cfg.Datacenter}, OnlyCA: remainingCA}
	refusing := k.askEverywhere(ctx, req, k.cfg.Plan.Datacenters()).Waiting
	_, plan := k.cfg.State().SecurePlan(nil)
	// Leave out the datacenters that the operator has chosen not to wait for (lictor secure -except).
	return slices.DeleteFunc(refusing, func(w wire.SecureWaiting) bool { return plan != nil && plan.Excepts(w.Datacenter) })
}

// lastPhaseResult returns the outcome of the last attempt at a phase. It never returns nil.
func (k *Manager) lastPhaseResult() *wire.KeyPhaseReply {
	return cmp.Or(k.lastPhase.Load(), &wire.KeyPhaseReply{})
}
