//go:build linux && scale

package scale

import (
	"bytes"
	"context"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/memberlist"
)

// simulation is the gossip among the light agents. It keeps the one list of all members, and takes each piece of news once
// to those who need it. Servers hear everything, through their real Serf. A light agent hears of servers and of itself, and gets
// all events and queries.
type simulation struct {
	ctx        context.Context
	port       *sharedPort
	alive      atomic.Int64 // members, including servers
	newTags    atomic.Int64 // how often a live member has announced other tags
	deliveries chan delivery
	finding    sync.Mutex // held by findServers

	mu       sync.Mutex // guards the fields below
	entries  map[string]entry
	members  map[string]*member  // the light agents that have joined, and run
	couriers map[string]*courier // by the name of the server
	heard    map[string]bool     // messages
}

// delivery is a message for one light agent, or for all of them if to is nil.
type delivery struct {
	msg []byte
	to  *member
}

// simulate starts a simulation, which runs until ctx ends.
func simulate(ctx context.Context) (*simulation, error) {
	port, err := openSharedPort()
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, port.close)
	s := &simulation{
		ctx: ctx, port: port, deliveries: make(chan delivery, 1<<16),
		entries: map[string]entry{}, members: map[string]*member{}, couriers: map[string]*courier{}, heard: map[string]bool{},
	}
	go s.deliver()
	return s, nil
}

func (s *simulation) deliver() {
	for {
		select {
		case <-s.ctx.Done():
			return
		case d := <-s.deliveries:
			receivers := []*member{d.to}
			if d.to == nil {
				s.mu.Lock()
				receivers = slices.Collect(maps.Values(s.members))
				s.mu.Unlock()
			}
			for _, m := range receivers {
				m.deliver(d.msg, s.port.udp.LocalAddr())
			}
		}
	}
}

// findServers gets the member list of the server at addr, unless the servers are known.
func (s *simulation) findServers(through *member, addr string) error {
	s.finding.Lock()
	defer s.finding.Unlock()
	if len(s.allCouriers()) > 0 {
		return nil
	}
	list, err := through.pull(addr)
	s.merge(list)
	return err
}

func (s *simulation) allCouriers() []*courier {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.couriers))
}

func (s *simulation) hasServerAt(addr string) bool {
	return slices.ContainsFunc(s.allCouriers(), func(c *courier) bool { return c.addr == addr && s.isUp(c.server) })
}

func (s *simulation) isUp(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	e, known := s.entries[name]
	return known && e.isUp()
}

// join lets m hear news. It returns what m is told of the pool: the live servers, and what others know of m itself.
func (s *simulation) join(m *member) (view []entry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !m.joined.Swap(true) {
		s.members[m.name] = m
	}
	for name := range s.couriers {
		if e := s.entries[name]; e.isUp() {
			view = append(view, e)
		}
	}
	if own, known := s.entries[m.name]; known {
		view = append(view, own)
	}
	return view
}

func (s *simulation) remove(m *member) {
	s.mu.Lock()
	defer s.mu.Unlock()
	m.joined.Store(true) // a join that is on its way must not add it
	delete(s.members, m.name)
}

// sender returns the light agent with the name if it runs, and otherwise any that does. It returns nil if none runs.
func (s *simulation) sender(name string) *member {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m := s.members[name]; m != nil {
		return m
	}
	for _, m := range s.members {
		return m
	}
	return nil
}

// list returns all members.
func (s *simulation) list() []entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.entries))
}

// merge takes the news from a member list.
func (s *simulation) merge(list []entry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range list {
		if e.isUp() {
			e.State = memberlist.StateAlive
		}
		if _, known := s.entries[e.Name]; known || e.isUp() {
			s.updateLocked(e)
		}
	}
}

// declareFailed tells everybody that a member has failed, as gossip does when it has suspected the member for long enough.
func (s *simulation) declareFailed(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e, known := s.entries[name]; known {
		e.State = memberlist.StateDead
		s.updateLocked(e)
	}
}

// hear takes a piece of news that a light agent has sent or received.
func (s *simulation) hear(msg []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.heard[string(msg)] {
		return
	}
	s.heard[string(msg)] = true
	msg = bytes.Clone(msg)
	var c claim
	if msg[0] == msgSerf {
		decode(msg[2:], &c) // events and queries are about no member, and leave Node empty
		s.spreadLocked(msg, c.Node)
		return
	}
	if decode(msg[1:], &c) != nil {
		return
	}
	e, known := s.entries[c.Node]
	switch {
	case msg[0] == msgAlive:
		s.updateLocked(entry{Name: c.Node, Addr: c.Addr, Port: c.Port, Meta: c.Meta, Incarnation: c.Incarnation, Vsn: c.Vsn})
	case !known:
	case msg[0] == msgDead:
		e.Incarnation, e.State = c.Incarnation, memberlist.StateDead
		if c.From == c.Node {
			e.State = memberlist.StateLeft
		}
		s.updateLocked(e)
	case e.isServer(): // it is suspected, and may contradict
		s.couriers[c.Node].post(letter{msg: msg})
	case s.members[c.Node] != nil:
		offer(s.deliveries, delivery{msg, s.members[c.Node]})
	}
}

// updateLocked notes the state of a member, and spreads it if it is news.
func (s *simulation) updateLocked(e entry) {
	old, known := s.entries[e.Name]
	if known && !e.supersedes(old) {
		return
	}
	s.entries[e.Name] = e
	wasUp := known && old.isUp()
	switch {
	case e.isUp() && !wasUp:
		s.alive.Add(1)
	case wasUp && !e.isUp():
		s.alive.Add(-1)
	case wasUp && !bytes.Equal(e.Meta, old.Meta):
		s.newTags.Add(1)
	}
	if e.isServer() && !known {
		s.couriers[e.Name] = startCourier(s, e)
	}
	s.spreadLocked(e.message(), e.Name)
}

// spreadLocked takes a message to all servers, and to the light agents that it concerns. about is the name of a member, or "".
func (s *simulation) spreadLocked(msg []byte, about string) {
	for _, c := range s.couriers {
		c.post(letter{msg, about})
	}
	if about == "" || s.couriers[about] != nil {
		offer(s.deliveries, delivery{msg: msg})
	} else if m := s.members[about]; m != nil && msg[0] != msgAlive { // it may contradict
		offer(s.deliveries, delivery{msg, m})
	}
}

// takeAck reports whether msg answers the ping of a courier, and then gives it to the courier.
func (s *simulation) takeAck(msg []byte, from net.Addr, withNews bool) bool {
	var ack pingMsg
	if msg[0] != msgAck || decode(msg[1:], &ack) != nil || ack.SeqNo < firstCourierSeq {
		return false
	}
	for _, c := range s.allCouriers() {
		if c.addr == from.String() {
			offer(c.acks, answer{ack.SeqNo, withNews})
		}
	}
	return true
}

// fastForward returns when all live servers have all news, and have passed it on as often as Serf does.
func (s *simulation) fastForward(ctx context.Context) error {
	for _, c := range s.allCouriers() {
		c.hurry.Store(true)
		offer(c.wake, struct{}{})
	}
	return await(ctx, "the servers' gossip to be quiet", s.allCouriers(), func(c *courier) error {
		return unless(!c.hurry.Load() || !s.isUp(c.server), "%s has news", c.server)
	})
}
