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

// This file has the leader's periodic work: it rotates the gossip key every encrypt_rotate_interval, and ends a change whose
// end this datacenter has missed.

const (
	// rotationCheck is how often the leader checks whether the gossip key is due for rotation.
	rotationCheck = time.Minute
	// rotationStagger delays the rotation for each datacenter whose name sorts before this one. The datacenters share the key,
	// so only the first should rotate it.
	rotationStagger = 10 * time.Minute
)

// Await waits for a change in ws or the end of ctx. Meanwhile it starts a change of the gossip key when that is due, and then
// returns. It also ends a change whose end this datacenter has missed: see endForgotten.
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

// untilDue returns how long the leader can wait before it checks the age of the gossip key again. If the key is due, untilDue
// starts a rotation, and begun reports whether that succeeded.
func (k *Manager) untilDue(ctx context.Context) (wait time.Duration, begun bool) {
	if k.cfg.RotateEvery == nil {
		return rotationCheck, false
	}
	every := k.cfg.RotateEvery()
	_, since := k.cfg.LAN.Keys()
	if every <= 0 || since.IsZero() {
		return rotationCheck, false
	}
	earlierDatacenters := 0
	for _, dc := range k.cfg.Plan.GossipDatacenters() {
		if dc < k.cfg.Datacenter {
			earlierDatacenters++
		}
	}
	stagger := time.Duration(min(earlierDatacenters, 6)) * rotationStagger
	if due := time.Until(since.Add(every + stagger)); due > 0 {
		return min(rotationCheck, due), false
	}
	return rotationCheck, k.rotateDue(ctx)
}

// forgottenCheck is how often endForgotten asks the other datacenter.
const forgottenCheck = 10 * time.Second

// endForgotten ends a change that another datacenter leads, if that origin no longer has the change in its plan. The origin
// announces the end only once, and the message can be lost. The plan here would then stay in the last phase, and each
// agent that starts would remove all keys except the key of that change. endForgotten reports whether it must ask the origin again.
func (k *Manager) endForgotten(ctx context.Context) (again bool) {
	_, plan := k.cfg.State().SecurePlan(nil)
	awaitsEnd := plan != nil && plan.Keys.Phase == wire.KeysRemove && plan.Keys.Origin != k.cfg.Datacenter
	if !awaitsEnd || !slices.Contains(k.cfg.Plan.GossipDatacenters(), plan.Keys.Origin) {
		return false
	}
	if time.Since(k.askedOrigin) < forgottenCheck {
		return true
	}
	change := plan.Keys
	over := k.isForgotten(ctx, &change)
	k.askedOrigin = time.Now()
	if !over {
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
		k.log.Warn("could not end a change of the gossip key that is over in the datacenter that led it; will try again",
			"datacenter", change.Origin, "error", err)
	}
	return err != nil
}

// rotateDue starts a scheduled rotation, and reports whether that succeeded.
func (k *Manager) rotateDue(ctx context.Context) bool {
	var err error
	if why := k.NeedGossip(ctx, ""); why != "" {
		err = fmt.Errorf("not all agents can get a new key over TLS: %s. Run lictor secure", why)
	} else {
		_, err = k.startRotation(ctx, nil, false)
	}
	if err != nil && ctx.Err() == nil {
		k.log.Warn("the gossip key is due to be changed, but could not be; will try again", "error", err)
	}
	return err == nil
}
