package evict

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"

	"lictor/agent/server/state"
	"lictor/agent/server/trust/ca"
	"lictor/agent/trust/roster"
	"lictor/internal/sleep"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file is the leader's loop for evictions. It reads the open evictions from Raft, lets roster.NextStep choose a step, does that step
// (see steps.go), and records it. A step may be interrupted or repeated at any moment.

// evictionLoop connects Lead with the commands that watch it. The zero value is ready, and safe for concurrent use.
type evictionLoop struct {
	writing sync.Mutex // held while the open evictions are read, changed and written

	mu        sync.Mutex         // guards the fields below
	requests  int                // how many commands have come
	interrupt func()             // ends the running attempt; nil before the first
	failures  map[string]failure // the last failed attempt for each open eviction, by its Node
}

// failure is why an eviction is stuck.
type failure struct {
	goal    wire.Eviction // as the attempt has found it
	request int           // the value of evictionLoop.requests when the attempt began
	err     error
}

// restart makes the loop read the goals again, so that a revocation does not wait for a slow step. It returns the argument for obstacleSince.
func (l *evictionLoop) restart() (request int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.interrupt != nil {
		l.interrupt()
	}
	l.requests++
	return l.requests
}

// begin registers an attempt, and returns the argument for end.
func (l *evictionLoop) begin(interrupt func()) (request int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.interrupt = interrupt
	return l.requests
}

// end records the result of an attempt for goals, and reports whether it has failed in a new way.
func (l *evictionLoop) end(request int, goals []wire.Eviction, err error) (isNew bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failures == nil {
		l.failures = map[string]failure{}
	}
	for _, goal := range goals {
		if err == nil {
			delete(l.failures, goal.Node)
			continue
		}
		isNew = isNew || err.Error() != fmt.Sprint(l.failures[goal.Node].err)
		l.failures[goal.Node] = failure{goal, request, err}
	}
	return isNew
}

// obstacleSince returns why an eviction is stuck, if an attempt that began after a request has found that. With 0, any attempt counts.
func (l *evictionLoop) obstacleSince(request int, goal wire.Eviction) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if f := l.failures[goal.Node]; f.request >= request && reflect.DeepEqual(f.goal, goal) {
		return f.err
	}
	return nil
}

// evictionRetry is the pause after a step that has failed.
const evictionRetry = 2 * time.Second

// Lead is the leader's loop for evictions. It returns when ctx ends.
func (e *Evictor) Lead(ctx context.Context) {
	e.announced.Clear()
	e.awaited.Clear()
	e.hasRechecked.Store(false)
	for ctx.Err() == nil {
		e.attemptEvictions(ctx)
	}
}

// attemptEvictions does all steps that are possible now, or waits for an eviction. It returns early when a command comes.
func (e *Evictor) attemptEvictions(leaderCtx context.Context) {
	ctx, cancel := context.WithCancel(leaderCtx)
	defer cancel()
	request, ws := e.loop.begin(cancel), state.NewWatchSet()
	if len(e.cfg.State().Evictions(ws)) == 0 {
		if !e.hasRechecked.Load() {
			e.recheckAll(ctx)
		}
		for ws.WatchFor(ctx, recheckEvery) != nil && ctx.Err() == nil {
			e.recheckAll(ctx)
		}
		sleep.For(ctx, time.Second) // a command that has written a goal is about to end ctx, and must not interrupt the first step
		return
	}
	lastBegan := time.Now()
	takeStep := func(goals []wire.Eviction) bool {
		step := &evictionStep{Evictor: e, open: goals, since: lastBegan}
		lastBegan = time.Now()
		return step.take(ctx, request)
	}
	for earlyIsStuck := false; ctx.Err() == nil; {
		early, late := roster.Stages(e.cfg.State().Evictions(nil))
		if len(early) > 0 && !earlyIsStuck {
			earlyIsStuck = !takeStep(early)
		} else if len(late) == 0 || !takeStep(late) {
			break
		}
	}
	sleep.For(ctx, e.cfg.Plan.PauseBetweenPasses(evictionRetry))
}

// evictionStep is one attempt at a step of the open evictions.
type evictionStep struct {
	*Evictor
	kind roster.Step
	// open and inUse are the evictions and the secrets when the step began.
	open  []wire.Eviction
	inUse roster.Secrets
	// since is when the previous step began, or else the attempt. Reports from then on show what that step has brought about. Earlier ones
	// may be out of date.
	since time.Time
}

// take does the next step for s.open, and reports whether that has succeeded. request is the result of evictionLoop.begin.
func (s *evictionStep) take(ctx context.Context, request int) bool {
	s.inUse = s.secretsInUse(ctx, s.open)
	s.kind = roster.NextStep(s.open, s.inUse)
	err := s.run(ctx)
	wasInterrupted := ctx.Err() != nil || errors.Is(err, wire.ErrNoLeader) || errors.Is(err, wire.ErrOutcomeUnknown)
	if wasInterrupted {
		return false
	}
	goals := s.open
	if open := s.cfg.State().Evictions(nil); err != nil { // the step may have succeeded for some
		goals = slices.DeleteFunc(goals, func(goal wire.Eviction) bool { return !isAmong(goal, open) })
	}
	if isNew := s.loop.end(request, goals, err); isNew {
		s.log.Warn("an eviction cannot continue yet; will try again", "nodes", plural.ShortList(roster.EvictedNames(goals)), "reason", err)
	}
	return err == nil
}

// secretsInUse returns the cluster's secrets. If an earlier leader has made a CA for the open evictions, it waits a while for the private key.
func (e *Evictor) secretsInUse(ctx context.Context, open []wire.Eviction) roster.Secrets {
	ctx, cancel := context.WithTimeout(ctx, ca.KeyCopiesWait)
	defer cancel()
	for len(roster.ReplacedCAs(open)) > 0 && e.cfg.Certificates.MakeSignerCurrent() == "" && sleep.For(ctx, obstacleCheck) {
	}
	return roster.Secrets{CAs: e.cfg.Certificates.CAs(), Signer: e.cfg.Certificates.MakeSignerCurrent(), GossipKey: e.cfg.Keys.TargetKey()}
}

func (s *evictionStep) run(ctx context.Context) error {
	return map[roster.Step]func(context.Context) error{
		roster.Revoke:         s.revokeAll,
		roster.MakeCA:         s.makeCA,
		roster.DropOldCAs:     s.dropStolenCAs,
		roster.CloseOldCAs:    s.closeStolenCAs,
		roster.MakeGossipKey:  s.makeGossipKey,
		roster.AwaitGossipKey: s.awaitGossipKey,
		roster.Finish:         s.finish,
	}[s.kind](ctx)
}

// isForced reports whether the operator can do without agents that do not answer.
func (s *evictionStep) isForced() bool {
	return slices.ContainsFunc(s.open, func(goal wire.Eviction) bool { return goal.Force })
}

// record writes that the step is done for goals. made is the argument of roster.Record, and report adds to the result of each goal.
func (s *evictionStep) record(ctx context.Context, goals []wire.Eviction, made string, report func(*wire.Eviction)) error {
	return s.changeEvictions(ctx, func(open []wire.Eviction) ([]wire.Eviction, error) {
		for i := range open {
			if isAmong(open[i], goals) {
				report(&open[i])
				roster.Record(&open[i], s.kind, s.inUse, made)
			}
		}
		return open, nil
	})
}

func reportNothing(*wire.Eviction) {}

// isAmong reports whether goals has an eviction, and no command has changed it since.
func isAmong(goal wire.Eviction, goals []wire.Eviction) bool {
	return slices.ContainsFunc(goals, func(other wire.Eviction) bool { return reflect.DeepEqual(goal, other) })
}

// changeEvictions replaces the open evictions by the result of change. It waits for the outcome of its write even if ctx ends, so that the
// next change begins with that outcome.
func (e *Evictor) changeEvictions(ctx context.Context, change func([]wire.Eviction) ([]wire.Eviction, error)) error {
	e.loop.writing.Lock()
	defer e.loop.writing.Unlock()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	next, err := change(e.cfg.State().Evictions(nil))
	if err != nil || reflect.DeepEqual(next, e.cfg.State().Evictions(nil)) {
		return err
	}
	return e.calls.WriteNotes(context.WithoutCancel(ctx), state.EvictionsChange(next))
}

// GiveUp removes those open evictions that isMeant selects. It also removes the results of earlier evictions of these names, which
// a waiting command would take for its own.
func (e *Evictor) GiveUp(ctx context.Context, isMeant func(wire.Eviction) bool) error {
	return e.changeEvictions(ctx, func(open []wire.Eviction) (kept []wire.Eviction, _ error) {
		var deletions []state.MetadataChange
		for _, goal := range open {
			if !isMeant(goal) {
				kept = append(kept, goal)
				continue
			}
			for _, name := range goal.Names {
				deletions = append(deletions, state.FinishedEvictionChange(name, nil))
			}
		}
		return kept, e.calls.WriteNotes(ctx, deletions...)
	})
}
