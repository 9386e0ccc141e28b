package listener

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"lictor/agent/telemetry/audit"
	"lictor/internal/memory"
)

// While a request waits in a handler, net/http keeps two goroutines, buffers and the parsed header for it: some 35 KiB. Thousands of
// blocking queries may wait at the same time, so they are parked: the handler takes the connection from the HTTP server and returns. What
// stays is the text of the request and one small goroutine, which notices when the client hangs up. After the Change for which the request
// waits, the listener hands the connection to the HTTP server again, which reads the same request a second time.

// parking holds the connections of one listener whose requests are parked.
type parking struct {
	mu     sync.Mutex // guards the fields below
	closed bool
	conns  map[*Conn]struct{}
	tasks  sync.WaitGroup // counts each connection from enter until the server has it back, or it is closed

	resumeSlots chan struct{} // a semaphore for resumed connections that the server has not read yet
}

// maxResuming is the maximum number of connections that the server gets back at once. If
// thousands of requests wait for the same change, this keeps them from using memory all
// at the same time.
const maxResuming = 32

// acquireResumeSlot waits until the server can take one more connection. The caller must call done
// when the server has read from it.
func (p *parking) acquireResumeSlot() (done func()) {
	p.resumeSlots <- struct{}{}
	return sync.OnceFunc(func() { <-p.resumeSlots })
}

// maxParked is the maximum size of a parked request, in bytes. The text that is kept can
// be longer than what the client sent. So a request near the limit for headers could
// exceed it when the server reads it again.
const maxParked = 8 << 10

// pastTime is a deadline that ends a read at once.
var pastTime = time.Unix(1, 0)

// enter registers a connection. It returns false if the listener has closed.
func (p *parking) enter(c *Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return false
	}
	p.conns[c] = struct{}{}
	p.tasks.Add(1)
	return true
}

// setDeadline sets the read deadline of a parked connection. If the listener has closed
// since enter, the deadline expires at once.
func (p *parking) setDeadline(c *Conn, deadline time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		deadline = pastTime
	}
	c.SetReadDeadline(deadline)
}

// wake ends the wait of a connection, if it is still parked.
func (p *parking) wake(c *Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, parked := p.conns[c]; parked {
		c.SetReadDeadline(pastTime)
	}
}

func (p *parking) leave(c *Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.conns, c)
}

// close ends all waits. It returns when each parked connection is back at the HTTP server, or is closed.
func (p *parking) close() {
	p.mu.Lock()
	p.closed = true
	for c := range p.conns {
		c.SetReadDeadline(pastTime)
	}
	p.mu.Unlock()
	p.tasks.Wait()
}

// Resumed is the state of a request that was parked.
type Resumed struct {
	Change    Change    // for which the request has waited
	Since     time.Time // when the request was first parked
	Deadline  time.Time // when the request's wait time is over; zero if the Change has kept that time
	Rights    uint64    // identifies the rights with which the wait has begun
	AnswerNow bool      // the servers' state was replaced, or the request has other rights: answer regardless of the index
	DoNotPark bool      // the client has already sent its next request, so this one must wait in the handler
}

// WasParked reports whether the request was parked, and is now handled for the second time. It is false for the zero value.
func (r Resumed) WasParked() bool { return !r.Since.IsZero() }

// TakeResumed returns the state of a request that was parked, and clears that state in the connection. It returns the zero value if the
// request was not parked. It must be called for every request, even one that is refused, or the next request would get the state.
func TakeResumed(r *http.Request) Resumed {
	c, ok := PlainConn(r)
	if !ok || !c.resumed.WasParked() {
		return Resumed{}
	}
	defer func() { c.resumed = Resumed{} }()
	return c.resumed
}

const (
	// FewRequests is how many requests of a listener can be in their handlers before their memory matters.
	FewRequests = 32
	// parkingInterval is how often it pays to park a request of one connection.
	parkingInterval = time.Minute
)

// WorthParking reports whether the memory that parking saves is worth the processor time of a second pass. That is not so if the listener
// has few requests, or if the client's waits are short, unless the agent is running out of memory.
func WorthParking(r *http.Request) bool {
	l, hasListener := r.Context().Value(listenerKey{}).(*Listener)
	c, isPlain := PlainConn(r)
	return hasListener && isPlain && l.Running() > FewRequests && (time.Since(c.lastParked) > parkingInterval || memory.IsShort())
}

// Parkable is a request that can be parked. To park it, the handler calls Hijack and then Wait, and returns without an answer.
type Parkable struct {
	conn  *Conn
	text  []byte // the request, as the HTTP server will read it again
	since time.Time
}

// CanPark returns a request as a Parkable. It returns false unless the request is small, has no body, and has come over plain HTTP/1.
// resumed is the result of TakeResumed.
func CanPark(r *http.Request, resumed Resumed) (Parkable, bool) {
	c, ok := PlainConn(r)
	if !ok || c.listener == nil || r.ProtoMajor != 1 || r.ContentLength != 0 || r.URL.Host != "" {
		return Parkable{}, false
	}
	var text bytes.Buffer
	text.WriteString(r.Method + " " + r.RequestURI + " " + r.Proto + "\r\nHost: " + r.Host + "\r\n")
	r.Header.Write(&text) // cannot fail: it writes to memory
	text.WriteString("\r\n")
	return Parkable{c, text.Bytes(), cmp.Or(resumed.Since, time.Now())}, text.Len() <= maxParked
}

// Hijack takes the connection from the HTTP server, until deadline at the latest, unless that is zero. If it returns false, the handler
// keeps the request. deadline and rights come back in Resumed.
func (p Parkable) Hijack(w http.ResponseWriter, deadline time.Time, rights uint64) bool {
	c, parking := p.conn, &p.conn.listener.parking
	if !parking.enter(c) {
		return false
	}
	_, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		parking.leave(c)
		parking.tasks.Done()
		return false
	}
	more, _ := buffered.Reader.Peek(buffered.Reader.Buffered()) // the client may have sent the next request
	c.replay, c.lastParked = slices.Concat(p.text, more, c.replay), p.since
	c.resumed = Resumed{Since: p.since, Deadline: deadline, Rights: rights, DoNotPark: len(c.replay) > len(p.text)}
	parking.setDeadline(c, deadline)
	return true
}

// KeepAudit stores the audit entry of the request for Conn.TakeAudit. If the client hangs up, the connection ends the entry.
func (p Parkable) KeepAudit(e *audit.Entry) { p.conn.audit.Store(e) }

// Change is the event for which a parked request waits. If it is an io.Closer, it is closed when the HTTP server has the connection back, or
// the client has hung up.
type Change interface {
	// Notify calls wake when the event has happened.
	Notify(wake func())
	// Leave ends the wait. It reports whether the request must be answered regardless of its index.
	Leave() (answerNow bool)
}

// Pause delays a parked request: it begins to wait for its Change only when AwaitResume has returned. See reads.Pacer.
type Pause interface {
	AwaitResume(ctx context.Context)
	Leave()
}

// Wait returns at once, and waits in a goroutine. The goroutine first waits for the end of the pause, and then for one of these events:
//   - The change happens.
//   - The deadline of Hijack passes, or the listener closes.
//   - credentialCtx ends, because the request uses the agent's default token and that token was replaced.
//   - The client sends more bytes, or hangs up.
//
// It calls Leave of the change and of the pause, and gives the connection back to the HTTP server, unless the client has hung up.
func (p Parkable) Wait(credentialCtx context.Context, change Change, pause Pause) {
	go p.conn.wait(credentialCtx, change, pause)
}

func (c *Conn) wait(credentialCtx context.Context, change Change, pause Pause) {
	defer c.listener.parking.tasks.Done()
	defer pause.Leave()
	if closer, ok := change.(io.Closer); ok {
		defer closer.Close()
	}
	pause.AwaitResume(c.listener.group.cfg.StopCtx)
	// Every reason to end the wait ends the Read below: the wait time is its deadline, the other events move the deadline into the
	// past, and a client that hangs up causes another error.
	change.Notify(func() { c.SetReadDeadline(pastTime) })
	stop := context.AfterFunc(credentialCtx, func() { c.listener.parking.wake(c) })
	var next [1]byte
	n, err := c.Conn.Read(next[:])
	stop()
	c.resumed.Change = change
	c.resumed.AnswerNow = change.Leave() || credentialCtx.Err() != nil
	c.listener.parking.leave(c) // from now on, no other goroutine sets the deadline
	if n == 0 && !errors.Is(err, os.ErrDeadlineExceeded) {
		c.Close() // the client has disconnected
		return
	}
	if n > 0 { // the client has sent its next request before the answer
		c.replay = append(c.replay, next[0])
		c.resumed.DoNotPark = true
	}
	c.SetReadDeadline(time.Time{})
	c.onReplayed = c.listener.parking.acquireResumeSlot()
	c.listener.deliver(accepted{conn: c})
}
