package gossip

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// This file handles a member's name that appears at another address. Either two machines have the same name, or the member has moved.
//
// A name conflict must not stop an established agent. Serf stops a client that loses a vote about its
// name, and one peer can forge that vote. So Serf hears of a conflict about this node's name only shortly after the
// node has joined.

// conflicts is memberlist's delegate for name conflicts: a node claims a member's name at another address.
type conflicts struct {
	memberlist.ConflictDelegate
	pool *Pool
}

// NotifyConflict implements memberlist.ConflictDelegate. memberlist holds its lock during
// the call, so it must neither wait nor call memberlist.
func (c *conflicts) NotifyConflict(known, other *memberlist.Node) {
	switch {
	case known.Name != c.pool.cfg.name():
		c.pool.moves.noteConflict(known, other)
		c.ConflictDelegate.NotifyConflict(known, other)
	case hasID(other.Meta, c.pool.cfg.NodeID) && !c.pool.joined.longAgo():
		// The other node may be this agent before its restart. announceMove finds out whether it still runs.
	default:
		c.contestName(other)
	}
}

// contestName handles another machine that has the name of this node.
func (c *conflicts) contestName(other *memberlist.Node) {
	if c.pool.joined.longAgo() {
		c.pool.warn("name", "another machine uses the name of this agent: if it is yours, give it another node_name",
			"name", other.Name, "addr", other.Address())
		return
	}
	c.ConflictDelegate.NotifyConflict(&memberlist.Node{Name: other.Name}, other) // Serf reads only the name of the local node
}

// joinTime records when a pool first had other members. If two machines have the same name, the machine that joins
// later gives up the name. It detects the conflict as soon as it joins.
type joinTime struct{ first atomic.Pointer[time.Time] }

// newcomerTime is how long after its first join an agent still gives up its name in a conflict.
const newcomerTime = 10 * time.Second

// note records that the pool has another member. Later calls do nothing.
func (j *joinTime) note() {
	if j.first.Load() == nil {
		now := time.Now()
		j.first.CompareAndSwap(nil, &now)
	}
}

// longAgo reports whether the pool first had another member more than newcomerTime ago.
func (j *joinTime) longAgo() bool {
	first := j.first.Load()
	return first != nil && time.Since(*first) > newcomerTime
}

// The rest of this file lets a member return quickly after it restarts with another address.
//
// memberlist refuses the new address until the member has failed at the old one. Two more delays would follow:
//   - memberlist would reserve the member's name for a fixed time, even against the member itself. moveTracker does the
//     reserving instead, and refuses only machines with another node ID.
//   - The other members would learn the new address only in a regular push/pull. So a member that has moved declares its
//     old address failed, and repeats its new address until the other members have it: see announceMove.

// reclaimTime is how long the name of a failed member is reserved for its node ID.
const reclaimTime = 30 * time.Second

// moveTracker is memberlist's alive delegate. It refuses a machine that takes over the name of a recently failed
// member, and passes all other nodes on to the next delegate.
type moveTracker struct {
	memberlist.AliveDelegate
	failed  sync.Map // name of a failed member -> failure
	refused sync.Map // name of a server -> its new netip.AddrPort, which memberlist refused because the old one was still alive
}

// failure is a member that has failed.
type failure struct {
	id   string
	addr netip.AddrPort
	at   time.Time
}

// NotifyAlive implements memberlist.AliveDelegate.
func (m *moveTracker) NotifyAlive(n *memberlist.Node) error {
	if found, ok := m.failed.Load(n.Name); ok {
		f := found.(failure)
		elsewhere := nodeAddr(n.Addr, n.Port) != f.addr
		if elsewhere && time.Since(f.at) < reclaimTime && !hasID(n.Meta, f.id) {
			return fmt.Errorf("another machine with this name has failed at %s less than %s ago", f.addr, reclaimTime)
		}
	}
	return m.AliveDelegate.NotifyAlive(n)
}

// noteConflict remembers the new address of a server, if a name conflict is only a move: the known member is a server, and the
// other node has the same node ID.
func (m *moveTracker) noteConflict(known, other *memberlist.Node) {
	tags := decodeTags(known.Meta)
	if isServer(Member{Tags: tags}) && hasID(other.Meta, tags["id"]) {
		m.refused.Store(known.Name, nodeAddr(other.Addr, other.Port))
	}
}

// observeMove handles a member event. If a server fails after it has announced a new address, the other servers contact
// it there at once, before their leader treats it as lost.
func (p *Pool) observeMove(event serf.EventType, m Member) {
	switch event {
	case serf.EventMemberUpdate: // new tags say nothing about a move
	case serf.EventMemberFailed:
		p.moves.failed.Store(m.Name, failure{m.Tags["id"], addrPort(&m), time.Now()})
		newAddr, moved := p.moves.refused.LoadAndDelete(m.Name)
		if moved && p.cfg.Server {
			p.loops.Go(func() { p.followMove(m.Name, newAddr.(netip.AddrPort)) })
		}
	default: // the member has joined, has left or was reaped
		p.moves.failed.Delete(m.Name)
		p.moves.refused.Delete(m.Name)
	}
}

// followMove does a push/pull with a server at its new address.
func (p *Pool) followMove(name string, newAddr netip.AddrPort) {
	s := p.started.Load()
	if s == nil {
		return
	}
	if _, err := s.Memberlist().Join([]string{newAddr.String()}); err != nil {
		p.log.Debug("a server does not answer at its new address", "member", name, "error", oneLineError{err})
	}
}

// noteOwnEntry is called for each entry of a member list that a peer has sent. If the entry has this node at another
// address, noteOwnEntry wakes announceMove.
func (p *Pool) noteOwnEntry(s pushState) {
	if s.Name != p.cfg.name() {
		return
	}
	if !p.cfg.Server && s.State == int(memberlist.StateLeft) {
		return // the usual restart of a client: memberlist accepts any address after a leave
	}
	if nodeAddr(s.Addr, s.Port) != p.advertised && hasID(s.Meta, p.cfg.NodeID) {
		select {
		case p.outdatedEntries <- s:
		default: // announceMove knows already
		}
	}
}

// Limits of announceMove.
const (
	settledRounds = 5  // it pauses after so many rounds in a row in which no member had the old address
	moveRounds    = 60 // it gives up after so many rounds in total: a clone of this machine may run at the other address
	// entriesPerProbe is how many entries of its member list a client sends per probe interval, on average. Many clients may move
	// at once, so they wait between their rounds in a large pool.
	entriesPerProbe = 200
)

// announceMove repeats the address of this node while other members have an old one. Each round takes one probe interval. It
// declares the old address failed, does a push/pull, and broadcasts this node's entry again. If a clone answers at the old address,
// the round reports a name conflict instead of a failure. announceMove returns when the pool stops, when this node leaves, or after
// moveRounds rounds.
func (p *Pool) announceMove() {
	interval := p.memberlistConfig.ProbeInterval
	for rounds := 0; rounds < moveRounds; {
		var oldEntry pushState
		select {
		case <-p.stop:
			return
		case oldEntry = <-p.outdatedEntries:
		}
		for settled := 0; settled < settledRounds && rounds < moveRounds; rounds++ {
			roundOver := time.Now().Add(interval)
			old := Member{Name: oldEntry.Name, Addr: oldEntry.Addr, Port: oldEntry.Port}
			cloneAnswers := !p.listensAt(addrPort(&old)) && p.Answers(old)
			if !p.staysFor(time.Until(roundOver)) {
				return
			}
			if cloneAnswers {
				p.conflicts.contestName(&memberlist.Node{Name: old.Name, Addr: old.Addr, Port: old.Port})
			} else {
				p.declareFailed(oldEntry)
			}
			p.reconnectFor(listsDiffer)
			if !cloneAnswers { // Serf's vote on the name reads this node's entry without a lock
				p.local.write(p.updateNode)
			}
			if !p.cfg.Server && !p.staysFor(interval*time.Duration(p.NumAlive()/entriesPerProbe)) {
				return
			}
			select {
			case oldEntry = <-p.outdatedEntries:
				settled = 0
			default:
				settled++
			}
		}
	}
}

// staysFor waits for d, and reports whether this node is still in the pool. It returns at once when the pool stops.
func (p *Pool) staysFor(d time.Duration) bool {
	select {
	case <-p.Done():
	case <-time.After(d):
	}
	return p.serf().State() == serf.SerfAlive
}

// listensAt reports whether this pool's own sockets receive what is sent to addr.
func (p *Pool) listensAt(addr netip.AddrPort) bool {
	if addr.Port() != p.link.self.Port() {
		return false
	}
	if bound := p.cfg.Bind.Addr().Unmap(); !bound.IsUnspecified() {
		return addr.Addr() == bound
	}
	own, _ := net.InterfaceAddrs() // after an error, only loopback counts
	return addr.Addr().IsLoopback() || slices.ContainsFunc(own, func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && network.IP.Equal(addr.Addr().AsSlice())
	})
}

// deadMsg is memberlist's message that a member has failed.
type deadMsg struct {
	Incarnation uint32
	Node        string
}

// declareFailed tells members that this node has failed at its old address. Each member could need half a minute to
// detect that itself.
//
// The message has only a name and an incarnation, so it could also mark the node's new entry as failed. To prevent that,
// declareFailed first hands the message to the local memberlist, which refutes it by raising this node's incarnation.
func (p *Pool) declareFailed(old pushState) {
	msg := message(msgDead, deadMsg{old.Incarnation, old.Name})
	others := p.otherLiveMembers()
	servers := slices.DeleteFunc(slices.Clone(others), func(m Member) bool { return !isServer(m) })
	others = append(servers, slices.DeleteFunc(others, isServer)...) // the servers come first, because they keep the catalog
	sendUnlessClosed(p.link, p.link.packets, &memberlist.Packet{Buf: msg, From: net.UDPAddrFromAddrPort(p.advertised), Timestamp: time.Now()})
	for _, m := range others[:min(len(others), maxDirectRecipients)] {
		if _, err := p.link.WriteTo(msg, addrPort(&m).String()); err != nil {
			p.log.Debug("could not tell a member that this agent has moved", "member", m.Name, "error", err)
		}
	}
}

func nodeAddr(ip []byte, port uint16) netip.AddrPort { return addrPort(&Member{Addr: ip, Port: port}) }

// hasID reports whether encoded tags have the given node ID. An empty ID never matches.
func hasID(meta []byte, id string) bool { return id != "" && decodeTags(meta)["id"] == id }
