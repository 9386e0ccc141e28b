package listener

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"lictor/agent/telemetry/audit"
	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/internal/peercred"
)

// StatusHungUp is the status in the audit log if the client has left before the answer. nginx uses the same code.
const StatusHungUp = 499

// Conn is an accepted connection, below TLS. It counts against the connection limits until it is closed.
type Conn struct {
	net.Conn
	group   *Group
	done    func() // removes the connection from the counts of Group.admitConn
	headers *headerMeter

	slot          *connlimit.Slot     // nil for one of OperatorConns
	calls         connlimit.ConnCalls // the HTTP/2 requests
	hadRequest    atomic.Bool
	phase         atomic.Int32 // awaitsHeader, inHandler or betweenRequests
	readTimedOut  atomic.Bool  // the last Read has reached its deadline
	checkOperator sync.Once    // sets fromOperator
	fromOperator  bool

	// The following fields are for a "parked" request: a blocking query that waits outside the HTTP server, to save memory. After the
	// wait, the server gets the connection back, and reads the same request again: see parked.go.
	listener   *limitListener // the listener that can park this connection; nil if it cannot be parked
	replay     []byte         // the text of the parked request, which Read returns before new bytes
	onReplayed func()         // called when the server reads from replay, or closes the connection; may be nil
	resumed    Resumed        // state of the request in replay
	lastParked time.Time      // when a request was last parked

	audit    atomic.Pointer[audit.Entry] // the open audit entry of the parked request; may be nil
	identify sync.Once                   // sets userName
	userName string
}

// The phases of a connection. They tell a header that has not arrived in time from an idle connection.
const (
	awaitsHeader = iota
	inHandler
	betweenRequests
)

func (c *Conn) Read(p []byte) (int, error) {
	if len(c.replay) > 0 {
		n := copy(p, c.replay)
		c.replay = c.replay[n:]
		if len(c.replay) == 0 {
			c.replay = nil
		}
		c.onReplayed()
		return n, nil
	}
	if refusal := c.headers.add(0); refusal != nil { // an earlier Read was refused: do not wait for more bytes
		return 0, refusal
	}
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.phase.CompareAndSwap(betweenRequests, awaitsHeader)
	}
	c.readTimedOut.Store(errors.Is(err, os.ErrDeadlineExceeded))
	if noMemory := c.headers.add(n); noMemory != nil {
		return 0, noMemory
	}
	return n, err
}

func (c *Conn) Close() error {
	if c.onReplayed != nil {
		c.onReplayed()
	}
	c.audit.Swap(nil).End(StatusHungUp)
	defer c.done()
	c.headers.close()
	return c.Conn.Close()
}

// noteState follows the connection through the states of the HTTP server.
func (c *Conn) noteState(s http.ConnState) {
	switch s {
	case http.StateIdle:
		c.phase.Store(betweenRequests)
		c.headers.release() // the server may have discarded a body, which was counted like a header
		c.slot.MarkIdle()
	case http.StateClosed:
		if c.phase.Load() == awaitsHeader && c.readTimedOut.Load() {
			c.group.report(limit.HTTPHeaderTimeout, c)
		}
	}
}

// beginRequest records that the handler is about to run. It returns false if the connection has been evicted.
func (c *Conn) beginRequest() bool {
	c.phase.Store(inHandler)
	if !c.slot.MarkBusy() {
		return false
	}
	c.hadRequest.Store(true)
	return true
}

// connKey finds the connection of a request in its context: a *Conn, or for HTTPS a *tls.Conn over one.
type connKey struct{}

// ConnOf returns the connection of a request, below TLS. It returns nil for a caller in this process.
func ConnOf(r *http.Request) *Conn { return belowTLS(r.Context().Value(connKey{})) }

// belowTLS returns the *Conn that conn is, or that it wraps with TLS. Otherwise it returns nil.
func belowTLS(conn any) *Conn {
	if t, ok := conn.(*tls.Conn); ok {
		conn = t.NetConn()
	}
	c, _ := conn.(*Conn)
	return c
}

// PlainConn returns the connection of a request over plain HTTP. It returns false for HTTPS, and for a caller in this process.
func PlainConn(r *http.Request) (*Conn, bool) {
	c, ok := r.Context().Value(connKey{}).(*Conn)
	return c, ok
}

// WithConn returns the context for the requests of a connection.
func WithConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

// TakeAudit returns the audit entry of a request that was parked, or nil. The caller must end the entry.
func (c *Conn) TakeAudit() *audit.Entry { return c.audit.Swap(nil) }

// User returns who has opened the connection on this machine, or "" if that is not known.
func (c *Conn) User() string {
	c.identify.Do(func() {
		if u := peercred.Identify(c.Conn); u.Unknown == nil {
			c.userName = u.Name
		}
	})
	return c.userName
}
