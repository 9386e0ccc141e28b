package connlimit

import (
	"errors"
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
	pressure      func() limit.Pressure
	onLimit       limit.Reporter

	mu        sync.Mutex // guards the fields below, and Slot.state
	open      int
	lasting   int        // the part of open that belongs to agents and blocking queries
	ofCallers Set[*Slot] // the slots that can be taken away, busy or idle
	idle      Set[*Slot]
}

// NoLimit is a size for NewConns and NewCalls that is never reached.
const NoLimit = math.MaxInt32

// NewConns returns a count that has files for max connections. onLimit learns of each connection that is evicted.
func NewConns(max int, onLimit limit.Reporter) *Conns {
	return &Conns{files: max, memory: NoLimit, pressure: func() limit.Pressure { return limit.Relaxed }, onLimit: onLimit}
}

// LimitUnder adds a limit of max connections that applies only under pressure. It must be called before all other methods, and returns c.
func (c *Conns) LimitUnder(max int, pressure func() limit.Pressure) *Conns {
	c.memory, c.pressure = max, pressure
	return c
}

// room is how many slots there are for two kinds of connections.
type room struct {
	lasting int // for those that stay busy for a long time: of agents, and with a blocking query
	short   int // reserved for short requests
}

func roomOf(slots int) room { return room{lasting: slots - slots/16, short: slots / 16} }

// roomInMemory returns the room that the memory permits under a pressure.
func (c *Conns) roomInMemory(p limit.Pressure) room {
	r := roomOf(c.memory)
	switch p {
	case limit.Relaxed:
		return roomOf(NoLimit)
	case limit.Exhausted:
		r.lasting = r.short
	}
	return r
}

// lacksMemory reports whether exceeds is true for the room that the memory permits now. It measures the memory only if that can matter.
func (c *Conns) lacksMemory(exceeds func(room) bool) bool {
	return exceeds(c.roomInMemory(limit.Exhausted)) && exceeds(c.roomInMemory(c.pressure()))
}

// MaxLasting returns the current limit for the connections of agents. They keep their room when the memory is exhausted.
func (c *Conns) MaxLasting() int {
	return min(roomOf(c.files).lasting, c.roomInMemory(min(c.pressure(), limit.Short)).lasting)
}

// isFullLocked reports whether a new connection needs the slot of another.
//
// Lasting connections can exceed their room before the pressure rises. That excess does not take the slots for short requests.
func (c *Conns) isFullLocked() bool {
	return c.open >= c.files || c.lacksMemory(func(r room) bool {
		excess := max(c.lasting-r.lasting, 0)
		return c.open-excess >= r.lasting+r.short
	})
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
	slotLasting // of a blocking query, or of an agent that is no member
	slotOfMember
)

func (s slotState) isLasting() bool { return s == slotLasting || s == slotOfMember }

// Admit returns a slot for a new connection, which begins as idle. The caller must release the slot. If another connection takes the slot
// before that, evict is called: it must close the connection, and return soon. Admit returns ErrFull if no connection is idle at the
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
	return limit.Connections.Errorf("too many connections: %s", c.explain(c.Open()))
}

// explain says which limit an agent with this many connections has reached, and what to do.
func (c *Conns) explain(open int) string {
	if open < roomOf(c.files).lasting {
		return fmt.Sprintf("this agent has %d, and is short of memory (limit %s). Give it more memory", open, limit.Connections)
	}
	return fmt.Sprintf("this agent has files for %d (limit %s). Raise its limit of open files", c.files, limit.Connections)
}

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
		c.onLimit.Refused(limit.Connections, victim.closedError())
	}
	return isAdmitted
}

// closedError says for "lictor health" whose connection was evicted.
func (s *Slot) closedError() error {
	if s.from.IsUnspecified() { // the agent's own sockets are counted under this address
		return errors.New("a query to a DNS recursor was given up")
	}
	return fmt.Errorf("one from %s was closed", s.from)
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

// MarkLasting records that the connection stays busy until it is released. The caller must keep such connections within MaxLasting.
func (s *Slot) MarkLasting() {
	if s == nil {
		return
	}
	s.conns.mu.Lock()
	defer s.conns.mu.Unlock()
	if s.state == slotIdle {
		s.moveLocked(slotLasting)
	}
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
// returns an error of the limit limit.Connections if the connections in use exceed the room for lasting ones.
func (c *Conns) AdmitWait(slot *Slot) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if slot != nil && slot.state.isLasting() { // a further query on the same connection
		return nil
	}
	inUse := c.open - c.idle.Len()
	exceeds := func(r room) bool { return inUse > r.lasting }
	if exceeds(roomOf(c.files)) || c.lacksMemory(exceeds) {
		return limit.Connections.Errorf("too many connections for another blocking query: %s", c.explain(inUse))
	}
	if slot != nil && slot.state == slotBusy {
		slot.moveLocked(slotLasting)
	}
	return nil
}
