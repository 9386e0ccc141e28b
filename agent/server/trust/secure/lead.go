package secure

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"
	"golang.org/x/sync/errgroup"

	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/agent/server/state"
	"lictor/agent/trust/roster"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file advances the plan. The leader writes a step into Raft, all agents apply and confirm the step, and then the leader
// writes the next step. If the change stops at any point, all agents can still talk to each other.

// Intervals of Lead.
const (
	secureRetry   = time.Second            // between two passes over the members of a small cluster, while confirmations are missing
	remotePoll    = 200 * time.Millisecond // between two polls of the other datacenters, while the next step waits for them
	remoteRefresh = 5 * time.Minute        // between two polls while the plan is settled; their CAs may change
)

// BeginTerm forgets what this server has learned as an earlier leader. A new leader calls it before Lead.
func (d *Driver) BeginTerm() { d.term.begin() }

// Lead is the leader's loop for the plan. It returns when ctx ends.
//
// The plan also records a change of the gossip key, and the agents confirm its phases like steps. So this one loop runs both, and takes no step
// during a key change.
func (d *Driver) Lead(ctx context.Context) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	tasks.Go(func() { d.withdrawInvitations(ctx) })
	for d.logFailure(ctx, d.requestConfirmations(ctx)) {
		sleep.For(ctx, secureRetry)
	}
	for ctx.Err() == nil {
		var err error
		ws := state.NewWatchSet()
		switch _, plan := d.cfg.State().SecurePlan(ws); {
		case d.cfg.Keys.LeadsChange(plan):
			err = d.cfg.Keys.Lead(ctx, plan)
		case plan.Changes():
			err = d.leadStep(ctx, plan)
		default: // only periodic work remains, until the plan changes
			if plan.HasStep() {
				err = d.cfg.Plan.FollowDatacenters(ctx, plan, remoteRefresh)
			}
			if pause := d.cfg.Keys.DoPeriodicWork(ctx); err == nil {
				ws.WatchFor(ctx, pause)
			}
		}
		if shouldRetry := d.logFailure(ctx, err); shouldRetry {
			sleep.For(ctx, secureRetry)
		}
	}
}

// leadStep waits until the agents have taken the step of the plan, and then takes the next step if the other datacenters are ready for it.
// It also returns when the plan changes.
func (d *Driver) leadStep(ctx context.Context, plan *wire.SecurePlan) error {
	isReplaced := func(ws state.WatchSet) bool {
		_, current := d.cfg.State().SecurePlan(ws)
		return current == nil || current.ModifyIndex != plan.ModifyIndex
	}
	var progress stepProgress
	done := d.cfg.Plan.Await(ctx, secureRetry, func(ws state.WatchSet) int {
		if isReplaced(ws) {
			return 0
		}
		d.probeUnmanaged(ctx, plan)
		if progress = d.stepProgress(plan); len(progress.Waiting) > 0 {
			d.logFailure(ctx, d.cfg.Plan.FollowDatacenters(ctx, plan, secureRetry))
			d.logFailure(ctx, d.replaceIssuer(ctx, plan))
		}
		d.cfg.Keys.DoPeriodicWork(ctx)
		return len(progress.Waiting)
	})
	if !done || isReplaced(nil) {
		return nil
	}
	if err := d.cfg.Plan.FollowDatacenters(ctx, plan, remotePoll); err != nil || isReplaced(nil) {
		return err
	}
	if len(d.blockingDatacenters(plan)) > 0 {
		sleep.For(ctx, d.cfg.Plan.PauseBetweenPasses(remotePoll))
		return nil
	}
	return d.takeStep(ctx, plan, progress.invitations)
}

// requestConfirmations makes the agents confirm an unfinished step, or phase of a gossip key change, again, because they have
// confirmed it to an earlier leader. It writes the plan unchanged: agents confirm each new Raft index of the plan.
func (d *Driver) requestConfirmations(ctx context.Context) error {
	_, plan := d.cfg.State().SecurePlan(nil)
	keyChanges := plan != nil && plan.Keys.Phase != wire.KeysSettled
	if !plan.Changes() && !keyChanges {
		return nil
	}
	return d.cfg.Plan.Change(ctx, func(*wire.SecurePlan) error { return nil })
}

// logFailure logs err, and reports whether the caller should retry. It does nothing and returns false if err is nil, or if ctx has
// ended because this server is not the leader any more.
func (d *Driver) logFailure(ctx context.Context, err error) (shouldRetry bool) {
	if err == nil || ctx.Err() != nil {
		return false
	}
	if errors.Is(err, wire.ErrNoLeader) { // the next leader goes on
		return true
	}
	d.log.Warn("could not continue the encryption change or gossip key rotation; will try again", "error", err)
	return true
}

// takeStep writes the invitations, and then the next step, or marks the plan as settled. At the step SecureServers, this server becomes the
// issuer of the servers' certificates, so it first needs the private key of the CA.
func (d *Driver) takeStep(ctx context.Context, plan *wire.SecurePlan, invitations []*wire.RosterRow) error {
	if err := d.invite(ctx, invitations); err != nil {
		return err
	}
	nextStep := plan.Step.Towards(plan.Target)
	if nextStep == wire.SecurePlain && plan.Lowering { // the gossip key goes away. The CA stays, so the eviction of a server stays too
		if err := d.cfg.GiveUpEvictions(ctx, func(goal wire.Eviction) bool { return !goal.HadCAKey }); err != nil {
			return err
		}
	}
	if nextStep == wire.SecureServers {
		if err := d.cfg.CA.EnsureLeaderHasKey(ctx); err != nil {
			return err
		}
		d.term.certifiedKeys.Clear() // the agents have lost the private keys of their certificates if the cluster went back to plaintext
	}
	err := d.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		if p.ModifyIndex != plan.ModifyIndex {
			return errors.New("the plan has changed in the meantime")
		}
		p.Datacenters = d.cfg.Plan.DatacentersForPlan(p)
		p.Settled = plan.Step == plan.Target
		p.Step = nextStep
		if nextStep == wire.SecureServers {
			p.Issuer = d.cfg.NodeID
		}
		return nil
	})
	switch {
	case err != nil:
		return err
	case plan.Step == plan.Target:
		d.log.Info("the cluster has reached its encryption target", "step", plan.Step)
	default:
		d.log.Info("the cluster is moving to the next encryption step", "from", plan.Step, "to", nextStep)
	}
	return nil
}

// replaceIssuer chooses a new plan.Issuer, the server that gives the other servers their certificates. It does so only if the
// issuer is gone for good: the operator has excepted or removed it. The new issuer is a server that has taken the step. If no server
// has taken it and all have answered, the new issuer is this server.
func (d *Driver) replaceIssuer(ctx context.Context, plan *wire.SecurePlan) error {
	if plan.Step != wire.SecureServers {
		return nil
	}
	newIssuer, someUnconfirmed := "", false
	for _, s := range members.Servers(d.cfg.ServerMembers()) {
		removed := s.Status != serf.StatusAlive && s.Status != serf.StatusFailed
		confirmation := d.cfg.Plan.Reports.Of(s.Name).Step
		switch {
		case removed || plan.Excepts(s.Name):
			continue
		case s.ID == plan.Issuer:
			return nil // the issuer is alive, or may come back
		case confirmation == nil || confirmation.Step != plan.Step:
			someUnconfirmed = true
		case confirmation.Error == "" && s.Alive():
			newIssuer = s.ID // it has taken the step, so it has the CA's key
		}
	}
	switch {
	case newIssuer == "" && someUnconfirmed:
		return nil // a server that has not confirmed yet may have the CA's key
	case newIssuer == "":
		if err := d.cfg.CA.EnsureLeaderHasKey(ctx); err != nil {
			return err
		}
		newIssuer = d.cfg.NodeID
	}
	d.log.Info("another server now issues the servers' certificates", "id", newIssuer)
	return d.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		if p.ModifyIndex == plan.ModifyIndex {
			p.Issuer = newIssuer
		}
		return nil
	})
}

// stepProgress is the progress of this datacenter's agents with a step.
type stepProgress struct {
	wire.SecureProgress
	invitations []*wire.RosterRow // for client agents that are down: see invite.go
}

// stepProgress counts the agents that must take the plan's step, and the agents that have taken it. It lists the agents for
// which the cluster waits, because they have not taken the step or are not ready for the next step.
func (d *Driver) stepProgress(plan *wire.SecurePlan) (p stepProgress) {
	outlook := d.cfg.Plan.Outlook()
	evicted := d.cfg.State().EvictedNames()
	for _, m := range d.cfg.Plan.Members() {
		member := members.Parse(m)
		if plan.Excepts(m.Name) || roster.HasName(evicted, m.Name) {
			continue
		}
		if mustTakeSteps := d.term.trackMember(&member, plan.Lowering); !mustTakeSteps {
			continue
		}
		isClient := member.Role != members.RoleServer
		if plan.Step == wire.SecureServers && isClient {
			continue
		}
		p.Agents++
		facts := encryption.StepFacts{Member: member, Confirmed: d.cfg.Plan.Reports.Of(m.Name).Step, Gossip: d.term.probeOf(m.Name).gossip}
		// The cluster need not wait for a member that is down if the member can follow later: it has a certificate from the cluster,
		// or it is invited and can still get one.
		switch {
		case member.Alive():
		case outlook.IsCertified(&member), outlook.CanBeAdopted(&member):
			facts.FollowsLater = true
		case plan.Step == wire.SecureStrict:
			facts.FollowsLater = outlook.PlanImpliesCertificate(&member)
		default:
			if row := d.invitationFor(plan, outlook, &member); row != nil {
				facts.FollowsLater, p.invitations = true, append(p.invitations, row)
			}
		}
		tookStep, why := encryption.JudgeStep(plan, facts)
		if tookStep {
			p.Taken++
		}
		if why != "" {
			p.Waiting = append(p.Waiting, wire.SecureWaiting{Node: m.Name, Datacenter: d.cfg.Datacenter, Why: why})
		}
	}
	slices.SortFunc(p.Waiting, func(a, b wire.SecureWaiting) int { return strings.Compare(a.Node, b.Node) })
	return p
}

// blockingDatacenters returns the datacenters that the next step would cut off, or that must act before the step.
func (d *Driver) blockingDatacenters(plan *wire.SecurePlan) (waiting []wire.SecureWaiting) {
	gossipDatacenters := d.cfg.Plan.GossipDatacenters()
	changesCertificates := plan.Step == wire.SecurePlain && plan.Target > plan.Step && d.replacesOwnCertificate()
	// Once the plan is settled, giveWANKeys refuses a datacenter that has never had the key.
	endsKeyHandout := plan.Origin == d.cfg.Datacenter && plan.Step == plan.Target && plan.Step >= wire.SecureReady && !plan.Lowering
	for _, dc := range d.cfg.Plan.DatacenterStates(plan) {
		if plan.Excepts(dc.Name) {
			continue
		}
		sharesGossip := slices.Contains(gossipDatacenters, dc.Name)
		why := encryption.JudgeDatacenter(plan, &dc, sharesGossip)
		if why == "" && endsKeyHandout && sharesGossip && dc.Lowest < wire.SecureServers {
			why = "it has not fetched the gossip key yet"
		}
		if why == "" && changesCertificates && !d.cfg.Plan.KnowsLocalCAs(dc.Name) {
			why = "it does not know this datacenter's CA yet, so it could refuse the servers' new certificates"
		}
		if why == "" {
			continue
		}
		if p := d.cfg.Plan.LastProgress(dc.Name); p != nil && p.Error != "" {
			why += ", and could not be queried: " + p.Error
		}
		waiting = append(waiting, wire.SecureWaiting{Datacenter: dc.Name, Why: why})
	}
	return waiting
}

// probeEvery is how often an unmanaged agent is probed while the cluster waits for it.
const probeEvery = 5 * time.Second

// maxProbes is how many unmanaged agents are probed at a time.
const maxProbes = 256

// probeUnmanaged uses gossip pings to find out how unmanaged agents encrypt, if the next step depends on that. An unmanaged
// agent runs Consul, and does not follow the plan. The cluster waits until an operator has configured such agents.
func (d *Driver) probeUnmanaged(ctx context.Context, plan *wire.SecurePlan) {
	if max(plan.Step, plan.Step.Towards(plan.Target)) < wire.SecureSending {
		return
	}
	var probes errgroup.Group
	probes.SetLimit(maxProbes)
	for _, m := range members.Live(d.cfg.Members()) {
		announced, _ := members.ParseEncryption(m.Tags[members.EncryptionTag])
		if isManaged := announced.Known(); isManaged || plan.Excepts(m.Name) || time.Since(d.term.probeOf(m.Name).at) < probeEvery {
			continue
		}
		probes.Go(func() error {
			posture := encryption.ProbedPosture(d.cfg.LAN.Probe(ctx, m))
			d.term.probes.Store(wire.Fold(m.Name), probe{posture, time.Now()})
			return nil
		})
	}
	_ = probes.Wait() // no probe returns an error
}
