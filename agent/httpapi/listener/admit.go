package listener

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/internal/peercred"
)

// This file counts connections and HTTP/2 requests against the agent's limits (see package connlimit). The only limit for one address is
// Config.MaxConnsPerClient.

// OperatorConns is how many connections operators on this machine may have beyond every limit, so that nobody can lock them out.
const OperatorConns = 16

// maxRefusals is how many HTTP/2 requests may wait for their client to take the status 429. A further request that finds no room is reset.
const maxRefusals = 256

var errConnsPerClient = limit.HTTPConnsPerClient.Errorf(
	"too many connections from this address: the limit is limits.http_max_conns_per_client on the agent")

// SetMaxConnsPerClient changes the limit for new connections.
func (g *Group) SetMaxConnsPerClient(n int) { g.maxPerClient.Store(int64(n)) }

// OpenConns returns how many connections the group has admitted.
func (g *Group) OpenConns() int { return int(g.byClient.Total()) + len(g.operators) }

// admitConn counts a new connection, or returns an error that names the limit. Without an error, the caller must call done when the
// connection ends. done may be called more than once.
func (g *Group) admitConn(c *Conn) (done func(), err error) {
	from := connlimit.AddrPort(c.RemoteAddr()).Addr()
	maxPerClient := g.maxPerClient.Load()
	isExempt := maxPerClient <= 0 || !from.IsValid() // the peer of a unix socket has no address
	if !g.byClient.TryAdd(from, 1, func(open connlimit.Usage) bool { return isExempt || open.ByAddr < maxPerClient }) {
		return g.admitOperator(c, errConnsPerClient)
	}
	if c.slot, err = g.cfg.Conns.Admit(from, c.evict); err != nil {
		g.byClient.Release(from, 1)
		return g.admitOperator(c, err)
	}
	return sync.OnceFunc(func() {
		c.slot.Release()
		g.byClient.Release(from, 1)
	}), nil
}

// report reports that a limit has refused or closed a connection.
func (g *Group) report(name limit.Name, c net.Conn) {
	g.cfg.OnLimit.Refused(name, fmt.Errorf("the last one came from %s", c.RemoteAddr()))
}

// admitOperator admits a connection that a limit has refused, if it gets one of OperatorConns. Otherwise it returns the refusal.
func (g *Group) admitOperator(c *Conn, refusal error) (done func(), err error) {
	if !c.isFromOperator() {
		return nil, refusal
	}
	select {
	case g.operators <- struct{}{}:
		return sync.OnceFunc(func() { <-g.operators }), nil
	default:
		return nil, refusal
	}
}

// isFromOperator reports whether an operator of this machine has opened the connection.
func (c *Conn) isFromOperator() bool {
	c.checkOperator.Do(func() {
		from, to := connlimit.AddrPort(c.RemoteAddr()).Addr(), connlimit.AddrPort(c.LocalAddr()).Addr()
		onThisMachine := !from.IsValid() || from.IsLoopback() || from == to
		c.fromOperator = onThisMachine && peercred.Identify(c.Conn).Operator
	})
	return c.fromOperator
}

// refuse closes the socket of a connection for which there is no room. Over plain HTTP, it first answers with the status 429, unless the
// connection has had a request: its client expects no answer then, and opens another connection when it needs one.
func (c *Conn) refuse(reason error) {
	isPlainHTTP := c.listener != nil
	if isPlainHTTP && !c.hadRequest.Load() {
		const answer = "HTTP/1.1 429 Too Many Requests\r\nContent-Type: text/plain; charset=utf-8\r\nX-Content-Type-Options: nosniff\r\n" +
			"Connection: close\r\nContent-Length: %d\r\n\r\n%s"
		text := sentence(reason)
		c.SetWriteDeadline(time.Now().Add(time.Second))
		fmt.Fprintf(c.Conn, answer, len(text), text)
	}
	c.Conn.Close()
}

// sentence returns the text of err with a capital letter, as the errors of the API have.
func sentence(err error) string {
	text := err.Error()
	return strings.ToUpper(text[:1]) + text[1:]
}

// evict closes an idle connection, because another connection has taken its slot.
func (c *Conn) evict() { c.refuse(c.group.cfg.Conns.ErrFull()) }

// serveStream counts an HTTP/2 request while its stream is open, and passes it to the handler. If there is no room, it refuses the request.
func (g *Group) serveStream(w http.ResponseWriter, r *http.Request) {
	c := ConnOf(r)
	err := c.calls.Begin(connlimit.Caller)
	if err != nil && c.isFromOperator() {
		err = c.calls.Begin(connlimit.Server)
	}
	if err != nil {
		g.refuseStream(w, err)
		return
	}
	defer connlimit.AfterStream(w, c.calls.End)
	g.cfg.Handler(w, r)
}

func (g *Group) refuseStream(w http.ResponseWriter, reason error) {
	g.cfg.OnLimit.Failed(reason)
	select {
	case g.refusals <- struct{}{}:
	default:
		panic(http.ErrAbortHandler)
	}
	defer connlimit.AfterStream(w, func() { <-g.refusals })
	http.NewResponseController(w).SetWriteDeadline(time.Now().Add(g.cfg.StallTimeout))
	http.Error(w, sentence(reason), http.StatusTooManyRequests)
}

// AdmitWait must be called before a request waits for a change. Blocking queries are refused first when connections or calls run short, so
// that there is room for other requests. The error names the limit. Without an error, the caller must call done after its wait.
func AdmitWait(w http.ResponseWriter, r *http.Request) (done func(), err error) {
	c := ConnOf(r)
	if c == nil { // the caller is in this process
		return func() {}, nil
	}
	if err := c.group.cfg.Conns.AdmitWait(c.slot); err != nil {
		w.Header().Set("Connection", "close")
		return nil, err
	}
	if r.ProtoMajor < 2 {
		return func() {}, nil
	}
	if err := c.calls.BeginWait(); err != nil {
		return nil, err
	}
	return c.calls.EndWait, nil
}
