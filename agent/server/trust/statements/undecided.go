package statements

import (
	"context"
	"sync"
	"time"

	"lictor/agent/server/state"
	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
	"lictor/internal/sleep"
	rpcserver "lictor/rpc/server"
	"lictor/tlsutil"
)

// This file refuses the evicted server of another datacenter until the leader has dropped the stolen CA: see roster.AcceptedServers. Each
// server asks for the statements itself, because it answers stale reads without a leader.

// firstLookTimeout limits how long the first calls from another datacenter wait, and firstLookStragglers the wait after the first answer.
const firstLookTimeout, firstLookStragglers = 3 * time.Second, time.Second

// remoteServers is what this server has learned about the servers of another datacenter.
type remoteServers struct {
	firstLook sync.Once
	// unproven has the latest statements without a proof. After firstLook, only keepScreening uses it.
	unproven []*roster.Statement
}

func (p *Publisher) remoteServersOf(dc string) *remoteServers {
	r, _ := p.remoteServers.LoadOrStore(dc, &remoteServers{})
	return r.(*remoteServers)
}

// ScreenDatacenters keeps the limits on the servers of the other datacenters up to date, until ctx ends. It calls closeRefused when a limit
// may have changed. Every server runs it.
func (p *Publisher) ScreenDatacenters(ctx context.Context, closeRefused func()) {
	p.forEachDatacenter(ctx, func(ctx context.Context, dc string) { p.keepScreening(ctx, dc, closeRefused) })
}

func (p *Publisher) keepScreening(ctx context.Context, dc string, closeRefused func()) {
	defer p.cfg.TLS.LimitServers(dc, nil)
	p.awaitFirstLook(ctx, dc)
	closeRefused()
	r := p.remoteServersOf(dc)
	for pause := checkEvery; ctx.Err() == nil; {
		ws := state.NewWatchSet()
		p.cfg.State().SecurePlan(ws)
		ws.Add(p.surveyNow.Next())
		began, backoff := time.Now(), sleep.Backoff{First: checkEvery, Limit: maxCalmPause}
		keys, isConfirmed := p.screen(ctx, r, dc, p.surveyOf(dc))
		if p.cfg.TLS.LimitServers(dc, keys) {
			closeRefused()
		}
		if keys != nil || !isConfirmed {
			backoff.Limit = maxPauseAfterError
		}
		pause = backoff.After(pause)
		if planChanged := p.awaitNextSurvey(ctx, ws, dc, began, pause); planChanged {
			pause = checkEvery
		}
	}
}

// awaitFirstLook returns when this server has asked the servers of a datacenter for their statements once since its start.
func (p *Publisher) awaitFirstLook(ctx context.Context, dc string) {
	r := p.remoteServersOf(dc)
	r.firstLook.Do(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), firstLookTimeout) // a caller must not end it by hanging up
		defer cancel()
		survey := p.surveyOf(dc)
		survey.Stragglers = firstLookStragglers
		keys, _ := p.screen(ctx, r, dc, survey)
		p.cfg.TLS.LimitServers(dc, keys)
	})
}

// screen makes a survey that decides nothing, and returns the result of roster.AcceptedServers. isConfirmed means that no early
// repetition is needed.
func (p *Publisher) screen(ctx context.Context, r *remoteServers, dc string, survey enroll.Survey) (keys []string, isConfirmed bool) {
	_, plan := p.cfg.State().SecurePlan(nil)
	entry, last := followedDatacenter(plan, dc), remoteStatement(p.cfg.State(), dc)
	if entry == nil || last == nil {
		return nil, false
	}
	survey.CAs, _ = tlsutil.ParseCertificates([]byte(entry.CAs)) // without CAs, only signatures count
	survey.IsPatient = false
	found := survey.Run(ctx, last)
	r.unproven = found.StillUnproven(r.unproven)
	offered := append([]*roster.Statement{found.Statement}, r.unproven...)
	return roster.AcceptedServers(offered, roster.Fingerprints(entry.CAs)), found.HasWorkingWitness()
}

// AdmitRemote returns an error if peer is a server that its datacenter has evicted. After a start, it waits for awaitFirstLook. Refusing such
// calls would fail those of honest servers, and answering them would serve the evicted one, whose connection is older than the limit.
func (p *Publisher) AdmitRemote(ctx context.Context, peer rpcserver.Peer) error {
	id := &peer.Identity
	if id.Role != tlsutil.RoleRemoteServer {
		return nil
	}
	if _, plan := p.cfg.State().SecurePlan(nil); followedDatacenter(plan, id.Datacenter) != nil {
		p.awaitFirstLook(ctx, id.Datacenter)
	}
	if p.cfg.TLS.RefusesServer(id.Datacenter, id.KeyID) {
		return tlsutil.ErrUnlistedServer
	}
	return nil
}
