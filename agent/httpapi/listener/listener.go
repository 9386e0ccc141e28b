package listener

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/internal/sleep"
)

// This file runs an HTTP server on one socket, and stops it.

// Listener is one socket on which the API answers.
type Listener struct {
	group      *Group
	ln         *socket
	secure     bool
	retiredCtx context.Context // ended by Retire
	retire     context.CancelFunc
	done       chan struct{} // closed when Serve returns

	open       atomic.Int64 // connections that the HTTP server has
	running    atomic.Int64 // requests that are running
	lastActive atomic.Int64 // when the last connection was accepted or the last answer ended, in Unix nanoseconds
}

// Listener returns a Listener for a bound socket. secure selects HTTPS. The caller must
// call Serve, which closes ln.
func (g *Group) Listener(ln net.Listener, secure bool) *Listener {
	l := &Listener{group: g, ln: newSocket(ln), secure: secure, done: make(chan struct{})}
	l.retiredCtx, l.retire = context.WithCancel(context.Background())
	return l
}

// listenerKey is the context key of the Listener that has received a request.
type listenerKey struct{}

// UntilRetired returns a context that ends when the listener of a request is retired. A request that waits for a change must be
// answered then, because its connection closes after DrainTimeout.
func UntilRetired(r *http.Request) context.Context {
	if l, ok := r.Context().Value(listenerKey{}).(*Listener); ok {
		return l.retiredCtx
	}
	return context.Background() // the caller is in this process
}

// Retire closes the listener while the API continues. When Retire returns, the address is
// free. Each open connection gets one more answer, which tells the client to close it.
// After DrainTimeout, the remaining connections are closed, and Serve returns nil. Retire
// may be called more than once.
func (l *Listener) Retire() {
	l.retire()
	l.ln.Close()
}

// Finish retires the listener because the agent stops. It answers requests that wait for
// a change at once, and closes idle connections. It returns when no connection is left,
// or when ctx ends.
func (l *Listener) Finish(ctx context.Context) {
	l.group.cfg.EndWaits()
	l.Retire()
	select {
	case <-l.done:
	case <-ctx.Done():
	}
}

// Running returns how many requests are in the handler. It does not count the blocking queries that wait outside the handler
// (see parked.go).
func (l *Listener) Running() int64 { return l.running.Load() }

// idlePause is how long a connection may be idle before Finish closes it. A client that sends one request after the other needs
// this time to learn from the next answer that it must close the connection.
const idlePause = 250 * time.Millisecond

// drain waits for the connections of a retired listener. It returns as soon as one of these is true:
//   - No connection is left.
//   - The agent stops, and the listener has been idle for idlePause.
//   - DrainTimeout has passed, or ctx has ended.
func (l *Listener) drain(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, l.group.cfg.DrainTimeout)
	defer cancel()
	isIdle := func() bool {
		return l.running.Load() == 0 && time.Since(time.Unix(0, l.lastActive.Load())) >= idlePause
	}
	mayCloseIdle := func() bool { return l.group.cfg.StopCtx.Err() != nil && isIdle() }
	for l.open.Load() > 0 && !mayCloseIdle() {
		if !sleep.For(ctx, idlePause/25) {
			return
		}
	}
}

// Serve serves requests until ctx ends, the listener is retired, or the socket fails. It closes the socket, and returns when every
// handler has returned.
//
// When ctx ends, running answers get ShutdownGrace to finish. A retired listener first drains its connections: see Retire. In both
// cases Serve returns nil.
func (l *Listener) Serve(ctx context.Context) error {
	defer close(l.done)
	g, ln := l.group, l.ln
	if l.secure {
		if _, err := g.cfg.TLS.IncomingHTTPS(); err != nil {
			ln.Close()
			return fmt.Errorf("ports.https: %w", err)
		}
	}
	base, cancel := context.WithCancel(context.WithValue(ctx, listenerKey{}, l))
	defer cancel()
	doneServing := g.cfg.OnServe()
	defer doneServing()
	var handlers sync.WaitGroup
	srv := l.newServer(base, &handlers)

	socketsCtx, closeSockets := context.WithCancel(context.WithoutCancel(ctx))
	defer closeSockets()
	// The server closes its connections one after the other, and TLS waits up to 5 s for each
	// client that does not read. closeWithinGrace closes the sockets if that takes too long.
	closeWithinGrace := func(closeServer func()) {
		defer time.AfterFunc(ShutdownGrace, closeSockets).Stop()
		closeServer()
	}
	limited := l.startAccepting(socketsCtx)
	stopped := make(chan struct{})
	// When ctx ends, shut the server down gracefully.
	cancelShutdown := context.AfterFunc(ctx, func() {
		defer close(stopped)
		closeWithinGrace(func() {
			grace, done := context.WithTimeout(context.WithoutCancel(ctx), ShutdownGrace)
			defer done()
			if srv.Shutdown(grace) != nil {
				srv.Close()
			}
		})
	})
	err := srv.Serve(limited)
	limited.stop()
	select {
	case <-l.retiredCtx.Done():
		l.drain(ctx)
		err = nil
	default:
	}
	if shutdownPrevented := cancelShutdown(); shutdownPrevented {
		closeWithinGrace(func() { srv.Close() }) // ctx has not ended, so the listener was retired or has failed
	} else {
		<-stopped // ctx has ended, and the shutdown is running
		err = nil
	}
	cancel()
	handlers.Wait()
	return err
}

// newServer returns the HTTP server of the listener. The contexts of its requests derive from base, and handlers counts its running
// handlers. The server keeps the counters of l up to date, which drain reads.
func (l *Listener) newServer(base context.Context, handlers *sync.WaitGroup) *http.Server {
	g := l.group
	return &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			handlers.Add(1)
			defer handlers.Done()
			c := ConnOf(r)
			if stillAdmitted := c.beginRequest(); !stillAdmitted {
				panic(http.ErrAbortHandler)
			}
			headers := c.headers
			headers.addHandlers(1) // while a handler runs, arriving bytes do not count as a header
			defer headers.addHandlers(-1)
			l.running.Add(1)
			defer func() { l.lastActive.Store(time.Now().UnixNano()); l.running.Add(-1) }()
			select {
			case <-l.retiredCtx.Done():
				// Let the client close the connection. http.Server.Shutdown would drop requests that are on their way.
				w.Header().Set("Connection", "close")
			default:
			}
			if r.ProtoMajor > 1 {
				g.serveStream(w, r)
			} else {
				g.cfg.Handler(w, r)
			}
		}),
		ReadHeaderTimeout: cmp.Or(g.cfg.HeaderTimeout, headerTimeout),
		IdleTimeout:       cmp.Or(g.cfg.IdleTimeout, idleTimeout),
		MaxHeaderBytes:    g.cfg.MaxHeaderBytes,
		// Only the size of a header is limited, and not the number of its lines.
		MaxHeaderValueCount: g.cfg.MaxHeaderBytes,
		// The deadline of an HTTP/2 stream does not close a connection whose client reads nothing at all.
		HTTP2:       &http.HTTP2Config{WriteByteTimeout: g.cfg.StallTimeout},
		BaseContext: func(net.Listener) context.Context { return base },
		ConnContext: WithConn,
		ErrorLog:    g.cfg.Log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
		ConnState: func(c net.Conn, s http.ConnState) {
			g.connState(c, s)
			belowTLS(c).noteState(s)
			switch s {
			case http.StateNew:
				l.lastActive.Store(time.Now().UnixNano())
				l.open.Add(1)
			case http.StateClosed, http.StateHijacked:
				l.open.Add(-1)
			}
		},
	}
}
