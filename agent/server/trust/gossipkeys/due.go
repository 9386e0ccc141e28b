package gossipkeys

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lictor/rpc/wire"
)

// This file has the leader's periodic work: it rotates the gossip key every encrypt_rotate_interval, and ends a key change whose
// end this datacenter has missed. A running key change is recorded in the plan (wire.SecurePlan), which is stored in Raft. The
// datacenter that leads the change is its origin.

const (
	// rotationCheck is how often the leader checks whether the gossip key is due for rotation.
	rotationCheck = time.Minute
	// rotationStagger delays the rotation in this datacenter, once for each datacenter whose name sorts earlier. The datacenters
	// share the key, so only the first should rotate it.
	rotationStagger = 10 * time.Minute
	// maxStaggers limits how many times rotationStagger is added.
	maxStaggers = 6
	// rotationGrace is how late a scheduled rotation may be before "lictor health" reports it.
	rotationGrace = 10 * time.Minute
)

// DoPeriodicWork starts a change of the gossip key if that is due, and ends a change whose end this datacenter has missed. It returns the
// time after which the leader must call it again.
func (k *Manager) DoPeriodicWork(ctx context.Context) (wait time.Duration) {
	wait = rotationCheck
	if mustAskOriginAgain := k.endOrphanedChange(ctx); mustAskOriginAgain {
		wait = orphanCheck
	}
	due := k.rotationDue()
	if timeLeft := time.Until(due); timeLeft > 0 {
		k.rotationErr.Store(nil)
		return min(wait, timeLeft)
	}
	if !due.IsZero() {
		k.startScheduledRotation(ctx)
	}
	return wait
}

// rotationDue returns when this datacenter should rotate the gossip key, or the zero time if no rotation is scheduled.
func (k *Manager) rotationDue() time.Time {
	if k.cfg.RotateEvery == nil || k.cfg.RotateEvery() <= 0 {
		return time.Time{}
	}
	_, keysChangedAt := k.cfg.LAN.Keys()
	if keysChangedAt.IsZero() {
		return time.Time{}
	}
	earlierDatacenters := 0
	for _, dc := range k.cfg.Plan.GossipDatacenters() {
		if dc < k.cfg.Datacenter {
			earlierDatacenters++
		}
	}
	stagger := time.Duration(min(earlierDatacenters, maxStaggers)) * rotationStagger
	return keysChangedAt.Add(k.cfg.RotateEvery() + stagger)
}

// OverdueRotation returns a notice if the scheduled rotation has not happened. Only the leader calls it.
func (k *Manager) OverdueRotation() wire.Problems {
	due := k.rotationDue()
	if due.IsZero() || time.Since(due) < rotationGrace {
		return nil
	}
	p := wire.Problem{
		Kind: wire.ProblemKeyRotation, Since: due.UTC().Format(time.RFC3339),
		Advice: "Fix the cause, which is also in the leader's log. The leader retries the gossip key rotation automatically.",
	}
	p.Text = "The rotation of the gossip key is overdue: encrypt_rotate_interval asked for one at " + p.Since + "."
	if err := k.rotationErr.Load(); err != nil {
		p.Detail = (*err).Error()
	}
	return wire.Problems{p}
}

// orphanCheck is how often endOrphanedChange asks the other datacenter.
const orphanCheck = 10 * time.Second

// endOrphanedChange ends a change that another datacenter leads, if that origin no longer has the change in its plan. The origin
// announces the end only once, and the message can be lost. The plan here would then stay in its phase. In the last one, each
// agent that starts would remove all keys except the key of that change. endOrphanedChange reports whether it must ask the origin again.
func (k *Manager) endOrphanedChange(ctx context.Context) (askAgain bool) {
	_, plan := k.cfg.State().SecurePlan(nil)
	awaitsEnd := plan != nil && plan.Keys.Phase >= wire.KeysUse && plan.Keys.Origin != k.cfg.Datacenter
	if !awaitsEnd || !slices.Contains(k.cfg.Plan.GossipDatacenters(), plan.Keys.Origin) {
		return false
	}
	if time.Since(k.askedOrigin) < orphanCheck {
		return true
	}
	change := plan.Keys
	isOver := k.isOrphaned(ctx, &change)
	k.askedOrigin = time.Now()
	if !isOver {
		return true
	}
	err := k.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		if p.Keys.Key != change.Key {
			return errChangeInProgress
		}
		p.Keys = k.afterEnd(p.Keys)
		return nil
	})
	if err != nil && !errors.Is(err, errChangeInProgress) && ctx.Err() == nil {
		k.log.Warn("could not finish a gossip key rotation that another datacenter has completed; will try again",
			"datacenter", change.Origin, "error", err)
	}
	return err != nil
}

// startScheduledRotation starts a scheduled rotation, or records why it cannot.
func (k *Manager) startScheduledRotation(ctx context.Context) {
	var err error
	if why, advice := k.TLSRotationObstacle(ctx, nil); why != "" {
		err = fmt.Errorf("not all agents can get a new key over TLS: %s. %s", why, advice)
	} else {
		_, err = k.StartRotation(ctx, Rotation{})
	}
	if err != nil && ctx.Err() == nil {
		k.rotationErr.Store(&err)
		k.log.Warn("could not start the scheduled gossip key rotation; will try again", "error", err)
	}
}
