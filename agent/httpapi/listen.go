package httpapi

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"lictor/agent/localrpc/peercred"
	"lictor/agent/telemetry/audit"
	"lictor/connlimit"
	"lictor/tlsutil"
)

// connLimit counts open connections, in total and by client address.
type connLimit struct {
	mu        sync.Mutex // guards the fields below
	perClient int        // 0 or less: no limit
	total     int
	open      map[netip.Addr]int
	all       int
}

func newConnLimit(perClient, total int) *connLimit {
	return &connLimit{perClient: perClient, total: total, open: map[netip.Addr]int{}}
}

func (l *connLimit) setPerClient(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.perClient = n
}

// operatorConns is how many connections operators on this machine may have beyond every
// limit, so that nobody can lock them out.
const operatorConns = 16

// admitConn is admit for an accepted connection.
func (l *connLimit) admitConn(c net.Conn) (done func(), ok bool) {
	addr := connlimit.AddrPort(c.RemoteAddr()).Addr()
	here := !addr.IsValid() || addr.IsLoopback() || addr == connlimit.AddrPort(c.LocalAddr()).Addr()
	done, ok = l.admit(addr, here, 0)
	if !ok && here && peercred.Identify(c).Operator {
		done, ok = l.admit(addr, here, operatorConns)
	}
	return done, ok
}

// streamsPerConn is how many HTTP/2 requests a client may run at once for each connection
// that it may have. A connection could carry 250, and each needs about as much memory as
// a connection.
const streamsPerConn = 10

// admit counts a new connection. It returns false if there are too many; otherwise, the
// caller must call done when the connection ends. An eighth of the total is reserved for
// connections from this machine, for which here is true. more is added to both limits.
func (l *connLimit) admit(addr netip.Addr, here bool, more int) (done func(), ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	total := l.total + more
	if !here {
		total -= l.total / 8
	}
	if l.all >= total || addr.IsValid() && l.perClient > 0 && l.open[addr] >= l.perClient+more {
		return nil, false
	}
	l.all++
	l.open[addr]++
	return sync.OnceFunc(func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.all--
		if l.open[addr]--; l.open[addr] == 0 {
			delete(l.open, addr)
		}
	}), true
}

// limitListener accepts connections within the limits and closes those above them, over
// plain HTTP after an answer with status 429. For HTTPS, each handshake has its own
// goroutine and a deadline, so that a client that sends nothing delays nobody.
type limitListener struct {
	net.Listener
	api    *API
	secure bool
	// retired is closed when the listener is retired. Accept then waits for running
	// handshakes before it fails.
	retired <-chan struct{}
	sockets context.Context // when it ends, the sockets of HTTPS connections are closed

	parking parking // parked requests of a plain HTTP listener
	ready   chan accepted
	running context.Context // ends with stop
	quit    context.CancelFunc
	pending sync.WaitGroup
	shaking sync.WaitGroup // the goroutines of pending that do handshakes
}

// limit begins to accept connections. The caller must call stop.
func (l *Listener) limit(sockets context.Context) *limitListener {
	limited := &limitListener{
		Listener: l.ln, api: l.api, secure: l.secure, retired: l.retired, sockets: sockets, ready: make(chan accepted),
		parking: parking{conns: map[*countedConn]struct{}{}, turns: make(chan struct{}, maxTurns)},
	}
	limited.running, limited.quit = context.WithCancel(context.Background())
	limited.pending.Go(limited.accept)
	return limited
}

type accepted struct {
	conn net.Conn
	err  error
}

const tooMany = "HTTP/1.1 429 Too Many Requests\r\nContent-Type: text/plain; charset=utf-8\r\nX-Content-Type-Options: nosniff\r\nConnection: close\r\nContent-Length: 98\r\n\r\n" +
	"Too many connections from this address: the limit is limits.http_max_conns_per_client on the agent"

func (l *limitListener) Accept() (net.Conn, error) {
	select {
	case a := <-l.ready:
		return a.conn, a.err
	case <-l.running.Done():
		return nil, net.ErrClosed
	}
}

func (l *limitListener) stop() {
	l.Listener.Close()
	l.quit()
	l.pending.Wait()
}

func (l *limitListener) give(a accepted) {
	select {
	case l.ready <- a:
	case <-l.running.Done():
		if a.conn != nil {
			a.conn.Close()
		}
	}
}

func (l *limitListener) accept() {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			select {
			case <-l.retired:
				l.shaking.Wait()
			default:
			}
			if errors.Is(err, net.ErrClosed) {
				l.parking.close()
				l.give(accepted{err: err})
				return
			}
			l.give(accepted{err: err})
			select { // for example, no file descriptors are left: net/http waits as well
			case <-l.running.Done():
				return
			case <-time.After(100 * time.Millisecond):
			}
			continue
		}
		done, ok := l.api.conns.admitConn(c)
		if !ok {
			c.SetWriteDeadline(time.Now().Add(time.Second))
			if !l.secure {
				c.Write([]byte(tooMany))
			}
			c.Close()
			continue
		}
		if !l.secure {
			l.give(accepted{conn: &countedConn{Conn: c, done: done, headers: l.api.newArrivals(c), home: l}})
			continue
		}
		raw := c
		forget := context.AfterFunc(l.sockets, func() { raw.Close() })
		c = &countedConn{Conn: raw, done: func() { forget(); done() }, headers: l.api.newArrivals(raw)}
		l.shaking.Add(1)
		l.pending.Go(func() {
			defer l.shaking.Done()
			stop := context.AfterFunc(l.running, func() { c.Close() })
			t, err := l.api.startTLS(c)
			stop()
			if err != nil {
				c.Close()
				return
			}
			l.give(accepted{conn: t})
		})
	}
}

type countedConn struct {
	net.Conn
	done    func()
	headers *arrivals

	home    *limitListener // the listener that can park this connection; nil if it cannot be parked
	unread  []byte         // bytes that the server reads before those of Conn
	taken   func()         // called when the server has read unread or closes the connection; may be nil
	resumed resumed        // state of the request in unread

	audit    atomic.Pointer[audit.Entry] // of the request in unread; may be nil
	identify sync.Once                   // sets userName
	userName string
}

func (c *countedConn) Read(p []byte) (int, error) {
	if len(c.unread) > 0 {
		n := copy(p, c.unread)
		if c.unread = c.unread[n:]; len(c.unread) == 0 {
			c.unread = nil
			c.taken()
		}
		return n, nil
	}
	n, err := c.Conn.Read(p)
	if full := c.headers.add(n); full != nil {
		return 0, full
	}
	return n, err
}

func (c *countedConn) Close() error {
	if c.taken != nil {
		c.taken()
	}
	c.audit.Swap(nil).End(statusHungUp)
	defer c.done()
	c.headers.handling(0)
	return c.Conn.Close()
}

// secureConn is the state of an HTTPS connection that Recheck needs.
type secureConn struct {
	idle    bool
	refused bool
}

// plainAnswer is the answer to a client that speaks plain HTTP on the HTTPS port.
const plainAnswer = "HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nX-Content-Type-Options: nosniff\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"

// startTLS does the TLS handshake within its deadline. Recheck watches the connection
// until it closes.
func (a *API) startTLS(c net.Conn) (net.Conn, error) {
	conf, err := a.cfg.TLS.IncomingHTTPS()
	if err != nil {
		return nil, err
	}
	t := tls.Server(c, conf)
	c.SetDeadline(time.Now().Add(cmp.Or(a.cfg.HandshakeTimeout, handshakeTimeout)))
	if err := t.Handshake(); err != nil {
		var header tls.RecordHeaderError
		if errors.As(err, &header) && header.Conn != nil && looksLikeHTTP(header.RecordHeader) {
			c.Write([]byte(plainAnswer))
			err = errPlainHTTP
		}
		a.refused(c.RemoteAddr(), err)
		return nil, err
	}
	c.SetDeadline(time.Time{})
	a.mu.Lock()
	a.secure[t] = &secureConn{}
	a.mu.Unlock()
	// The settings may have changed during the handshake. Recheck sees the connection
	// only from now on, so check it once here.
	cs := t.ConnectionState()
	if err := a.cfg.TLS.RecheckHTTPS(&cs); err != nil {
		a.mu.Lock()
		delete(a.secure, t)
		a.mu.Unlock()
		a.refused(c.RemoteAddr(), err)
		return nil, err
	}
	if len(cs.VerifiedChains) > 0 {
		a.cfg.TLS.RecordPeer(connlimit.AddrPort(c.RemoteAddr()).Addr(), &cs)
	}
	return t, nil
}

var errPlainHTTP = tlsutil.Diagnosis{
	Kind: tlsutil.KindPlaintext, Reason: "the client speaks plain HTTP, and this port is for HTTPS", Fix: "ask for https:// there",
}.Err()

// refused logs why an HTTPS handshake failed, with a limited rate for each reason and
// client. It is not a warning, because the cluster works without that client, and "lictor
// encryption verify" causes such failures on purpose. Port scans and other protocols are
// logged for debugging only.
func (a *API) refused(peer net.Addr, err error) {
	d := a.cfg.TLS.DiagnoseHTTPS(err)
	switch {
	case !d.Kind.Encryption(), d.Kind == tlsutil.KindClosed, d.Kind == tlsutil.KindNoTLS:
		a.log.Debug("HTTPS handshake failed", "from", peer, "reason", d.Reason)
	case a.logLimit.Allow(string(d.Kind), peer.String()):
		a.log.Info("HTTPS connection refused", "from", peer, "reason", d.Reason, "fix", d.Fix)
	}
}

func looksLikeHTTP(b [5]byte) bool {
	switch string(b[:]) {
	case "GET /", "HEAD ", "POST ", "PUT /", "OPTIO", "DELET", "PATCH":
		return true
	}
	return false
}

// connKey finds the connection of a request in its context: a *countedConn, or for HTTPS a *tls.Conn over one.
type connKey struct{}

// connOf returns the connection of a request, below TLS. It returns nil for a caller in this process.
func connOf(r *http.Request) *countedConn {
	conn := r.Context().Value(connKey{})
	if t, ok := conn.(*tls.Conn); ok {
		conn = t.NetConn()
	}
	c, _ := conn.(*countedConn)
	return c
}

func (a *API) connState(c net.Conn, s http.ConnState) {
	t, ok := c.(*tls.Conn)
	if !ok {
		return
	}
	a.mu.Lock()
	sc := a.secure[t]
	if sc == nil {
		a.mu.Unlock()
		return
	}
	sc.idle = s == http.StateIdle || s == http.StateNew
	refused := sc.refused && sc.idle
	if s == http.StateClosed || s == http.StateHijacked {
		delete(a.secure, t)
	}
	a.mu.Unlock()
	if refused {
		t.Close()
	}
}

// Recheck closes HTTPS connections that the current TLS settings would refuse. It closes
// idle ones at once. Others may finish their answer, but are closed after DrainTimeout,
// because some answers have no end, and an HTTP/2 client could always have a request
// running.
func (a *API) Recheck() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for t, sc := range a.secure {
		cs := t.ConnectionState()
		if err := a.cfg.TLS.RecheckHTTPS(&cs); err != nil {
			first := !sc.refused
			sc.refused = true
			switch {
			case !sc.idle && first:
				time.AfterFunc(a.cfg.DrainTimeout, func() { t.Close() })
			case sc.idle:
				go t.Close() // may wait for a peer that does not read; crypto/tls limits that
			}
		}
	}
}
