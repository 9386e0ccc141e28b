package httpapi

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"os"
	"sync"
	"time"

	"lictor/agent/httpapi/views"
)

// While a request waits in a handler, net/http keeps two goroutines, buffers and the parsed
// header for it: some 30 KiB. Thousands of callers may wait for one service, so their
// requests are parked: the handler takes the connection from the HTTP server and returns.
// What stays is the text of the request and one small goroutine, which notices when the
// client hangs up. When the service has changed, or the wait is over, the listener hands
// the connection to the HTTP server again, which reads the same request a second time.

// parking holds the connections of one listener whose requests are parked.
type parking struct {
	mu     sync.Mutex // guards the fields below
	closed bool
	conns  map[*countedConn]struct{}
	tasks  sync.WaitGroup

	turns chan struct{} // one for each resumed connection that the server has not read yet
}

// maxTurns is the maximum number of connections that the server gets back at once. If
// thousands of requests wait for the same change, this keeps them from using memory all
// at the same time.
const maxTurns = 32

// turn waits until the server can take one more connection. The caller must call done
// when the server has read from it.
func (p *parking) turn() (done func()) {
	p.turns <- struct{}{}
	return sync.OnceFunc(func() { <-p.turns })
}

// maxParked is the maximum size of a parked request, in bytes. The text that is kept can
// be longer than what the client sent. So a request near the limit for headers could
// exceed it when the server reads it again.
const maxParked = 8 << 10

// pastTime is a deadline that ends a read at once.
var pastTime = time.Unix(1, 0)

// enter registers a connection. It returns false if the listener has closed.
func (p *parking) enter(c *countedConn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return false
	}
	p.conns[c] = struct{}{}
	p.tasks.Add(1)
	return true
}

// arm sets the read deadline of a parked connection to end, or to now if the listener has
// closed since enter.
func (p *parking) arm(c *countedConn, end time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		end = pastTime
	}
	c.SetReadDeadline(end)
}

func (p *parking) leave(c *countedConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.conns, c)
}

// close ends all waits. It returns when the server has got back all connections.
func (p *parking) close() {
	p.mu.Lock()
	p.closed = true
	for c := range p.conns {
		c.SetReadDeadline(pastTime)
	}
	p.mu.Unlock()
	p.tasks.Wait()
}

// resumed is the state of a request that was parked.
type resumed struct {
	end  time.Time // end of the wait
	news bool      // the servers' state was replaced: answer whatever the index
	stay bool      // the client has already sent more: do not park the request again
}

// resumed returns the zero value if the request was not parked.
func (r *request) resumed() resumed {
	c, ok := r.Context().Value(connKey{}).(*countedConn)
	if !ok {
		return resumed{}
	}
	defer func() { c.resumed = resumed{} }() // the state does not apply to the next request on this connection
	return c.resumed
}

// park parks a request that waits for a service until end. It returns false if that is
// not possible. The handler must then wait itself.
func (a *API) park(w http.ResponseWriter, r *request, of views.Service, after uint64, end time.Time) bool {
	c, ok := r.Context().Value(connKey{}).(*countedConn)
	if !ok || c.home == nil || r.ProtoMajor != 1 || r.ContentLength != 0 || r.head || r.URL.Host != "" {
		return false
	}
	var text bytes.Buffer
	text.WriteString(r.Method + " " + r.RequestURI + " " + r.Proto + "\r\nHost: " + r.Host + "\r\n")
	r.Header.Write(&text) // cannot fail: it writes to memory
	text.WriteString("\r\n")
	if text.Len() > maxParked {
		return false
	}
	ticket := a.cfg.Views.Queue(of, after)
	if ticket == nil && !r.place.crowded() {
		return false
	}
	if !c.home.parking.enter(c) {
		ticket.Leave()
		return false
	}
	_, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		c.home.parking.leave(c)
		c.home.parking.tasks.Done()
		ticket.Leave()
		return false
	}
	more, _ := buffered.Reader.Peek(buffered.Reader.Buffered()) // the client may have sent the next request
	c.unread = append(text.Bytes(), more...)
	c.resumed = resumed{end: end, stay: len(more) > 0}
	if t, ok := w.(*timedWriter); ok && t.audit != nil {
		t.audit.Shrink()
		c.audit.Store(t.audit)
		t.audit, r.audit = nil, nil
	}
	c.home.parking.arm(c, end)
	go c.wait(a.finishing, ticket, r.place)
	r.place = nil
	return true
}

// wait waits for the turn of the request, and then until the service changes or the wait is over. It leaves the
// ticket and the place, and gives the connection back to the server. finishing ends when the agent stops.
func (c *countedConn) wait(finishing context.Context, ticket *views.Ticket, place *place) {
	defer c.home.parking.tasks.Done()
	defer place.leave()
	place.awaitTurn(finishing)
	ticket.Notify(func() { c.SetReadDeadline(pastTime) })
	var next [1]byte
	n, err := c.Conn.Read(next[:])
	c.resumed.news = ticket.Leave()
	c.home.parking.leave(c) // from now on, no other goroutine sets the deadline
	if n == 0 && !errors.Is(err, os.ErrDeadlineExceeded) {
		c.Close() // the client has disconnected
		return
	}
	if n > 0 { // the client has sent its next request before the answer
		c.unread = append(c.unread, next[0])
		c.resumed.stay = true
	}
	c.SetReadDeadline(time.Time{})
	c.taken = c.home.parking.turn()
	c.home.give(accepted{conn: c})
}
