package statements

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"

	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/internal/sleep"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file follows the statements of the other datacenters. While a datacenter runs, the others tell it of their new CAs and gossip keys.
// One that was off finds both here.

const (
	surveyTimeout = 10 * time.Second
	stragglers    = 2 * time.Second // see enroll.Survey
	// The pause between two surveys doubles from checkEvery up to one of these limits. It starts again when the plan changes.
	maxCalmPause, maxPauseAfterError, maxPauseForKey = 5 * time.Minute, 15 * time.Second, 3 * time.Second
	// remoteWait limits AwaitRemote, whose caller has a datacenter waiting.
	remoteWait = 4 * time.Second
)

// errAwaitsKey means that the gossip keys have diverged, and that it is up to the other datacenter to make a new one.
var errAwaitsKey = errors.New("it has a different gossip key, and is about to create a new one for both")

// FollowDatacenters keeps the CAs of the other datacenters, and the gossip key that they share, up to date. The leader runs it until ctx ends.
func (p *Publisher) FollowDatacenters(ctx context.Context) { p.forEachDatacenter(ctx, p.keepFollowing) }

// forEachDatacenter runs loop for each datacenter while this one follows it, until ctx ends. Each has a goroutine of its own, so that a silent
// one does not delay the others.
func (p *Publisher) forEachDatacenter(ctx context.Context, loop func(ctx context.Context, dc string)) {
	var loops sync.WaitGroup
	defer loops.Wait()
	stops := map[string]context.CancelFunc{}
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		_, plan := p.cfg.State().SecurePlan(ws)
		for name, stop := range stops {
			if followedDatacenter(plan, name) == nil {
				stop()
				delete(stops, name)
			}
		}
		if followsDatacenters(plan) {
			for _, dc := range plan.Datacenters {
				if stops[dc.Name] == nil {
					loopCtx, cancel := context.WithCancel(ctx)
					done := make(chan struct{})
					stops[dc.Name] = func() { cancel(); <-done } // the next loop for this datacenter must not overlap
					loops.Go(func() { defer close(done); loop(loopCtx, dc.Name) })
				}
			}
		}
		ws.WatchCtx(ctx)
	}
}

// keepFollowing follows one datacenter until ctx ends.
func (p *Publisher) keepFollowing(ctx context.Context, name string) {
	for pause := checkEvery; ctx.Err() == nil; {
		ws := state.NewWatchSet()
		_, plan := p.cfg.State().SecurePlan(ws)
		dc := followedDatacenter(plan, name)
		if dc == nil {
			ws.WatchCtx(ctx)
			continue
		}
		ws.Add(p.surveyNow.Next())
		began, backoff := time.Now(), sleep.Backoff{First: checkEvery, Limit: maxCalmPause}
		switch err := p.followDatacenter(ctx, *dc); {
		case errors.Is(err, errAwaitsKey):
			backoff.Limit = maxPauseForKey
		case err != nil && ctx.Err() == nil:
			p.cfg.Log.Debug("could not follow the trust statements of a datacenter", "datacenter", name, "error", err)
			backoff.Limit = maxPauseAfterError
		}
		pause = backoff.After(pause)
		if planChanged := p.awaitNextSurvey(ctx, ws, name, began, pause); planChanged {
			pause = checkEvery
		}
	}
}

// followedDatacenter returns the entry of another datacenter in the plan, or nil if this one does not follow it.
func followedDatacenter(plan *wire.SecurePlan, name string) *wire.SecureDatacenter {
	if !followsDatacenters(plan) {
		return nil
	}
	if i := slices.IndexFunc(plan.Datacenters, func(dc wire.SecureDatacenter) bool { return dc.Name == name }); i >= 0 {
		return &plan.Datacenters[i]
	}
	return nil
}

func followsDatacenters(plan *wire.SecurePlan) bool {
	return plan.HasStep() && plan.Step >= wire.SecureReady && len(plan.Datacenters) > 0
}

// AwaitRemote waits until this datacenter has followed the statements of another one up to a number, which is 0 if it has none. So when it
// has taken part in an eviction there, no earlier statement can bring the stolen CA back. isLate means that it has followed a later one.
func (p *Publisher) AwaitRemote(ctx context.Context, dc string, number uint64) (isLate bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, remoteWait)
	defer cancel()
	for isFirst := true; ; isFirst = false {
		s := p.cfg.State()
		_, plan := s.SecurePlan(nil)
		stored := remoteStatement(s, dc)
		switch {
		case number == 0 || stored == nil || followedDatacenter(plan, dc) == nil || plan.Excepts(dc):
			return false, nil
		case stored.Number >= number:
			return stored.Number > number, nil
		case isFirst:
			p.surveyNow.Raise()
		}
		if !sleep.For(ctx, checkEvery/quickChecks) {
			return false, fmt.Errorf("datacenter %s has not followed the latest trust statement yet. It gives the servers in the last one %s to answer",
				p.cfg.Datacenter, roster.Patience)
		}
	}
}

// remoteStatement returns the statement of another datacenter that this one follows, or nil.
func remoteStatement(s *state.Store, dc string) *roster.Statement {
	return roster.DecodeTrust([]byte(s.RemoteTrust(dc).Trust))
}

// awaitNextSurvey waits until pause is over, or ws fires. It returns early if there may be news: a peer has used an unknown gossip key since the
// last survey began, or gossip has other live servers of the datacenter, as after a partition.
func (p *Publisher) awaitNextSurvey(ctx context.Context, ws state.WatchSet, dc string, began time.Time, pause time.Duration) (hasFired bool) {
	servers := p.cfg.Plan.LiveServers(dc)
	for waited := checkEvery; ctx.Err() == nil; waited += checkEvery {
		if ws.WatchFor(ctx, checkEvery) == nil {
			return true
		}
		// Anybody can send a message under another key, so that reason counts only now and then.
		metOtherKey := waited >= maxPauseAfterError && p.cfg.WAN != nil && p.cfg.WAN.MetOtherKey(began)
		if waited >= pause || metOtherKey || p.cfg.Plan.LiveServers(dc) != servers {
			break
		}
	}
	return false
}

// followDatacenter fetches the statements of one datacenter, and acts on them.
func (p *Publisher) followDatacenter(ctx context.Context, dc wire.SecureDatacenter) error {
	if !p.cfg.MayWriteNotes() {
		return certificates.ErrNoRoster
	}
	last, survey := remoteStatement(p.cfg.State(), dc.Name), p.surveyOf(dc.Name)
	survey.CAs, _ = tlsutil.ParseCertificates([]byte(dc.CAs)) // without CAs, only signatures count
	found := survey.Run(ctx, last)
	current, witnesses := found.Statement, found.Witnesses()
	p.reportDivergedServers(dc.Name, found)
	if hasMoved := current.Ref() != last.Ref(); hasMoved || len(witnesses) > 0 {
		if err := p.advanceRemote(ctx, dc.Name, last, current, hasMoved || current.Outdates(roster.Fingerprints(dc.CAs))); err != nil {
			return err
		}
	}
	if len(witnesses) == 0 {
		return errors.New("none of its servers confirms a statement")
	}
	source := witnesses[max(slices.IndexFunc(witnesses, func(a enroll.Answer) bool { return a.HasLeader }), 0)]
	return p.followGossipKey(ctx, dc.Name, current, source, survey.TargetAt(current, source))
}

// surveyOf returns a survey of all known servers of another datacenter, without CAs.
func (p *Publisher) surveyOf(dc string) enroll.Survey {
	s := p.cfg.State()
	return enroll.Survey{
		From: p.cfg.Source, Addrs: slices.Concat(s.RemoteTrust(dc).Addrs, p.routedAddrs(dc), remoteStatement(s, dc).Addrs()),
		Target: p.cfg.TLS.JoinTargetIn(dc), Timeout: surveyTimeout, Stragglers: stragglers, IsPatient: true, IsDatacenter: true,
	}
}

// routedAddrs returns the RPC addresses that the servers of a datacenter have in gossip.
func (p *Publisher) routedAddrs(dc string) (addrs []string) {
	for _, server := range p.cfg.Router.Servers(dc) {
		addrs = append(addrs, server.Addr)
	}
	return addrs
}

// reportDivergedServers warns if servers of another datacenter have statements that this one cannot follow, in two surveys in a row. One is not
// enough, because an evicted server confirms the old statement until it misses its leader.
func (p *Publisher) reportDivergedServers(dc string, found enroll.Findings) {
	diverged := found.Diverged()
	if len(diverged) == 0 {
		p.metDiverged.Delete(dc)
		return
	}
	if _, isRepeated := p.metDiverged.Swap(dc, true); isRepeated && p.logLimit.Allow("diverged", dc) {
		p.cfg.Log.Warn("this datacenter does not follow a server of another one, whose trust statements do not continue those seen so far. "+
			"If that server is yours, create a join token there, and run lictor authority trust here", "datacenter", dc, "server", diverged[0].Addr)
	}
}

// advanceRemote is storeRemote, unless an operator has replaced the statement from since the caller has read it.
func (p *Publisher) advanceRemote(ctx context.Context, dc string, from, next *roster.Statement, replacesCAs bool) error {
	p.following.Lock()
	defer p.following.Unlock()
	if remoteStatement(p.cfg.State(), dc).Ref() != from.Ref() {
		return errors.New("an operator has reset the trust in it")
	}
	if replacesCAs {
		return p.storeRemoteWithCAs(ctx, dc, next)
	}
	return p.storeRemote(ctx, dc, next)
}

// storeRemoteWithCAs trusts the CAs in the statement of another datacenter, and then calls storeRemote.
func (p *Publisher) storeRemoteWithCAs(ctx context.Context, dc string, statement *roster.Statement) error {
	if err := p.cfg.Keys.StoreRemoteCAs(ctx, dc, statement.CAs); err != nil {
		return err
	}
	return p.storeRemote(ctx, dc, statement)
}

// storeRemote stores the statement of another datacenter. The caller holds p.following.
func (p *Publisher) storeRemote(ctx context.Context, dc string, statement *roster.Statement) error {
	stored := p.cfg.State().RemoteTrust(dc)
	next := state.RemoteTrust{Trust: string(roster.EncodeTrust(statement)), Addrs: withLatest(stored.Addrs, p.routedAddrs(dc))}
	next.SharesGossip = slices.Contains(p.cfg.Plan.GossipDatacenters(), dc)
	if isForgotten := !slices.Contains(p.cfg.Plan.Datacenters(), dc); isForgotten {
		next.SharesGossip = stored.SharesGossip
	}
	if reflect.DeepEqual(next, stored) {
		return nil
	}
	return p.calls.WriteNotes(ctx, state.RemoteTrustChange(dc, next))
}

// maxAddrs is how many addresses of a datacenter's servers are kept.
const maxAddrs = 16

// withLatest appends the addresses that known lacks, and drops the oldest ones if there are too many.
func withLatest(known, addrs []string) []string {
	isKnown := func(addr string) bool { return slices.Contains(known, addr) }
	all := slices.Concat(known, slices.DeleteFunc(slices.Clone(addrs), isKnown))
	return all[max(0, len(all)-maxAddrs):]
}

// followGossipKey brings this datacenter to the same gossip key as another one, whose statement is remote. If each has made a key of its own,
// a machine that one has evicted may have that of the other. So the one whose name sorts first makes a third, which the other one then takes.
func (p *Publisher) followGossipKey(ctx context.Context, dc string, remote *roster.Statement, witness enroll.Answer, target tlsutil.JoinTarget) error {
	ownKey, _ := p.cfg.LAN.Fingerprints()
	own := Newest(p.cfg.State())
	if p.cfg.WAN == nil || own == nil {
		return nil
	}
	switch order := roster.CompareGossipKeys(ownKey, own, remote); {
	case order == roster.KeysDiverged && dc < p.cfg.Datacenter:
		return errAwaitsKey
	case order == roster.KeysDiverged:
		return p.cfg.Keys.Reunite(ctx, ownKey, remote.GossipKey)
	case order != roster.OwnKeyIsOld:
		return nil
	}
	var reply wire.WANKeysReply
	err := rpcclient.CallJoining(ctx, p.cfg.Source, witness.Addr, p.cfg.TLS.OutgoingJoining(target), wire.MethodSecureWANKeys, &wire.Empty{}, &reply)
	if err != nil {
		return err
	}
	if len(reply.Keys) == 0 || gossip.Fingerprint(reply.Keys[0]) != remote.GossipKey {
		return errors.New("its server has another gossip key than its statement")
	}
	if err := p.cfg.Keys.CatchUp(ctx, ownKey, reply.Keys[0]); err != nil {
		return err
	}
	p.cfg.WAN.Join(ctx, []string{witness.JoinWAN}) // retry_join_wan and Serf try again if this fails
	return nil
}

// IsRemoteServer reports whether the statement of another datacenter has a server with this key ID.
func IsRemoteServer(s *state.Store, dc, key string) bool {
	return remoteStatement(s, dc).HasServer(key)
}
