package statements

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"lictor/agent/identity/enroll"
	"lictor/agent/identity/roster"
	"lictor/agent/server/security/certificates"
	"lictor/agent/server/state"
	"lictor/gossip"
	"lictor/internal/sleep"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file follows the statements of the other datacenters. While a datacenter runs, the others tell it of their new CAs and gossip keys.
// One that was off finds both here.

const (
	surveyTimeout = 10 * time.Second
	stragglers    = 2 * time.Second // see enroll.Survey
	// The pause between two surveys doubles from checkEvery up to one of these limits. It starts again when the plan changes.
	maxCalmPause, maxPauseAfterError = 5 * time.Minute, 15 * time.Second
	// settleAfter is how long a leader looks for a proven statement in place of one that is not proven: see roster.Trust.Settled.
	settleAfter = 24 * time.Hour
)

// FollowDatacenters keeps the CAs of the other datacenters, and the gossip key that they share, up to date. The leader runs it until ctx ends.
func (k *Keeper) FollowDatacenters(ctx context.Context) {
	pause, forkedAt := checkEvery, map[wire.StatementRef]time.Time{}
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		_, plan := k.cfg.State().SecurePlan(ws)
		if !plan.HasStep() || plan.Step < wire.SecureReady || len(plan.Datacenters) == 0 {
			ws.WatchCtx(ctx)
			continue
		}
		began, backoff := time.Now(), sleep.Backoff{First: checkEvery, Limit: maxCalmPause}
		for _, dc := range plan.Datacenters {
			if err := k.followDatacenter(ctx, dc, forkedAt); err != nil && ctx.Err() == nil {
				k.cfg.Log.Debug("could not follow the trust statements of a datacenter", "datacenter", dc.Name, "error", err)
				backoff.Limit = maxPauseAfterError
			}
		}
		pause = backoff.After(pause)
		if planChanged := k.awaitNextSurvey(ctx, ws, began, pause); planChanged {
			pause = checkEvery
		}
	}
}

// awaitNextSurvey waits until pause is over, ws fires, or a peer has used an unknown gossip key since the last survey began.
func (k *Keeper) awaitNextSurvey(ctx context.Context, ws state.WatchSet, began time.Time, pause time.Duration) (hasFired bool) {
	for ; pause > 0 && ctx.Err() == nil; pause -= maxPauseAfterError {
		if ws.WatchFor(ctx, min(pause, maxPauseAfterError)) == nil {
			return true
		}
		if k.cfg.WAN != nil && k.cfg.WAN.MetOtherKey(began) {
			break
		}
	}
	return false
}

// followDatacenter fetches the statements of one datacenter, and acts on them. forkedAt has the time at which this leader first saw each fork.
func (k *Keeper) followDatacenter(ctx context.Context, dc wire.SecureDatacenter, forkedAt map[wire.StatementRef]time.Time) error {
	if !k.cfg.MayWriteNotes() {
		return certificates.ErrNoRoster
	}
	stored := k.cfg.State().RemoteTrust(dc.Name)
	trust := roster.DecodeTrust([]byte(stored.Trust))
	survey := enroll.Survey{From: k.cfg.Source, Addrs: stored.Addrs, Target: k.cfg.TLS.JoinTargetIn(dc.Name), Stragglers: stragglers}
	survey.CAs, _ = tlsutil.ParseCertificates([]byte(dc.CAs)) // without CAs, only signatures count
	var routed []string
	for _, server := range k.cfg.Router.Servers(dc.Name) {
		routed = append(routed, server.Addr)
	}
	survey.Addrs = slices.Concat(survey.Addrs, routed, trust.Addrs())
	surveyCtx, cancel := context.WithTimeout(ctx, surveyTimeout)
	found := survey.Run(surveyCtx, trust)
	cancel()

	witnesses := found.Witnesses()
	if len(witnesses) == 0 {
		return errors.New("none of its servers confirms a statement")
	}
	current := found.Trust.Current
	if current.Ref() != trust.Current.Ref() || current.Outdates(roster.Fingerprints(dc.CAs)) {
		if err := k.cfg.Keys.StoreRemoteCAs(ctx, dc.Name, current.CAs); err != nil {
			return err
		}
	}
	next := state.RemoteTrust{Trust: string(settleOldForks(found.Trust, forkedAt).Encode()), Addrs: withLatest(stored.Addrs, routed)}
	isForgotten := !slices.Contains(k.cfg.Plan.Datacenters(), dc.Name)
	next.SharesGossip = slices.Contains(k.cfg.Plan.GossipDatacenters(), dc.Name)
	if isForgotten {
		next.SharesGossip = stored.SharesGossip
	}
	if !reflect.DeepEqual(next, stored) {
		if err := k.calls.WriteNotes(ctx, state.RemoteTrustChange(dc.Name, next)); err != nil {
			return err
		}
	}
	return k.followGossipKey(ctx, current, witnesses[0], survey.TargetAt(current, witnesses[0]))
}

// settleOldForks returns trust without its forks, if this leader has known the last one for settleAfter.
func settleOldForks(trust roster.Trust, forkedAt map[wire.StatementRef]time.Time) roster.Trust {
	if len(trust.Forks) == 0 {
		return trust
	}
	last := trust.Forks[len(trust.Forks)-1].At.Ref()
	if forkedAt[last].IsZero() {
		forkedAt[last] = time.Now()
	}
	if time.Since(forkedAt[last]) < settleAfter {
		return trust
	}
	return trust.Settled()
}

// maxAddrs is how many addresses of a datacenter's servers are kept.
const maxAddrs = 16

// withLatest appends the addresses that known lacks, and drops the oldest ones if there are too many.
func withLatest(known, addrs []string) []string {
	isKnown := func(addr string) bool { return slices.Contains(known, addr) }
	all := slices.Concat(known, slices.DeleteFunc(slices.Clone(addrs), isKnown))
	return all[max(0, len(all)-maxAddrs):]
}

// followGossipKey changes this datacenter to the gossip key in the statement of another one, if that has replaced the key in use here.
func (k *Keeper) followGossipKey(ctx context.Context, remote *roster.Statement, witness enroll.Answer, target tlsutil.JoinTarget) error {
	ownKey, _ := k.cfg.LAN.Fingerprints()
	own := Newest(k.cfg.State())
	if k.cfg.WAN == nil || own == nil || !slices.Contains(remote.OldGossipKeys, ownKey) || slices.Contains(own.OldGossipKeys, remote.GossipKey) {
		return nil
	}
	var reply wire.WANKeysReply
	err := rpc.CallJoining(ctx, k.cfg.Source, witness.Addr, k.cfg.TLS.OutgoingJoining(target), wire.MethodSecureWANKeys, &wire.Empty{}, &reply)
	if err != nil {
		return err
	}
	if len(reply.Keys) == 0 || gossip.Fingerprint(reply.Keys[0]) != remote.GossipKey {
		return errors.New("its server has another gossip key than its statement")
	}
	if err := k.cfg.Keys.CatchUp(ctx, ownKey, reply.Keys[0]); err != nil {
		return err
	}
	k.cfg.WAN.Join(ctx, []string{witness.JoinWAN}) // retry_join_wan and Serf try again if this fails
	return nil
}

// IsRemoteServer reports whether the statement of another datacenter has a server with this key ID.
func IsRemoteServer(s *state.Store, dc, key string) bool {
	return roster.DecodeTrust([]byte(s.RemoteTrust(dc).Trust)).Current.HasServer(key)
}
