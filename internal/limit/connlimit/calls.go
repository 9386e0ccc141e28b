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
	max        int64
	isEnforced func() bool

	open    atomic.Int64
	waiting atomic.Int64 // the part of open that waits for a change or for another datacenter

	mu     sync.Mutex       // guards remote
	remote map[string]int64 // the calls that wait for another datacenter, by its name
}

// NewCalls returns a count that has room for max calls.
func NewCalls(max int) *Calls { return NewCallsWhile(max, func() bool { return true }) }

// NewCallsWhile is like NewCalls, but the count refuses calls only while isMemoryShort returns true.
func NewCallsWhile(max int, isMemoryShort func() bool) *Calls {
	return &Calls{max: int64(max), isEnforced: isMemoryShort, remote: map[string]int64{}}
}

// Times returns a new count like c, with n times its room.
func (c *Calls) Times(n int) *Calls {
	return NewCallsWhile(n*min(int(c.max), NoLimit/n), c.isEnforced)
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
//
// Waits can exceed their room before memory gets short. That excess does not take the room that is reserved for short calls.
func (c *Calls) refuses(p Priority) bool {
	open := c.open.Load()
	if p > blocking {
		open -= max(c.waiting.Load()-c.room(blocking), 0)
	}
	return open > c.room(p) && c.isEnforced()
}

func (c *Calls) refusal(p Priority) error {
	return limit.Calls.Errorf("too many calls at once: this agent is short of memory, and has room for %d like this one (limit %s). "+
		"Give it more memory", c.room(p), limit.Calls)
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
		return c.Calls.refusal(p)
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
		return c.Calls.refusal(blocking)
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
		return nil, calls.refusal(remote)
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
