package connlimit

import (
	"fmt"
	"math"
	"net/netip"
	"sync"

	"lictor/internal/limit"
)

// Conns counts the connections that an agent has accepted on all its ports. It is safe for concurrent use. The limit on files always
// applies. A second limit applies only while memory is short.
//
// While there is room, every connection is admitted. At a limit, a new connection takes the slot of an idle one: the one that has been
// idle longest, of the address that has the most idle connections. So a flood of silent connections on one port closes no other port.
// Only a member of the cluster may take the slot of a busy connection, and nobody takes the slot of a member.
type Conns struct {
	files, memory int // the two limits
	isMemoryShort func() bool
	onLimit       limit.Reporter

	mu        sync.Mutex // guards the fields below, and Slot.state
	open      int
	lasting   int        // the part of open that belongs to members and blocking queries
	ofCallers Set[*Slot] // the slots that can be taken away, busy or idle
	idle      Set[*Slot]
}

// NoLimit is a size for NewConns and NewCalls that is never reached.
const NoLimit = math.MaxInt32

// NewConns returns a count that has files for max connections. onLimit learns of each connection that is evicted.
func NewConns(max int, onLimit limit.Reporter) *Conns {
	return &Conns{files: max, memory: max, isMemoryShort: func() bool { return false }, onLimit: onLimit}
}

// LimitWhile lowers the limit to max while isMemoryShort returns true. It must be called before all other methods, and returns c.
func (c *Conns) LimitWhile(max int, isMemoryShort func() bool) *Conns {
	c.memory, c.isMemoryShort = min(max, c.files), isMemoryShort
	return c
}

// room returns the limit that applies now.
func (c *Conns) room() int {
	if c.isMemoryShort() {
		return c.memory
	}
	return c.files
}

// MaxLasting returns the current limit for the connections that stay busy for a long time: those of agents, and those with a blocking
// query.
func (c *Conns) MaxLasting() int { return lastingPart(c.room()) }

// lastingPart leaves a sixteenth of the slots to short requests.
func lastingPart(slots int) int { return slots - slots/16 }

// isFullLocked reports whether a new connection needs the slot of another.
//
// Lasting connections can exceed their part before memory gets short. That excess does not take the slots for short requests.
func (c *Conns) isFullLocked() bool {
	excess := max(c.lasting-lastingPart(c.memory), 0)
	return c.open >= c.files || (c.open-excess >= c.memory && c.isMemoryShort())
}

// Open returns how many slots are taken.
func (c *Conns) Open() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.open
}

// Slot is the place of one connection in Conns. The nil Slot stands for a connection that is not counted.
type Slot struct {
	conns *Conns
	from  netip.Addr
	evict func()
	state slotState
}

type slotState int

const (
	slotFree slotState = iota // released, or given to another connection
	slotIdle
	slotBusy
	slotWaiting // in a blocking query
	slotOfMember
)

func (s slotState) isLasting() bool { return s == slotWaiting || s == slotOfMember }

// Admit returns a slot for a new connection, which begins as idle. The caller must release the slot. If another connection takes the slot
// before that, evict is called: it must close the connection, and must not block. Admit returns ErrFull if no connection is idle at the
// limit. The caller must report that refusal.
func (c *Conns) Admit(from netip.Addr, evict func()) (*Slot, error) {
	slot := &Slot{conns: c, from: from, evict: evict}
	if !c.add(slot, slotIdle) {
		return nil, c.ErrFull()
	}
	return slot, nil
}

// ErrFull returns the error of the limit limit.Connections, for a caller whose connection is refused or evicted.
func (c *Conns) ErrFull() error {
	return limit.Connections.Errorf("too many connections: this agent has room for %d (limit %s). %s",
		c.room(), limit.Connections, moreConnsAdvice)
}

const moreConnsAdvice = "Raise its limit of open files, or give it more memory"

// AdmitMember returns a slot for a connection of a member or a server. It never fails, so the caller must keep these connections within
// MaxLasting. The caller must release the slot.
func (c *Conns) AdmitMember(from netip.Addr) *Slot {
	slot := &Slot{conns: c, from: from}
	c.add(slot, slotOfMember)
	return slot
}

// add counts a new slot, and evicts another connection if that is necessary. It returns false if there is no room.
func (c *Conns) add(slot *Slot, state slotState) bool {
	var victim *Slot
	c.mu.Lock()
	isFull := c.isFullLocked()
	switch {
	case isFull && c.idle.Len() > 0:
		victim = c.idle.Evict()
	case isFull && c.ofCallers.Len() > 0 && state == slotOfMember:
		victim = c.ofCallers.Evict()
	}
	if victim != nil {
		victim.moveLocked(slotFree)
	}
	isAdmitted := !isFull || victim != nil || state == slotOfMember
	if isAdmitted {
		slot.moveLocked(state)
	}
	c.mu.Unlock()

	if victim != nil {
		victim.evict()
		c.onLimit.Refused(limit.Connections, fmt.Errorf("there is room for %d, and one from %s was closed", c.room(), victim.from))
	}
	return isAdmitted
}

// moveLocked changes the state of the slot, and keeps the count and the sets of its Conns up to date.
func (s *Slot) moveLocked(to slotState) {
	c := s.conns
	switch s.state {
	case slotFree:
		c.open++
		if to != slotOfMember {
			c.ofCallers.Add(s.from, s)
		}
	case slotIdle:
		c.idle.Remove(s)
	}
	if s.state.isLasting() {
		c.lasting--
	}
	if to.isLasting() {
		c.lasting++
	}
	s.state = to
	switch to {
	case slotFree:
		c.open--
		c.ofCallers.Remove(s)
	case slotIdle:
		c.idle.Add(s.from, s)
	}
}

// MarkBusy records that the connection serves a request. It returns false if the connection has lost its slot. The request must not run
// then, because it could not be answered.
func (s *Slot) MarkBusy() bool {
	if s == nil {
		return true
	}
	s.conns.mu.Lock()
	defer s.conns.mu.Unlock()
	if s.state == slotIdle {
		s.moveLocked(slotBusy)
	}
	return s.state != slotFree
}

// MarkIdle records that the connection waits for its next request from now on.
func (s *Slot) MarkIdle() {
	if s == nil {
		return
	}
	s.conns.mu.Lock()
	defer s.conns.mu.Unlock()
	if s.state != slotFree && s.state != slotOfMember {
		s.moveLocked(slotIdle)
	}
}

// Release frees the slot. It may be called more than once, and after an eviction.
func (s *Slot) Release() {
	if s == nil {
		return
	}
	s.conns.mu.Lock()
	defer s.conns.mu.Unlock()
	if s.state != slotFree {
		s.moveLocked(slotFree)
	}
}

// AdmitWait must be called before the busy connection with this slot begins a blocking query, which lasts until MarkIdle or Release. It
// returns an error of the limit limit.Connections if more than MaxLasting connections are in use.
func (c *Conns) AdmitWait(slot *Slot) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	inUse := c.open - c.idle.Len()
	if inUse > lastingPart(c.memory) && inUse > c.MaxLasting() { // the first comparison saves measuring the memory
		return limit.Connections.Errorf("too many connections for another blocking query: this agent has room for %d (limit %s). %s",
			c.MaxLasting(), limit.Connections, moreConnsAdvice)
	}
	if slot != nil && slot.state == slotBusy {
		slot.moveLocked(slotWaiting)
	}
	return nil
}
