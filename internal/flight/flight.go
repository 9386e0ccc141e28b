// Package flight lets callers that want the same result at the same time share one call.
//
// It differs from golang.org/x/sync/singleflight in two ways. A caller stops waiting when
// its context ends. And a caller can ask for a result from a call that begins after it has asked,
// as a consistent read needs.
package flight

import (
	"context"
	"sync"
	"time"
)

// Group shares calls with the same key. The zero Group is ready to use. It is safe for
// concurrent use.
type Group[K comparable, V any] struct {
	mu     sync.Mutex // guards newest, and the field begun of the calls in it
	newest map[K]*call[V]
}

type call[V any] struct {
	begun bool          // false while the call waits for the previous call with its key to end
	done  chan struct{} // closed when the fields below are set

	value V
	err   error
	// abandoned means that the call has failed and the context of the caller that runs fn has ended, or that fn has panicked. The
	// callers that wait for the result then need another call.
	abandoned bool
}

// Do returns the result of fn. If another caller is already running its fn for the same
// key, Do waits for that result instead. It returns early when ctx ends. The value is
// shared, so nobody may change it. A panic of fn reaches only the caller whose fn it is.
func (g *Group[K, V]) Do(ctx context.Context, key K, fn func() (V, error)) (V, error) {
	return g.share(ctx, key, anyCall, fn)
}

// DoFresh is like Do, but returns only the result of a call that began after DoFresh did. All
// such callers that come during one call share the next one.
func (g *Group[K, V]) DoFresh(ctx context.Context, key K, fn func() (V, error)) (V, error) {
	return g.share(ctx, key, laterCall, fn)
}

// joinable says which calls a caller may share.
type joinable int

const (
	anyCall   joinable = iota
	laterCall          // one that has not begun yet
)

func (g *Group[K, V]) share(ctx context.Context, key K, joins joinable, fn func() (V, error)) (V, error) {
	for {
		g.mu.Lock()
		previous := g.newest[key]
		isTooOld := joins == laterCall && previous != nil && previous.begun
		if previous == nil || isTooOld {
			// This caller runs fn itself. If a call is running, the new call waits for it, and later callers can join meanwhile.
			c := &call[V]{begun: previous == nil, done: make(chan struct{})}
			if g.newest == nil {
				g.newest = map[K]*call[V]{}
			}
			g.newest[key] = c
			g.mu.Unlock()
			g.run(ctx, key, c, previous, fn)
			return c.value, c.err
		}
		g.mu.Unlock()
		// Share the result of the other caller. If its call is abandoned, try again.
		select {
		case <-previous.done:
			if !previous.abandoned {
				return previous.value, previous.err
			}
		case <-ctx.Done():
			var zero V
			return zero, ctx.Err()
		}
	}
}

// run waits for the end of previous, which may be nil, and then sets the result of c.
func (g *Group[K, V]) run(ctx context.Context, key K, c, previous *call[V], fn func() (V, error)) {
	c.abandoned = true // until fn has returned
	defer func() {
		g.mu.Lock()
		if g.newest[key] == c {
			delete(g.newest, key)
		}
		g.mu.Unlock()
		close(c.done)
	}()
	if previous != nil {
		select {
		case <-previous.done:
		case <-ctx.Done():
		}
		g.mu.Lock()
		c.begun = true
		g.mu.Unlock()
	}
	c.err = ctx.Err()
	if c.err == nil {
		c.value, c.err = fn()
	}
	c.abandoned = c.err != nil && hasEnded(ctx)
}

// hasEnded also looks at the deadline, because a connection with the same deadline may fail a moment before ctx ends.
func hasEnded(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && !time.Now().Before(deadline)
}
