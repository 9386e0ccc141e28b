package listener

import (
	"context"
	"net"
	"sync"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/internal/netio"
)

// socket is a listening socket that knows whether it was closed. The error of Accept does not always tell a close from a failure.
type socket struct {
	net.Listener
	openCtx    context.Context // cancelled by Close
	markClosed context.CancelFunc
}

func newSocket(ln net.Listener) *socket {
	s := &socket{Listener: ln}
	s.openCtx, s.markClosed = context.WithCancel(context.Background())
	return s
}

func (s *socket) Close() error {
	s.markClosed()
	return s.Listener.Close()
}

// limitListener accepts connections within the limits, and closes the excess connections. Over plain HTTP, it first answers them
// with status 429. For HTTPS, each handshake has its own goroutine and a deadline, so that a silent client delays nobody.
type limitListener struct {
	*socket
	group  *Group
	secure bool
	// retired is closed when the listener is retired. Accept then waits for running
	// handshakes before it fails.
	retired    <-chan struct{}
	socketsCtx context.Context // when it ends, the sockets of HTTPS connections are closed

	parking    parking         // parked requests of a plain HTTP listener
	ready      chan accepted   // connections and errors on their way to Accept
	runCtx     context.Context // cancelled by the method stop
	quit       context.CancelFunc
	pending    sync.WaitGroup // all goroutines of this listener
	handshakes sync.WaitGroup // the goroutines in pending that run TLS handshakes
}

// startAccepting begins to accept connections. The caller must call stop.
func (l *Listener) startAccepting(socketsCtx context.Context) *limitListener {
	limited := &limitListener{
		socket: l.ln, group: l.group, secure: l.secure, retired: l.retiredCtx.Done(), socketsCtx: socketsCtx, ready: make(chan accepted),
		parking: parking{conns: map[*Conn]struct{}{}, resumeSlots: make(chan struct{}, maxResuming)},
	}
	limited.runCtx, limited.quit = context.WithCancel(context.Background())
	limited.pending.Go(limited.accept)
	return limited
}

type accepted struct {
	conn net.Conn
	err  error
}

func (l *limitListener) Accept() (net.Conn, error) {
	select {
	case a := <-l.ready:
		return a.conn, a.err
	case <-l.runCtx.Done():
		return nil, net.ErrClosed
	}
}

func (l *limitListener) stop() {
	l.socket.Close()
	l.quit()
	l.pending.Wait()
}

// deliver hands a connection or an error to Accept. If the listener has stopped, it closes the connection.
func (l *limitListener) deliver(a accepted) {
	select {
	case l.ready <- a:
	case <-l.runCtx.Done():
		if a.conn != nil {
			a.conn.Close()
		}
	}
}

// accept takes connections until the socket is closed. It logs other failures, such as a lack of file descriptors, and tries again.
func (l *limitListener) accept() {
	logFailure := func(err error) {
		if l.group.logLimit.Allow("accept", "") {
			l.group.cfg.Log.Warn("cannot accept a connection, will retry", "address", l.Addr().String(), "error", err)
		}
	}
	for {
		c, err := netio.Accept(l.socket.openCtx, l.socket, logFailure)
		if err != nil {
			// The socket is closed. The error ends the HTTP server's Serve, so first give the server the connections that it still
			// has to answer: those in a handshake, if the listener is retired, and the parked ones.
			select {
			case <-l.retired:
				l.handshakes.Wait()
			default:
			}
			l.parking.close()
			l.deliver(accepted{err: err})
			return
		}
		l.admit(c)
	}
}

// admit passes an accepted socket on to the HTTP server, or refuses it.
func (l *limitListener) admit(raw net.Conn) {
	g := l.group
	c := &Conn{Conn: netio.Direct(raw), group: g, headers: g.newHeaderMeter(), calls: connlimit.ConnCalls{Calls: g.cfg.Calls}}
	if !l.secure {
		c.listener = l
	}
	var err error
	switch c.done, err = g.admitConn(c); {
	case err != nil:
		g.report(limit.Of(err), c)
		c.refuse(err)
	case l.secure:
		l.startHandshake(c)
	default:
		l.deliver(accepted{conn: c})
	}
}

// startHandshake runs the TLS handshake of an accepted socket in the background, and then delivers the connection. The socket is closed
// early if l.socketsCtx ends, or if the listener stops during the handshake.
func (l *limitListener) startHandshake(c *Conn) {
	stopWatching, uncount := context.AfterFunc(l.socketsCtx, func() { c.Conn.Close() }), c.done
	c.done = func() { stopWatching(); uncount() }
	l.handshakes.Add(1)
	l.pending.Go(func() {
		defer l.handshakes.Done()
		cancelClose := context.AfterFunc(l.runCtx, func() { c.Close() })
		t, err := l.group.startTLS(c)
		cancelClose()
		if err != nil {
			c.Close()
			return
		}
		l.deliver(accepted{conn: t})
	})
}
