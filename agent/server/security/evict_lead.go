package security

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"time"

	"lictor/agent/identity/roster"
	"lictor/agent/server/state"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file is the leader's loop for evictions. It reads the open evictions from Raft, lets roster.NextStep choose a step, does that step
// (see evict_steps.go), and records it. A step may be interrupted or repeated at any moment.

// evictionLoop connects leadEvictions with the commands that watch it. The zero value is ready, and safe for concurrent use.
type evictionLoop struct {
	writing sync.Mutex // held while the open evictions are read, changed and written

	mu        sync.Mutex // guards the fields below
	requests  int        // how many commands have come
	interrupt func()     // ends the running attempt; nil before the first
	trouble   error      // why the last attempt has failed, or nil
	troubleAt int        // the value of requests when that attempt began
}

// restart makes the loop read the goals again, so that a revocation does not wait for a slow step. It returns the argument for troubleSince.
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

// end records the result of an attempt, and reports whether it differs from the last one.
func (l *evictionLoop) end(request int, trouble error) (isNew bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	isNew = fmt.Sprint(trouble) != fmt.Sprint(l.trouble)
	l.trouble, l.troubleAt = trouble, request
	return isNew
}

// troubleSince returns why the last attempt has failed, if that attempt began after a request. With 0, any attempt counts.
func (l *evictionLoop) troubleSince(request int) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.troubleAt < request {
		return nil
	}
	return l.trouble
}

// evictionRetry is the pause after a step that has failed.
const evictionRetry = 2 * time.Second

// leadEvictions works on the open evictions until ctx ends.
func (e *Enforcer) leadEvictions(ctx context.Context) {
	for ctx.Err() == nil {
		e.attemptEvictionStep(ctx)
	}
}

// attemptEvictionStep does the next step, or waits for an eviction. It returns early when a command comes.
func (e *Enforcer) attemptEvictionStep(leaderCtx context.Context) {
	ctx, cancel := context.WithCancel(leaderCtx)
	defer cancel()
	request, ws := e.evictions.begin(cancel), state.NewWatchSet()
	open := e.cfg.State().Evictions(ws)
	if len(open) == 0 {
		ws.WatchCtx(ctx)
		sleep.For(ctx, time.Second) // a command that has written a goal is about to end ctx, and must not interrupt the first step
		return
	}
	inUse := e.secretsInUse(ctx, open)
	err := (&evictionStep{Enforcer: e, kind: roster.NextStep(open, inUse), open: open, inUse: inUse}).run(ctx)
	if ctx.Err() != nil {
		return
	}
	if leaderIsChanging := errors.Is(err, wire.ErrNoLeader) || errors.Is(err, wire.ErrOutcomeUnknown); leaderIsChanging {
		sleep.For(ctx, troubleCheck)
		return
	}
	if isNew := e.evictions.end(request, err); isNew && err != nil {
		e.log.Warn("an eviction cannot go on yet; will try again", "nodes", listOf(roster.EvictedNames(open)), "reason", err)
	}
	if err != nil {
		sleep.For(ctx, e.Plan.PauseBetweenPasses(evictionRetry))
	}
}

// secretsInUse returns the cluster's secrets. If an earlier leader has made a CA for the open evictions, it waits a while for the private key.
func (e *Enforcer) secretsInUse(ctx context.Context, open []wire.Eviction) roster.Secrets {
	ctx, cancel := context.WithTimeout(ctx, keyCopiesWait)
	defer cancel()
	for len(roster.ReplacedCAs(open)) > 0 && e.Certificates.HeldCA() == "" && sleep.For(ctx, troubleCheck) {
	}
	return roster.Secrets{CAs: e.Certificates.CAs(), Signer: e.Certificates.HeldCA(), GossipKey: e.Keys.TargetKey()}
}

// changeEvictions replaces the open evictions by the result of change. It waits for the outcome of its write even if ctx ends, so that the
// next change begins with that outcome.
func (e *Enforcer) changeEvictions(ctx context.Context, change func([]wire.Eviction) ([]wire.Eviction, error)) error {
	e.evictions.writing.Lock()
	defer e.evictions.writing.Unlock()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	next, err := change(e.cfg.State().Evictions(nil))
	if err != nil || reflect.DeepEqual(next, e.cfg.State().Evictions(nil)) {
		return err
	}
	return e.calls.WriteNotes(context.WithoutCancel(ctx), state.EvictionsChange(next))
}

// evictedNames returns the names of the machines whose evictions are open.
func (e *Enforcer) evictedNames() []string { return roster.EvictedNames(e.cfg.State().Evictions(nil)) }

// whatRemains says how far an open eviction is.
func whatRemains(goal *wire.Eviction) string {
	revoked := "the certificates of " + goal.Node + " are revoked, but "
	switch {
	case !goal.Revoked:
		return goal.Node + " is not shut out yet"
	case goal.HadCAKey && !goal.CAReplaced:
		return revoked + "the cluster still has the CA whose key the machine knows"
	case !goal.KeyChanged:
		return revoked + "the gossip key was not changed"
	}
	return revoked + "not all agents have followed yet"
}

// Problems returns a problem for each open eviction, if this server is the leader.
func (e *Enforcer) Problems() (found wire.Problems) {
	if !e.cfg.Consensus.IsLeader() {
		return nil
	}
	for _, goal := range e.cfg.State().Evictions(nil) {
		p := wire.Problem{
			Kind: wire.ProblemEviction, Others: []string{goal.Node}, Text: "An eviction is not finished: " + whatRemains(&goal) + ".",
			Advice: "The leader goes on by itself. To see what it waits for: lictor evict " + wire.ShellArgument(goal.Node),
		}
		if trouble := e.evictions.troubleSince(0); trouble != nil {
			p.Detail = trouble.Error()
		}
		found = append(found, p)
	}
	return found
}
