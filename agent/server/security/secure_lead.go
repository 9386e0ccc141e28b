package security

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file takes the steps of a plan. The leader writes a step into Raft, all agents follow it and
// confirm, and then comes the next one. Wherever that stops, all agents can still talk to each other.

// Times of Lead.
const (
	secureRetry   = time.Second            // between two looks at members, while some have not confirmed
	othersEvery   = 200 * time.Millisecond // between two questions to the other datacenters, while they are awaited
	othersRefresh = 5 * time.Minute        // the same, when there is nothing to do; their CAs may change
)

// Lead does the leader's part in keeping the cluster private: it takes the steps of the plan, changes the gossip key, and
// removes machines that were shut out. It returns when ctx ends.
func (e *Enforcer) Lead(ctx context.Context) {
	e.Keys.Reset()
	e.Plan.Reset()
	e.term.begin(ctx)
	var tasks sync.WaitGroup
	defer tasks.Wait()
	tasks.Go(func() { e.forgetRevoked(ctx) })
	tasks.Go(func() { e.followTakeover(ctx) })
	if _, plan := e.cfg.State().SecurePlan(nil); plan.Changes() || plan != nil && plan.Keys.Phase != wire.KeysSettled {
		// The agents have confirmed to an earlier leader. A new version of the plan makes them
		// confirm again.
		for !e.logSecure(ctx, e.Plan.Change(ctx, func(*wire.SecurePlan) error { return nil })) {
			call.Sleep(ctx, secureRetry)
		}
	}
	var asked time.Time // when the other datacenters were asked
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		_, plan := e.cfg.State().SecurePlan(ws)
		if e.Keys.Leads(plan) {
			if !e.logSecure(ctx, e.Keys.Lead(ctx, plan)) {
				call.Sleep(ctx, secureRetry)
			}
			continue
		}
		if !plan.Decides() {
			e.Keys.Await(ctx, ws)
			continue
		}
		e.probeUnmanaged(ctx, plan)
		ws.Add(e.Plan.News())
		ready := plan.Settled || len(e.standing(plan).Waiting) == 0
		every := secureRetry
		switch {
		case plan.Settled:
			every = othersRefresh
		case ready:
			every = othersEvery
		}
		if time.Since(asked) > every {
			e.Plan.Ask(ctx, plan)
			asked = time.Now()
		}
		wait := secureRetry
		switch {
		case e.Plan.DatacentersChanged(plan):
			e.logSecure(ctx, e.Plan.UpdateDatacenters(ctx))
		case plan.Settled:
			wait = othersRefresh
		case ready && len(e.blockedBy(plan)) > 0:
			wait = othersEvery
		case ready:
			e.logSecure(ctx, e.takeStep(ctx, plan))
		case plan.Step == wire.SecureServers:
			e.logSecure(ctx, e.replaceIssuer(ctx, plan))
		}
		pause, cancel := context.WithTimeout(ctx, wait)
		e.Keys.Await(pause, ws)
		cancel()
	}
}

// logSecure logs an error, and reports whether there was none. It is true, too, if this server no longer leads.
func (e *Enforcer) logSecure(ctx context.Context, err error) bool {
	if err == nil || ctx.Err() != nil {
		return true
	}
	e.log.Warn("could not go on with the change of the encryption or of the gossip key; will try again", "error", err)
	return false
}

// takeStep writes the next step into the plan, or that it is done.
func (e *Enforcer) takeStep(ctx context.Context, now *wire.SecurePlan) error {
	next := now.Step.Towards(now.Target)
	if next == wire.SecureServers {
		if err := e.holdCAKey(ctx); err != nil {
			return err
		}
		e.term.keys.Clear() // the agents have lost their keys if the cluster went back to plaintext
	}
	err := e.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		if p.ModifyIndex != now.ModifyIndex {
			return errors.New("the plan has changed meanwhile")
		}
		p.Datacenters = e.Plan.ForPlan(p)
		p.Settled = now.Step == now.Target
		if p.Step = next; next == wire.SecureServers {
			p.Issuer = e.cfg.NodeID
		}
		return nil
	})
	switch {
	case err != nil:
		return err
	case now.Step == now.Target:
		e.log.Info("the cluster has reached the target for its encryption", "step", now.Step)
	default:
		e.log.Info("the cluster takes a step of its encryption", "from", now.Step, "to", next)
	}
	return nil
}

// replaceIssuer lets another server give certificates to the servers if the one that does so is gone for
// good: the operator has left it out or removed it.
func (e *Enforcer) replaceIssuer(ctx context.Context, plan *wire.SecurePlan) error {
	next, unknown := "", false
	for _, s := range members.Servers(e.cfg.Members()) {
		left := s.Status != serf.StatusAlive && s.Status != serf.StatusFailed || plan.Excepts(s.Name)
		c := e.term.confirmed.Of(s.Name)
		switch {
		case left:
		case s.ID == plan.Issuer:
			return nil // it comes back
		case c == nil || c.Step != plan.Step:
			unknown = true
		case c.Error == "" && s.Alive():
			next = s.ID // it has the CA
		}
	}
	switch {
	case next == "" && unknown:
		return nil // perhaps one of them has the CA
	case next == "":
		if err := e.holdCAKey(ctx); err != nil {
			return err
		}
		next = e.cfg.NodeID
	}
	e.log.Info("another server gives certificates to the servers now", "id", next)
	return e.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		if p.ModifyIndex == plan.ModifyIndex {
			p.Issuer = next
		}
		return nil
	})
}

// standing returns how many agents have to take the step of the plan, how many have taken it, and for which the
// cluster waits: they have not taken it, or are not ready for the next one.
func (e *Enforcer) standing(plan *wire.SecurePlan) (p wire.SecureProgress) {
	for _, m := range e.cfg.Members() {
		member := members.Parse(m)
		if plan.Excepts(m.Name) || !e.term.counts(&member, plan.Lowering) {
			continue
		}
		client := member.Role != members.RoleServer
		if plan.Step == wire.SecureServers && client {
			continue
		}
		p.Agents++
		took, why := encryption.JudgeStep(plan, encryption.StepFacts{
			Member: member, Confirmed: e.term.confirmed.Of(m.Name), Gossip: e.term.probeOf(m.Name).gossip,
		})
		if took {
			p.Taken++
		}
		if why != "" {
			p.Waiting = append(p.Waiting, wire.SecureWaiting{Node: m.Name, Datacenter: e.cfg.Datacenter, Why: why})
		}
	}
	slices.SortFunc(p.Waiting, func(a, b wire.SecureWaiting) int { return strings.Compare(a.Node, b.Node) })
	return p
}

// blockedBy returns the datacenters that would be cut off by the next step, or that this one needs
// for it.
func (e *Enforcer) blockedBy(plan *wire.SecurePlan) (waiting []wire.SecureWaiting) {
	sharing := e.Plan.GossipDatacenters()
	for _, dc := range e.Plan.Known(plan) {
		if plan.Excepts(dc.Name) {
			continue
		}
		why := encryption.JudgeDatacenter(plan, &dc, slices.Contains(sharing, dc.Name))
		if why == "" {
			continue
		}
		if p := e.Plan.Answer(dc.Name); p != nil && p.Error != "" {
			why += ", and could not be asked: " + p.Error
		}
		waiting = append(waiting, wire.SecureWaiting{Datacenter: dc.Name, Why: why})
	}
	return waiting
}

// probeEvery is how often an unmanaged agent is probed while the cluster waits for it.
const probeEvery = 5 * time.Second

// probeUnmanaged tests with gossip pings how far the agents encrypt that cannot be told what to do, if the next step depends
// on them. They run Consul, or a version that does not know the plan. The cluster waits until an operator has configured them.
func (e *Enforcer) probeUnmanaged(ctx context.Context, plan *wire.SecurePlan) {
	if max(plan.Step, plan.Step.Towards(plan.Target)) < wire.SecureSending {
		return
	}
	var probes sync.WaitGroup
	for _, m := range members.Live(e.cfg.Members()) {
		if members.ParseTags(m.Tags).Encryption.Known() || plan.Excepts(m.Name) || time.Since(e.term.probeOf(m.Name).at) < probeEvery {
			continue
		}
		probes.Go(func() {
			posture := encryption.ProbedPosture(e.cfg.LAN.Probe(ctx, m))
			e.term.probes.Store(wire.Fold(m.Name), probe{posture, time.Now()})
		})
	}
	probes.Wait()
}
