package gossipkeys

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/security/secureplan"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file leads the phases of a change: all agents install the new key, then use it, then remove the old one.

// mayLeadKeys returns an error if a peer may not make the agents of this datacenter do a phase. A server
// of another datacenter must prove that it has a key of the pool that it shares with this one, and can
// only lead a change of its own datacenter: the new key comes from there.
func (k *Manager) mayLeadKeys(peer rpc.Peer, req *wire.KeyPhaseRequest) error {
	tells := req.Change.Key == "" && req.Change.Phase == wire.KeysSettled // it only tells its CAs
	_, plan := k.cfg.State().SecurePlan(nil)
	switch {
	case peer.Classes()&wire.AllowServer != 0 || tells && !plan.Decides():
		return nil
	case peer.Identity.Role != tlsutil.RoleRemoteServer || peer.Identity.Datacenter != req.Change.Origin:
		return fmt.Errorf("a change of the gossip key from datacenter %q comes from another one", call.Printable(req.Change.Origin))
	case tells && !slices.Contains(k.cfg.Plan.GossipDatacenters(), req.Change.Origin):
		return nil // it shares no gossip key with this one: they are linked by a network area
	case k.cfg.WAN == nil || !k.cfg.WAN.Proves(req.Claim(), req.Proof):
		return errNoProof
	}
	return nil
}

// Lead does the present phase of a change of the gossip key in all datacenters, and writes the
// next one into the plan if all agents have done it.
func (k *Manager) Lead(ctx context.Context, plan *wire.SecurePlan) error {
	change := plan.Keys
	if _, err := k.fetchKey(ctx, plan, change.Key, true); err != nil && change.Phase == wire.KeysInstall {
		// The server that made the key has gone, and nobody uses it yet.
		_, err := k.beginChange(ctx, plan, change.Without, change.Force)
		return err
	}
	result := k.phaseEverywhere(ctx, &change)
	k.lastPhase.Store(result)
	if len(result.Waiting) > 0 {
		call.Sleep(ctx, retryPause) // another datacenter may have refused at once
		return nil
	}
	err := k.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		if p.Keys.Key != change.Key || p.Keys.Phase != change.Phase {
			return errKeysChange
		}
		if p.Keys.Phase++; p.Keys.Phase > wire.KeysRemove {
			p.Keys = wire.KeyChange{}
		}
		return nil
	})
	if errors.Is(err, errKeysChange) {
		return nil // another change has begun
	}
	if err == nil && change.Phase == wire.KeysRemove {
		change.Phase = wire.KeysSettled
		k.phaseEverywhere(ctx, &change) // tells the other datacenters that it is over
		k.log.Info("all agents use the new gossip key", "key", change.Key, "agents", result.Agents)
	}
	return err
}

// phaseEverywhere starts a phase at the same time in all datacenters that share the gossip key.
func (k *Manager) phaseEverywhere(ctx context.Context, change *wire.KeyChange) *wire.KeyPhaseReply {
	return k.askEverywhere(ctx, &wire.KeyPhaseRequest{Change: *change}, k.cfg.Plan.GossipDatacenters())
}

// askEverywhere gives a request to this datacenter and to others, with the CAs of this one.
func (k *Manager) askEverywhere(ctx context.Context, all *wire.KeyPhaseRequest, others []string) *wire.KeyPhaseReply {
	replies := make([]wire.KeyPhaseReply, 1+len(others))
	var asked sync.WaitGroup
	asked.Go(func() { replies[0] = *k.awaitPhase(ctx, &all.Change) })
	cas := k.cfg.Plan.LocalCAs()
	for i, dc := range others {
		asked.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, phaseWait+secureplan.RemoteTimeout)
			defer cancel()
			req := *all
			req.Datacenter, req.CAs = dc, cas
			if k.cfg.WAN != nil {
				req.Proof = k.cfg.WAN.Prove(req.Claim())
			}
			if err := k.cfg.Router.Call(ctx, wire.MethodSecureKeyPhase, &req, &replies[1+i], rpc.CallOptions{Datacenter: dc, FailFast: true}); err != nil {
				replies[1+i] = wire.KeyPhaseReply{Waiting: []wire.SecureWaiting{{Datacenter: dc, Why: k.cfg.Plan.NoAnswer(dc, err)}}}
			}
		})
	}
	asked.Wait()
	sum := &wire.KeyPhaseReply{}
	for _, r := range replies {
		sum.Agents, sum.Done = sum.Agents+r.Agents, sum.Done+r.Done
		sum.Waiting, sum.Left = append(sum.Waiting, r.Waiting...), append(sum.Left, r.Left...)
	}
	if all.Change.Force { // only datacenters that could not be asked are left
		sum.Waiting, sum.Left = nil, append(sum.Left, sum.Waiting...)
	}
	return sum
}

const (
	// phaseWait is how long a datacenter waits for its agents before it names those that are missing.
	phaseWait = 5 * time.Second
	// retryPause is the pause before a phase that is not done is tried again.
	retryPause = time.Second
)

// keyPhase makes the agents of this datacenter do a phase, for the datacenter that leads the change.
func (k *Manager) keyPhase(ctx context.Context, req *wire.KeyPhaseRequest, reply *wire.KeyPhaseReply) error {
	if err := k.useCAs(ctx, req.Change.Origin, req.CAs); err != nil {
		return err
	}
	_, plan := k.cfg.State().SecurePlan(nil)
	if req.OnlyCA != "" && !plan.Decides() { // nobody but the operator tells the servers whom they trust
		refusing, err := k.cfg.RefuseCA(ctx, []byte(req.OnlyCA))
		for _, node := range refusing {
			reply.Waiting = append(reply.Waiting, wire.SecureWaiting{Node: node, Datacenter: k.cfg.Datacenter, Why: "its ca_file does not have the new CA"})
		}
		return err
	}
	next, now := req.Change, wire.KeyChange{}
	if plan != nil {
		now = plan.Keys
	}
	other := now.Key != next.Key && now.Phase != wire.KeysSettled
	if next.Phase == wire.KeysSettled {
		if other {
			return nil // this one is not over
		}
		next = wire.KeyChange{}
	}
	if other && now.Origin == k.cfg.Datacenter && !now.Yields(&next) {
		return errKeysChange
	}
	if now.Phase != next.Phase || now.Key != next.Key {
		if err := k.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
			p.Keys = next
			return nil
		}); err != nil {
			return err
		}
	}
	*reply = *k.awaitPhase(ctx, &req.Change)
	return nil
}

// TellCAs tells the other datacenters which CAs this one has, and that all but one are about to go. It returns those servers and
// datacenters that do not trust that one: afterwards they would refuse the servers of this datacenter, and could not hear of it
// any more. If they do not follow a plan, their operators tell the servers whom to trust, and TellCAs only asks whether they do.
func (k *Manager) TellCAs(ctx context.Context, only string) []wire.SecureWaiting {
	req := &wire.KeyPhaseRequest{Change: wire.KeyChange{Origin: k.cfg.Datacenter}, OnlyCA: only}
	refusing := k.askEverywhere(ctx, req, k.cfg.Plan.Datacenters()).Waiting
	_, plan := k.cfg.State().SecurePlan(nil)
	return slices.DeleteFunc(refusing, func(w wire.SecureWaiting) bool { return plan != nil && plan.Excepts(w.Datacenter) })
}

// useCAs notes which CAs another datacenter has. If a server was shut out there, this datacenter must not give
// the new gossip key to somebody with a certificate from the old CA.
func (k *Manager) useCAs(ctx context.Context, dc, cas string) error {
	is := func(d wire.SecureDatacenter) bool { return d.Name == dc }
	_, plan := k.cfg.State().SecurePlan(nil)
	if cas == "" || !plan.Decides() || slices.ContainsFunc(plan.Datacenters, func(d wire.SecureDatacenter) bool { return is(d) && d.CAs == cas }) {
		return nil
	}
	if _, err := tlsutil.ParseCertificates([]byte(cas)); err != nil {
		return fmt.Errorf("the CAs of datacenter %s: %w", dc, err)
	}
	k.cfg.Plan.Forget(dc) // it may have the old CA
	return k.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		p.Datacenters = k.cfg.Plan.ForPlan(p)
		if i := slices.IndexFunc(p.Datacenters, is); i >= 0 {
			p.Datacenters[i].CAs = cas
		}
		return nil
	})
}

// awaitPhase waits until the agents of this datacenter have done a phase that is in the plan.
func (k *Manager) awaitPhase(ctx context.Context, change *wire.KeyChange) *wire.KeyPhaseReply {
	if change.Phase == wire.KeysSettled {
		return &wire.KeyPhaseReply{}
	}
	ctx, cancel := context.WithTimeout(ctx, phaseWait)
	defer cancel()
	for {
		news := k.cfg.Plan.News()
		reply := k.phaseStanding(change)
		if len(reply.Waiting) == 0 {
			return reply
		}
		select {
		case <-ctx.Done():
			if change.Force {
				reply.Waiting, reply.Left = nil, reply.Waiting
			}
			return reply
		case <-news:
		}
	}
}

// phaseStanding returns which agents of this datacenter have done a phase.
func (k *Manager) phaseStanding(change *wire.KeyChange) *wire.KeyPhaseReply {
	reply := &wire.KeyPhaseReply{}
	for _, m := range k.cfg.Members() {
		t := members.ParseTags(m.Tags)
		if change.Lacks(k.cfg.Datacenter, m.Name) || m.Status != serf.StatusAlive && m.Status != serf.StatusFailed {
			continue
		}
		if m.Status == serf.StatusFailed && (t.Encryption.Issued || change.Phase != wire.KeysRemove || len(change.Without) > 0) {
			continue // it gets the key with its certificate when it comes back
		}
		if m.Status == serf.StatusFailed && t.Encryption.Known() && t.Encryption.Key == "" {
			continue // it has no key that could be removed
		}
		reply.Agents++
		why := ""
		switch c := k.Confirmed.Of(m.Name); {
		case m.Status == serf.StatusFailed:
			why = "it is down, and has only the old key: start it, or remove it (lictor force-leave " + wire.ShellArgument(m.Name) + ")"
		case c == nil || c.Key != change.Key || c.Error == "" && c.Keys < change.Phase:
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

// result returns who has done the last phase that was tried.
func (k *Manager) result() *wire.KeyPhaseReply {
	return cmp.Or(k.lastPhase.Load(), &wire.KeyPhaseReply{})
}
