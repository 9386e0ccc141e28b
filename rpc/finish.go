package rpc

import (
	"context"
	"sync"
	"time"
)

// This file stops a server without losing calls. Every call is answered, or refused with
// wire.ErrStopping. That error says that the call did not run, so routers try the next
// server at once. The server first announces that a session takes no new streams. The
// caller then closes the session itself, so no new call is on its way when the connection
// ends.

// Finish closes the listeners and refuses new calls. Calls that wait for a change end at
// once. Finish returns when all other calls are answered and their connections closed, or
// when ctx ends. Connections of other protocols stay open. Serve returns when its own ctx
// ends.
func (s *Server) Finish(ctx context.Context) {
	s.endAccept()
	var conns sync.WaitGroup
	s.mu.Lock()
	// The listeners close before the callers learn that they must go. These connect again at once, and would lose a call if
	// their connection waited to be accepted just when its listener closes.
	for ln := range s.listeners {
		ln.Close()
	}
	for _, sc := range s.connsLocked() {
		if !sc.handed.Load() {
			conns.Go(func() { sc.finish(ctx) })
		}
	}
	s.mu.Unlock()
	conns.Wait()
}

// untilFinish returns a context that also ends when Finish is called.
func (s *Server) untilFinish(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(s.finishing, cancel)
	return ctx, func() { stop(); cancel() }
}

// How long an idle connection stays open for requests that may still be on their way, if the
// caller does not close it. With a session, our callers do, unless their machine is very busy.
const (
	drainPause = time.Second
	firstPause = 250 * time.Millisecond // without a session
)

// finish asks the caller to close the connection. It closes it itself when the calls on
// it have ended, or when ctx ends.
func (sc *serverConn) finish(ctx context.Context) {
	defer sc.raw.Close()
	sc.mu.Lock()
	session := sc.session
	sc.mu.Unlock()
	wait := firstPause
	if session != nil {
		go session.GoAway() // waits for a caller that does not read; fails if the session has ended
		wait = drainPause
	}
	for {
		idle := sc.whenIdle()
		var quiet <-chan time.Time
		if idle == nil {
			quiet = time.After(wait)
		}
		select {
		case <-idle:
		case <-quiet:
			if sc.whenIdle() == nil {
				return
			}
		case <-sc.gone:
			return
		case <-ctx.Done():
			return
		}
	}
}

// whenIdle returns a channel that is closed when the calls in progress have ended, or nil if there are none.
func (sc *serverConn) whenIdle() <-chan struct{} {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	if sc.active > 0 && sc.idle == nil {
		sc.idle = make(chan struct{})
	}
	return sc.idle
}
