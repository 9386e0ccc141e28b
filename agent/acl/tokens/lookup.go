package tokens

import (
	"context"
	"errors"
	"sync"
	"time"

	"lictor/agent/acl"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file runs the lookups of tokens at the servers, and detects that the servers are down. All callers with the same token
// share one lookup. A lookup continues when its callers have given up, so that an outage is detected even if all callers have
// short deadlines.
//
// A token that may not exist needs one of a limited number of slots. Its lookup, and with it every timeout in this package, begins only
// when it has the slot. So a flood of unknown tokens makes new tokens wait, but does not look like an outage.
//
// The servers are "silent" from the start of a lookup until they answer any lookup. They count as "down" once a lookup has ended
// without an answer during that silence. While they are down, at most one lookup starts per outagePause.

const (
	// askTimeout is how long the servers may take to answer. After that, they count as down.
	askTimeout = 7 * time.Second
	// retryInterval is the pause within a lookup after an attempt that failed at once. An agent that has just started may not know
	// the servers yet.
	retryInterval = 500 * time.Millisecond
	// outagePause is the pause after an unanswered lookup, during which no new lookup starts.
	outagePause = 5 * time.Second
	// otherDatacenterTimeout is how long the remaining datacenters may take after one has answered that it does not know a token.
	otherDatacenterTimeout = 1500 * time.Millisecond
	// minWaitDivisor sets how long a caller waits for a new lookup while the servers seem to be down: its usual wait, divided by
	// this number. The wait is not zero, because the servers may be back and have newer rights for the token than the cache.
	minWaitDivisor = 6
)

// lookup is a running request for the rights of a token.
type lookup struct {
	begun time.Time
	done  chan struct{} // closed when the fields below are set

	answered bool // caller and err are from the servers
	caller   *acl.Caller
	err      error
}

// lookups has the running lookups of a Resolver, and what their results say about the servers.
type lookups struct {
	base    context.Context // ends with Run
	cancel  context.CancelFunc
	running sync.WaitGroup

	bySecret    map[string]*lookup
	silentSince time.Time // start of the first lookup since the last answer; zero if there is none
	pausedUntil time.Time // no lookup starts before this time; zero while the servers answer
}

func (s *lookups) serversAreDown() bool { return !s.pausedUntil.IsZero() }

// Run cancels all lookups when ctx ends, and returns when they have ended.
func (r *Resolver) Run(ctx context.Context) error {
	<-ctx.Done()
	r.mu.Lock()
	r.lookups.cancel()
	r.mu.Unlock()
	r.lookups.running.Wait()
	return nil
}

// needsLookupSlot reports whether anybody could have made up a token. That does not apply to a cached token, to the anonymous token
// and to this agent's own tokens. Their number is limited, and they must not wait behind a flood. oldEntry is the cache entry of the
// token, or nil.
func (r *Resolver) needsLookupSlot(secret string, oldEntry *cacheEntry) bool {
	return oldEntry == nil && secret != wire.ACLAnonymousSecret && !r.cfg.Slots.contains(secret)
}

// awaitLookupSlot waits until a token may be looked up. Unless it returns an error, the caller holds a slot.
func (r *Resolver) awaitLookupSlot(ctx context.Context, secret string) error {
	if len(secret) > maxSecret {
		return wire.ErrACLNotFound
	}
	if err := r.lookupSlots.Acquire(ctx); err != nil {
		return err
	}
	if err := r.lookups.base.Err(); err != nil { // the agent stops, which must not give the queue the rights of the down policy
		r.lookupSlots.Release()
		return err
	}
	return nil
}

// startLookup returns the running lookup of a token, or starts one. It returns nil if no lookup may start, because the servers did
// not answer a moment ago. oldEntry is the cache entry of the token, or nil.
//
// If holdsSlot is true, startLookup takes over the caller's lookup slot. It releases the slot when the new lookup ends, or at once if
// it starts none.
func (r *Resolver) startLookup(secret string, oldEntry *cacheEntry, holdsSlot bool) *lookup {
	releaseSlot := func() {
		if holdsSlot {
			r.lookupSlots.Release()
		}
	}
	isRecovery := r.IsRecovery(secret)
	r.mu.Lock()
	defer r.mu.Unlock()
	state, now := &r.lookups, time.Now()
	if l := state.bySecret[secret]; l != nil {
		releaseSlot()
		return l
	}
	if now.Before(state.pausedUntil) || state.base.Err() != nil {
		releaseSlot()
		return nil
	}
	if state.serversAreDown() {
		state.pausedUntil = now.Add(outagePause) // one lookup is enough to find out whether the servers are back
	}
	if state.silentSince.IsZero() {
		state.silentSince = now
	}
	l := &lookup{begun: now, done: make(chan struct{})}
	state.bySecret[secret] = l
	lastDC := ""
	if oldEntry != nil {
		lastDC = oldEntry.datacenter
	}
	state.running.Go(func() {
		defer releaseSlot() // after finishLookup, so that the next caller knows whether the servers are down
		ctx, cancel := context.WithTimeout(state.base, askTimeout)
		defer cancel()
		l.caller, l.err = r.ask(ctx, secret, lastDC, isRecovery)
		l.answered = r.isAnswer(ctx, l.err)
		r.finishLookup(l, secret)
	})
	return l
}

// finishLookup wakes the callers of a lookup, and records whether the servers have answered.
func (r *Resolver) finishLookup(l *lookup, secret string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer close(l.done)
	state := &r.lookups
	delete(state.bySecret, secret)
	silentDuringLookup := !state.silentSince.IsZero() && !state.silentSince.After(l.begun)
	switch {
	case state.base.Err() != nil, wire.RefusedByLoad(l.err): // a shutdown or a rate limit is no sign of an outage
		if state.silentSince.Equal(l.begun) { // the silence began with this lookup
			state.silentSince = time.Time{}
		}
	case l.answered:
		if state.serversAreDown() {
			r.cfg.Log.Info("the servers can resolve tokens again")
		}
		state.silentSince, state.pausedUntil = time.Time{}, time.Time{}
	case silentDuringLookup: // no other lookup was answered meanwhile
		if !state.serversAreDown() {
			r.cfg.Log.Warn("no server can resolve tokens, so acl.down_policy applies", "policy", r.cfg.DownPolicy, "error", l.err)
		}
		state.pausedUntil = time.Now().Add(outagePause)
	}
}

// silence returns for how long lookups have been without an answer.
func (r *Resolver) silence() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.lookups.silentSince.IsZero() {
		return 0
	}
	return time.Since(r.lookups.silentSince)
}

// retryUntilAnswered calls fn at least once. It repeats the call until a server has answered, ctx ends, or the servers have been
// silent for askTimeout.
func (r *Resolver) retryUntilAnswered(ctx context.Context, fn func() error) error {
	for {
		err := fn()
		if !r.unanswered(err) || r.silence() >= askTimeout {
			return err
		}
		if !sleep.For(ctx, retryInterval) {
			return err
		}
	}
}

// isAnswer reports whether err, the result of a whole lookup, is an answer of the servers. It is the opposite of unanswered until
// ctx, the context of the lookup, ends. After that, only success and wire.ErrACLNotFound are answers, because the end of ctx may
// have caused any other error.
func (r *Resolver) isAnswer(ctx context.Context, err error) bool {
	if err == nil || errors.Is(err, wire.ErrACLNotFound) {
		return true
	}
	return ctx.Err() == nil && !r.unanswered(err)
}

// unanswered reports whether err means that no server has answered. A rate limit is an answer: otherwise a caller could trigger
// the down policy by sending many requests.
func (r *Resolver) unanswered(err error) bool {
	return err != nil && !wire.RefusedByLoad(err) && r.cfg.Unanswered(err)
}
