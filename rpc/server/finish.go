package server

import (
	"context"
	"sync"
	"time"
)

// This file stops a server without losing calls. Every call is either answered, or refused with wire.ErrStopping. That error
// says that the call did not run, so routers try the next server at once. The server first sends a yamux GoAway on each
// session. The client then closes the session itself, so no request is in flight when the connection ends.

// Finish closes the listeners and refuses new calls. Calls that wait for a change end at
// once. Finish returns when all other calls are answered and their connections closed, or
// when ctx ends. Connections that were handed over to another protocol, such as Raft, stay
// open. Finish does not make Serve return: Serve runs until its own ctx ends.
func (s *Server) Finish(ctx context.Context) {
	s.endAccept()
	var conns sync.WaitGroup
	s.mu.Lock()
	// Close the listeners before sending GoAway to the clients. Clients reconnect at once, and would lose a call if their
	// new connection were in the accept queue when the listener closes.
	for ln := range s.listeners {
		ln.Close()
	}
	for _, sc := range s.connsLocked() {
		if !sc.handedOver.Load() {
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

// These pauses say how long a connection without calls stays open, in case a request is still on its way. They apply only if the
// client does not close the connection. Lictor's clients close their sessions at once, unless their machine is very busy.
const (
	sessionDrainPause   = time.Second            // for a session
	dedicatedDrainPause = 250 * time.Millisecond // for other connections
)

// finish asks the client to close the connection. If the client does not, finish closes the connection after its calls have
// ended, or when ctx ends.
func (sc *serverConn) finish(ctx context.Context) {
	defer sc.raw.Close()
	sc.mu.Lock()
	session := sc.session
	sc.mu.Unlock()
	pause := dedicatedDrainPause
	if session != nil {
		go session.GoAway() // blocks if the client does not read; fails if the session has ended
		pause = sessionDrainPause
	}
	for {
		// Wait until the calls in progress have ended, and then for the pause. Begin again if a call is in progress after the pause.
		callsEnded := sc.whenIdle()
		var pauseEnded <-chan time.Time
		if callsEnded == nil {
			pauseEnded = time.After(pause)
		}
		select {
		case <-callsEnded:
		case <-pauseEnded:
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

// whenIdle returns a channel that is closed when the calls in progress have ended, or else when their answers have been
// written. It returns nil if there is nothing to wait for.
func (sc *serverConn) whenIdle() <-chan struct{} {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	switch {
	case sc.active > 0:
		return sc.idle.Next()
	case sc.session != nil:
		return sc.session.WhenWritten()
	}
	return nil
}
