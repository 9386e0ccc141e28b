package gossipkeys

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// rotationCheck is how often the leader looks whether the gossip key is due. rotationTurn is how long a
// datacenter leaves it to those before it to change the key: one does it for all.
const (
	rotationCheck = time.Minute
	rotationTurn  = 10 * time.Minute
)

// Await waits for a change in ws or the end of ctx. Meanwhile it starts a change of the gossip key whenever that is due.
func (k *Manager) Await(ctx context.Context, ws state.WatchSet) {
	for {
		awaitsOther := k.endForgotten(ctx)
		wait, begun := k.untilDue(ctx)
		if awaitsOther {
			wait = min(wait, forgottenCheck)
		}
		if begun || ws.WatchFor(ctx, wait) == nil || ctx.Err() != nil {
			return
		}
	}
}

// untilDue returns how long the leader can wait before it looks again whether the gossip key is due. If it is due now, untilDue
// starts the change, and reports whether that has worked.
func (k *Manager) untilDue(ctx context.Context) (wait time.Duration, begun bool) {
	if k.cfg.RotateEvery == nil {
		return rotationCheck, false
	}
	every := k.cfg.RotateEvery()
	_, since := k.cfg.LAN.Keys()
	if every <= 0 || since.IsZero() {
		return rotationCheck, false
	}
	before := 0
	for _, dc := range k.cfg.Plan.GossipDatacenters() {
		if dc < k.cfg.Datacenter {
			before++
		}
	}
	if due := time.Until(since.Add(every + time.Duration(min(before, 6))*rotationTurn)); due > 0 {
		return min(rotationCheck, due), false
	}
	return rotationCheck, k.rotateDue(ctx)
}

// forgottenCheck is how often endForgotten asks the other datacenter.
const forgottenCheck = 10 * time.Second

// endForgotten ends a change that another datacenter leads, if that one says that it is over. It tells that only once, and this
// datacenter may not have heard it. Agents that start would then remove all keys but those of that change. endForgotten reports
// whether it must ask again.
func (k *Manager) endForgotten(ctx context.Context) (again bool) {
	_, plan := k.cfg.State().SecurePlan(nil)
	if plan == nil || plan.Keys.Phase != wire.KeysRemove || plan.Keys.Origin == k.cfg.Datacenter || !slices.Contains(k.cfg.Plan.GossipDatacenters(), plan.Keys.Origin) {
		return false
	}
	if time.Since(k.askedOrigin) < forgottenCheck {
		return true
	}
	change := plan.Keys
	over := k.isForgotten(ctx, &change)
	if k.askedOrigin = time.Now(); !over {
		return true
	}
	err := k.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		if p.Keys.Key != change.Key {
			return errKeysChange
		}
		p.Keys = wire.KeyChange{}
		return nil
	})
	if err != nil && !errors.Is(err, errKeysChange) && ctx.Err() == nil {
		k.log.Warn("could not end a change of the gossip key that is over in the datacenter that led it; will try again", "datacenter", change.Origin, "error", err)
	}
	return err != nil
}

// rotateDue starts a change of the gossip key that is due. It reports whether that has worked.
func (k *Manager) rotateDue(ctx context.Context) bool {
	var err error
	if why := k.NeedGossip(""); why != "" {
		err = fmt.Errorf("not all agents can get a new key over TLS: %s. Run lictor secure", why)
	} else {
		_, err = k.startRotation(ctx, nil, false)
	}
	if err != nil && ctx.Err() == nil {
		k.log.Warn("the gossip key is due to be changed, but could not be; will try again", "error", err)
	}
	return err == nil
}
