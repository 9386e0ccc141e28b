package trust

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/internal/sleep"
)

// This file is the agent's loop. It compares what the agent has with what its cluster has, and closes each gap. No part of this package
// starts work at an event, or keeps a timer. A duty only says whether it is needed now, and the loop decides when to make an attempt.

// duty is one way in which the agent can be behind its cluster, with the remedy.
type duty struct {
	// check returns nil if there is nothing to do. It runs often, and must not call another agent.
	check func() *need
	// attempt is repeated for as long as check returns a need.
	attempt func(context.Context) error
	// logFailure logs a failed attempt, with args as the line's keys and values. It may be nil.
	logFailure func(args ...any)

	need     need // the last one
	attempts int  // how many were made for that need
	slot     timeSlot
	// pause is the backoff after the last attempt, and pausedUntil its end. Both outlive a need, so that one that comes and goes backs off too.
	pause       time.Duration
	pausedUntil time.Time
}

// need says why a duty is due, and how fast the agent may act.
type need struct {
	// cause identifies the news that the agent must follow. Another cause resets the backoff, so it must not depend on anything that an
	// unauthenticated peer or gossip says.
	cause   string
	backoff sleep.Backoff // begins anew when no attempt was needed for its longest pause
	cost    time.Duration // what an attempt costs the servers: see spread.go
	// isCommon means that all agents get this need at the same moment, so that the first attempt waits for a slot too.
	isCommon bool
	delay    time.Duration // a fixed wait before the first attempt
}

var (
	// eager is for work on which an operator's command waits.
	eager = sleep.Backoff{First: 200 * time.Millisecond, Limit: 5 * time.Second, Growth: 1.15}
	// insistent is like eager, for work that costs a handshake.
	insistent = sleep.Backoff{First: 500 * time.Millisecond, Limit: 10 * time.Minute, Growth: 1.25}
	// patient is for work that can wait, or that other machines can cause.
	patient = sleep.Backoff{First: 10 * time.Second, Limit: 5 * time.Minute}
)

// every returns a backoff whose pauses do not grow.
func every(pause time.Duration) sleep.Backoff { return sleep.Backoff{First: pause, Limit: pause} }

// checkEvery is how often the agent checks its duties if nothing wakes it. Gossip does not, and a timer for the end of the certificate would
// stop while the machine is suspended.
const checkEvery = 5 * time.Second

// Run keeps the agent's credentials valid until ctx ends. If the cluster does not encrypt yet, Run makes the agent a member when
// the cluster begins to encrypt. It returns an error if the cluster refuses the agent as a copy of another one.
func (rec *Reconciler) Run(ctx context.Context) error {
	return rec.run(ctx, slices.Concat(
		rec.memberDuties(), []*duty{rec.planDuty()}, // these come first: see interrupt
		rec.autoEncryptDuties(), rec.catchUpDuties(rec.catchUp),
		[]*duty{rec.lateAdoptionDuty(), rec.enlistDuty(), rec.removedKeyDuty(), rec.oldKeysDuty(), rec.agentTokenDuty(), rec.reportDuty(), rec.joinAddrsDuty()},
	)...)
}

// run does the duties one at a time, so that only one of them changes the agent's certificate and settings.
func (rec *Reconciler) run(ctx context.Context, duties ...*duty) error {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	if !rec.cfg.Settings().Dev {
		watching.Go(func() { rec.watchPlan(ctx) })
	}
	for ctx.Err() == nil {
		pause, err := rec.pass(ctx, duties)
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		case <-rec.wake:
		}
	}
	return nil
}

// pass attends to each duty, and returns the time until the next one is due. Its only error is errClone.
func (rec *Reconciler) pass(ctx context.Context, duties []*duty) (pause time.Duration, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	rec.endPass.Store(&cancel)
	pause = checkEvery
	for _, d := range duties {
		if ctx.Err() != nil {
			return 0, nil
		}
		wait, err := rec.attend(ctx, d)
		if errors.Is(err, errClone) {
			return 0, err
		}
		pause = min(pause, wait)
	}
	return pause, nil
}

// interrupt ends the running attempt, which may be waiting for a server that is gone, and makes Run begin with its first duty. It is for news
// after which the cluster goes on within seconds, with or without this agent.
func (rec *Reconciler) interrupt() {
	if cancel := rec.endPass.Load(); cancel != nil {
		(*cancel)()
	}
}

// CheckNow makes Run check its duties. It does not block.
func (rec *Reconciler) CheckNow() {
	sleep.Wake(rec.wake)
}

// attend makes an attempt at a duty if one is due, and returns its error. wait is the time after which the duty needs another call.
func (rec *Reconciler) attend(ctx context.Context, d *duty) (wait time.Duration, err error) {
	n := d.check()
	if n == nil {
		d.slot, d.attempts = timeSlot{}, 0
		return checkEvery, nil
	}
	rec.schedule(d, *n)
	if wait := max(time.Until(d.slot.at), time.Until(d.pausedUntil)); wait > 0 {
		return wait, nil
	}
	if rec.postpone(ctx, &d.slot, n.cost) {
		return 0, nil
	}

	if time.Since(d.pausedUntil) > n.backoff.Limit && d.attempts == 0 {
		d.pause = 0
	}
	err = d.attempt(ctx)
	d.attempts++
	d.pause = n.backoff.After(d.pause)
	d.pausedUntil, d.slot = time.Now().Add(sleep.Jitter(d.pause, 0.5, 1.5)), timeSlot{}
	retryAt := d.pausedUntil
	if again := d.check(); again != nil && again.cause == n.cause {
		retryAt = retryAt.Add(rec.spreadDelay(again.cost))
		d.slot.at, d.need = retryAt, *again
	} else {
		d.attempts = 0
	}
	if err != nil && d.logFailure != nil && ctx.Err() == nil {
		d.logFailure("at", retryAt.UTC().Format(time.RFC3339), "error", err)
	}
	return 0, err
}

// schedule records the present need of a duty, and gives the duty a slot. News keep a first slot that has not come yet, unless they are more
// urgent: drawing again and again would crowd the agents at the beginning of the window.
func (rec *Reconciler) schedule(d *duty, n need) {
	if n.cause != d.need.cause {
		if d.attempts > 0 {
			d.slot = timeSlot{}
		}
		d.attempts, d.pause, d.pausedUntil = 0, 0, time.Time{}
	}
	isMoreUrgent := n.cost < d.need.cost || (d.need.isCommon && !n.isCommon)
	if d.slot.at.IsZero() || isMoreUrgent {
		delay := n.delay
		if n.isCommon {
			delay += rec.spreadDelay(n.cost)
		}
		d.slot.scheduleWithin(delay)
	}
	d.need = n
}

// logAt returns a function for duty.logFailure.
func (rec *Reconciler) logAt(level hclog.Level, message string) func(args ...any) {
	return func(args ...any) { rec.log.Log(level, message, args...) }
}
