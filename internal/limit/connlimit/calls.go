package connlimit

import (
	"sync"
	"sync/atomic"

	"lictor/internal/limit"
)

// Calls counts the calls that share a connection with other calls, for a whole agent: HTTP/2 requests, and the calls over yamux and gRPC.
// It is safe for concurrent use.
//
// No caller has a quota of its own. As the count rises, the kinds of calls are refused in the order of their Priority. Blocking queries
// lose first, so that writes, token lookups and session renewals still get through.
type Calls struct {
	max      int64
	pressure func() limit.Pressure

	open    atomic.Int64
	waiting atomic.Int64 // the part of open that waits for a change or for another datacenter

	mu     sync.Mutex       // guards remote
	remote map[string]int64 // the calls that wait for another datacenter, by its name
}

// NewCalls returns a count that has room for max calls.
func NewCalls(max int) *Calls {
	return NewCallsUnder(max, func() limit.Pressure { return limit.Short })
}

// NewCallsUnder is like NewCalls, but the count refuses calls only under pressure.
func NewCallsUnder(max int, pressure func() limit.Pressure) *Calls {
	return &Calls{max: int64(max), pressure: pressure, remote: map[string]int64{}}
}

// Times returns a new count like c, with n times its room.
func (c *Calls) Times(n int) *Calls {
	return NewCallsUnder(n*min(int(c.max), NoLimit/n), c.pressure)
}

// Open returns how many calls are counted.
func (c *Calls) Open() int { return int(c.open.Load()) }

// Priority says how full Calls may be for a call to be admitted, in sixteenths.
type Priority int64

const (
	remote   Priority = 8  // a call that waits for a datacenter for which many others wait
	blocking Priority = 12 // a call that waits for a change, whoever has sent it
	Caller   Priority = 14 // a call of a program, or of a peer that is no member
	Member   Priority = 15
	Server   Priority = 16 // a call of a server, or of an operator on this machine
)

// room returns how many calls may be open if the newest has the priority p.
func (c *Calls) room(p Priority) int64 { return c.max * int64(p) / int64(Server) }

// refuses reports whether there is no room for a call of the priority p that has just been counted.
func (c *Calls) refuses(p Priority) bool {
	const waitsWhenExhausted Priority = 1
	if !c.exceeds(p, waitsWhenExhausted) { // the usual case needs no measurement
		return false
	}
	pressure := c.pressure()
	return pressure == limit.Exhausted || (pressure == limit.Short && c.exceeds(p, blocking))
}

// exceeds reports whether the calls exceed the room of the priority p, if blocking queries have the room of the priority waits. The other
// priorities keep their distance from that of blocking queries.
//
// Waits can exceed their room before the pressure rises. That excess does not take the room that is reserved for short calls.
func (c *Calls) exceeds(p, waits Priority) bool {
	open := c.open.Load()
	if p > blocking {
		open -= max(c.waiting.Load()-c.room(waits), 0)
	}
	return open > c.room(p-blocking+waits)
}

func (c *Calls) refusal() error {
	return limit.Calls.Errorf("too many calls at once: this agent has %d, and is short of memory (limit %s). Give it more memory",
		c.Open(), limit.Calls)
}

// fewCalls is how many short calls a connection may have before it competes with all other connections.
const fewCalls = 4

// ConnCalls counts the calls of one connection in Calls. It must not be copied after its first use.
type ConnCalls struct {
	Calls *Calls
	short atomic.Int64 // the calls of this connection that are not in a wait
}

// Begin counts a new call, or returns an error of the limit limit.Calls. Without an error, the caller must call End.
//
// A connection with calls that hang must not hold up the other connections. So the first few calls of a connection are preferred: those
// of a member or server are always admitted, and those of other callers get the priority Member.
func (c *ConnCalls) Begin(p Priority) error {
	isAmongFirst := c.short.Add(1) <= fewCalls
	isGuaranteed := isAmongFirst && p >= Member
	if isAmongFirst {
		p = max(p, Member)
	}
	c.Calls.open.Add(1)
	if !isGuaranteed && c.Calls.refuses(p) {
		c.End()
		return c.Calls.refusal()
	}
	return nil
}

// End removes a call from the count.
func (c *ConnCalls) End() {
	c.short.Add(-1)
	c.Calls.open.Add(-1)
}

// BeginWait must be called when a call that Begin has counted turns out to be a blocking query. It returns an error of the limit
// limit.Calls if there is no room for one. Otherwise the caller must call EndWait before End.
func (c *ConnCalls) BeginWait() error {
	if c.Calls.refuses(blocking) {
		return c.Calls.refusal()
	}
	c.addWaits(1)
	return nil
}

// BeginRemote is like BeginWait, for a call that waits for the datacenter dc. The caller must call done instead of EndWait.
//
// The calls to a datacenter that hangs stop at half of the room, so they push out neither blocking queries nor other datacenters.
func (c *ConnCalls) BeginRemote(dc string) (done func(), err error) {
	calls := c.Calls
	calls.mu.Lock()
	defer calls.mu.Unlock()
	manyWaitForIt := calls.remote[dc] > calls.max/16
	if manyWaitForIt && calls.refuses(remote) {
		return nil, calls.refusal()
	}
	calls.remote[dc]++
	c.addWaits(1)
	return func() {
		c.EndWait()
		calls.mu.Lock()
		defer calls.mu.Unlock()
		if calls.remote[dc]--; calls.remote[dc] == 0 {
			delete(calls.remote, dc)
		}
	}, nil
}

// EndWait records that a wait is over.
func (c *ConnCalls) EndWait() { c.addWaits(-1) }

func (c *ConnCalls) addWaits(n int64) {
	c.short.Add(-n)
	c.Calls.waiting.Add(n)
}
