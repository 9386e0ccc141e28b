// Package connlimit limits what peers can hold, and decides which connection to close when there are too many.
//
// An agent has one Conns for the connections of all its ports, and one Calls for the calls that share a connection.
//
// A listener has a limited number of slots for unauthenticated connections. If it refused new connections while all slots are
// taken, an attacker could lock out all clients by opening connections and sending nothing. So the listener accepts the new
// connection, and closes the oldest connection of the network that has the most. A Set finds that connection without a scan of
// all connections.
//
// This protects less against an attacker who controls more networks than there are slots. The listener then closes the oldest
// connection overall, so a new connection must authenticate before the attacker has refilled all slots.
//
// Some resources cannot be taken back from a connection, such as the memory for a message. A Counter counts such a resource for
// each address and in total, and NetworkQuota limits how much of it one network may hold.
package connlimit

import (
	"container/heap"
	"container/list"
	"iter"
	"maps"
	"net"
	"net/netip"
)

// Network returns the address under which connections are counted. For IPv4 that is the address itself. For IPv6 it is the /64
// network, because one host can use all addresses of that network. The zone is ignored.
func Network(addr netip.Addr) netip.Addr {
	addr = addr.Unmap().WithZone("")
	if !addr.Is6() {
		return addr
	}
	p, err := addr.Prefix(64)
	if err != nil {
		return addr // cannot happen: an IPv6 address has 128 bits
	}
	return p.Addr()
}

// AddrPort returns the address and port of one end of a connection, without a zone. It
// returns the zero AddrPort if there is none, as for a unix socket.
func AddrPort(a net.Addr) netip.AddrPort {
	if a, ok := a.(interface{ AddrPort() netip.AddrPort }); ok { // TCP or UDP
		return netip.AddrPortFrom(a.AddrPort().Addr().Unmap().WithZone(""), a.AddrPort().Port())
	}
	return netip.AddrPort{}
}

// NetworkQuota returns how much of a limited resource one network may hold. total is the limit, and used is the amount that all
// networks hold together. The quota is a quarter of the unused amount, so an attacker needs dozens of networks to use up
// nearly everything. A quarter of total is reserved for known networks: the networks of members and of this machine.
func NetworkQuota(total, used int, isKnownNetwork bool) int {
	if !isKnownNetwork {
		total -= total / 4
	}
	return (max(total-used, 0) + 3) / 4 // rounded up
}

// Set is a set of connections that knows which network has the most of them. Every method
// except All takes constant or logarithmic time. The zero Set is empty and ready to use. A
// Set is not safe for concurrent use: the lock of its owner must guard it.
type Set[C comparable] struct {
	conns    map[C]*list.Element // of entry[C]
	networks map[netip.Addr]*network[C]
	ranking  ranking[C]
	added    uint64 // how often a connection was added or renewed
}

// entry is a connection in the queue of its network.
type entry[C comparable] struct {
	conn    C
	network *network[C]
	seq     uint64 // value of Set.added when the connection was put at the end of the queue
}

// network holds the connections of one network, the oldest first.
type network[C comparable] struct {
	addr  netip.Addr
	queue list.List
	rank  int // index in the ranking
}

func (n *network[C]) oldest() entry[C] { return n.queue.Front().Value.(entry[C]) }

// Add adds c as the newest connection of its network. networkAddr is a result of Network. c must not be in the set.
func (s *Set[C]) Add(networkAddr netip.Addr, c C) {
	if s.conns == nil {
		s.conns, s.networks = map[C]*list.Element{}, map[netip.Addr]*network[C]{}
	}
	n := s.networks[networkAddr]
	isNew := n == nil
	if isNew {
		n = &network[C]{addr: networkAddr}
		s.networks[networkAddr] = n
	}
	s.added++
	s.conns[c] = n.queue.PushBack(entry[C]{c, n, s.added})
	if isNew {
		heap.Push(&s.ranking, n)
	} else {
		heap.Fix(&s.ranking, n.rank)
	}
}

// Remove removes c from the set. It returns false if c was not in the set.
func (s *Set[C]) Remove(c C) bool {
	e := s.conns[c]
	if e == nil {
		return false
	}
	n := e.Value.(entry[C]).network
	delete(s.conns, c)
	if n.queue.Len() == 1 { // the ranking must not compare a network without connections
		heap.Remove(&s.ranking, n.rank)
		delete(s.networks, n.addr)
		return true
	}
	n.queue.Remove(e)
	heap.Fix(&s.ranking, n.rank)
	return true
}

// Renew makes c the newest connection of its network. It does nothing if c is not in the
// set.
func (s *Set[C]) Renew(c C) {
	e := s.conns[c]
	if e == nil {
		return
	}
	m := e.Value.(entry[C])
	s.added++
	m.seq = s.added
	e.Value = m
	m.network.queue.MoveToBack(e)
	heap.Fix(&s.ranking, m.network.rank)
}

// Evict removes the oldest connection of the busiest network and returns it. The set
// must not be empty.
func (s *Set[C]) Evict() C {
	c, _ := s.Oldest(s.Busiest())
	s.Remove(c)
	return c
}

// Len returns the number of connections.
func (s *Set[C]) Len() int { return len(s.conns) }

// Count returns the number of connections of one network.
func (s *Set[C]) Count(networkAddr netip.Addr) int {
	if n := s.networks[networkAddr]; n != nil {
		return n.queue.Len()
	}
	return 0
}

// Oldest returns the oldest connection of one network. ok is false if it has none.
func (s *Set[C]) Oldest(networkAddr netip.Addr) (c C, ok bool) {
	if n := s.networks[networkAddr]; n != nil {
		return n.oldest().conn, true
	}
	return c, false
}

// Busiest returns the network that has the most connections. If several have the same
// number, it returns the one with the oldest connection. The set must not be empty.
func (s *Set[C]) Busiest() netip.Addr { return s.ranking[0].addr }

// All returns the connections in no particular order.
func (s *Set[C]) All() iter.Seq[C] { return maps.Keys(s.conns) }

// ranking is a heap of networks, the busiest first.
type ranking[C comparable] []*network[C]

func (r ranking[C]) Len() int { return len(r) }

func (r ranking[C]) Less(i, j int) bool {
	a, b := r[i], r[j]
	if a.queue.Len() != b.queue.Len() {
		return a.queue.Len() > b.queue.Len()
	}
	return a.oldest().seq < b.oldest().seq
}

func (r ranking[C]) Swap(i, j int) {
	r[i], r[j] = r[j], r[i]
	r[i].rank, r[j].rank = i, j
}

func (r *ranking[C]) Push(x any) {
	n := x.(*network[C])
	n.rank = len(*r)
	*r = append(*r, n)
}

func (r *ranking[C]) Pop() any {
	last := len(*r) - 1
	n := (*r)[last]
	(*r)[last] = nil
	*r = (*r)[:last]
	return n
}
