package gossipkeys

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"lictor/agent/server/call"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file answers Secure.KeyPhase, which another datacenter (the origin) sends to this one. The request has three purposes.
// No field on the wire names the purpose, so purposeOf derives it. Every request also carries the CAs of the origin.

// purpose is what a wire.KeyPhaseRequest asks for.
type purpose int

const (
	// runPhase asks the agents of this datacenter to run a phase of a key change. The request has a phase and a key.
	runPhase purpose = iota
	// endChange says that a key change is over. The request has a key, but no phase.
	endChange
	// announceCAs only delivers the CAs of the origin: see AnnounceCAs. The request has neither a phase nor a key.
	announceCAs
)

func purposeOf(req *wire.KeyPhaseRequest) purpose {
	switch {
	case req.Change.Phase != wire.KeysSettled:
		return runPhase
	case req.Change.Key != "":
		return endChange
	}
	return announceCAs
}

// permitKeyPhase calls authorizeKeyPhase, and logs a refusal.
func (k *Manager) permitKeyPhase(_ context.Context, peer rpcserver.Peer, req *wire.KeyPhaseRequest) error {
	err := k.authorizeKeyPhase(peer, req)
	if err != nil {
		k.refusals.Log("lead a change of the gossip key", peer.IP().String(), err)
	}
	return err
}

// authorizeKeyPhase returns an error if the peer may not send the request. A server of another datacenter must belong to the
// origin, because the new key is fetched from there. It must also prove that it has a key of the WAN pool.
func (k *Manager) authorizeKeyPhase(peer rpcserver.Peer, req *wire.KeyPhaseRequest) error {
	origin := req.Change.Origin
	onlyAnnouncesCAs := purposeOf(req) == announceCAs
	_, plan := k.cfg.State().SecurePlan(nil)
	if peer.Classes()&wire.AllowServer != 0 {
		return nil // a server of this datacenter has checked the request that it forwards
	}
	if onlyAnnouncesCAs && !plan.HasStep() {
		return nil // "lictor secure" has not run here, so this datacenter does not store the CAs
	}
	isServerOfOrigin := peer.Identity.Role == tlsutil.RoleRemoteServer && peer.Identity.IsServerOf(origin)
	if !isServerOfOrigin {
		return fmt.Errorf("a gossip key rotation for datacenter %q was sent by a different datacenter", call.Printable(origin))
	}
	if onlyAnnouncesCAs && !slices.Contains(k.cfg.Plan.GossipDatacenters(), origin) {
		return nil // a datacenter that is linked by a network area shares no gossip key, so it has no proof
	}
	hasWANKey := k.cfg.WAN != nil && k.cfg.WAN.Proves(req.Claim(), req.Proof)
	if !hasWANKey {
		return errNoProof
	}
	return nil
}

// keyPhase is the handler of Secure.KeyPhase. It runs on the leader.
func (k *Manager) keyPhase(ctx context.Context, req *wire.KeyPhaseRequest, reply *wire.KeyPhaseReply) error {
	isLate, err := k.cfg.AwaitRemoteStatement(ctx, req.Change.Origin, req.Statement)
	if err == nil && !isLate {
		err = k.StoreRemoteCAs(ctx, req.Change.Origin, req.CAs)
	}
	if err != nil {
		return err
	}
	_, plan := k.cfg.State().SecurePlan(nil)
	originDropsCAs := req.OnlyCA != ""
	if originDropsCAs && !plan.HasStep() {
		return k.reportDistrust(ctx, req.OnlyCA, reply)
	}
	var current wire.KeyChange
	if plan != nil {
		current = plan.Keys
	}
	return k.followOrigin(ctx, req, current, reply)
}

// reportDistrust adds the servers that do not trust ca to the reply. It is for a datacenter in which "lictor secure" has not
// run. There, only the operator can change the trusted CAs.
func (k *Manager) reportDistrust(ctx context.Context, ca string, reply *wire.KeyPhaseReply) error {
	const why = "its ca_file does not contain the new CA"
	refusing, err := k.cfg.ServersRefusingCA(ctx, []byte(ca))
	for _, node := range refusing {
		reply.Waiting = append(reply.Waiting, wire.SecureWaiting{Node: node, Datacenter: k.cfg.Datacenter, Why: why})
	}
	return err
}

// followOrigin writes the origin's state of the key change into the plan, and waits for the agents of this datacenter. currentChange is
// the change that the plan has so far.
func (k *Manager) followOrigin(ctx context.Context, req *wire.KeyPhaseRequest, currentChange wire.KeyChange, reply *wire.KeyPhaseReply) error {
	nextChange := req.Change
	anotherChangeRuns := currentChange.Phase != wire.KeysSettled && currentChange.Key != nextChange.Key
	switch purposeOf(req) {
	case endChange, announceCAs:
		if anotherChangeRuns {
			return nil // the request does not end that change
		}
		nextChange = k.afterEnd(currentChange)
	case runPhase:
		// Two datacenters may begin changes at the same time. Yields chooses the same winner in both.
		localChangeWins := anotherChangeRuns && currentChange.Origin == k.cfg.Datacenter && !currentChange.Yields(&nextChange)
		if localChangeWins {
			return errChangeInProgress
		}
		beginsRemoval := nextChange.Phase == wire.KeysRemove && (currentChange.Phase != wire.KeysRemove || anotherChangeRuns)
		if beginsRemoval && k.statePhase(ctx, wire.KeysUse, nextChange.Key) != nil {
			nextChange.Phase = wire.KeysUse // a forced change has gone on without this datacenter
		}
	}
	if currentChange.Phase != nextChange.Phase || currentChange.Key != nextChange.Key || currentChange.Local != nextChange.Local {
		err := k.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
			if anotherChangeBegan(p, &currentChange) {
				currentChange = p.Keys
				return errChangeInProgress
			}
			p.Keys = nextChange
			return nil
		})
		if errors.Is(err, errChangeInProgress) { // decide again which change wins
			return k.followOrigin(ctx, req, currentChange, reply)
		}
		if err != nil {
			return err
		}
	}
	*reply = *k.awaitPhase(ctx, &req.Change)
	return nil
}

// afterEnd returns what remains of a change that is over in its origin. If the agents use the new key, but the origin has gone on without
// them, they still accept the old one. This datacenter then leads the last phase itself.
func (k *Manager) afterEnd(change wire.KeyChange) wire.KeyChange {
	if change.Phase >= wire.KeysUse {
		if primary, others := k.cfg.LAN.Fingerprints(); primary == change.Key && len(others) > 0 {
			return k.localChange(change.Phase, change.Key)
		}
	}
	return wire.KeyChange{}
}

// StoreRemoteCAs writes the CAs of another datacenter into the plan. If that datacenter has evicted a server, it has replaced
// its CA, and this datacenter must not give the new gossip key to a caller with a certificate from the old CA.
func (k *Manager) StoreRemoteCAs(ctx context.Context, dc, cas string) error {
	isSender := func(d wire.SecureDatacenter) bool { return d.Name == dc }
	isUpToDate := func(d wire.SecureDatacenter) bool { return isSender(d) && d.CAs == cas }
	_, plan := k.cfg.State().SecurePlan(nil)
	if cas == "" || !plan.HasStep() || slices.ContainsFunc(plan.Datacenters, isUpToDate) {
		return nil
	}
	if _, err := tlsutil.ParseCertificates([]byte(cas)); err != nil {
		return fmt.Errorf("the CAs of datacenter %s: %w", dc, err)
	}
	k.cfg.Plan.ForgetProgress(dc) // the cached reply of that datacenter may have the old CA
	return k.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		p.Datacenters = k.cfg.Plan.DatacentersForPlan(p)
		if i := slices.IndexFunc(p.Datacenters, isSender); i >= 0 {
			p.Datacenters[i].CAs = cas
		}
		return nil
	})
}
