package rpc

import (
	"net"
	"net/netip"
	"slices"

	"github.com/hashicorp/go-metrics"

	"lictor/connlimit"
	"lictor/rpc/wire"
)

// This file decides which connections and streams a server keeps.
//
// A connection that has not sent a request yet is pending. Limits.MaxPending limits the
// pending connections, Limits.MaxConns all of them. If a limit is reached, a new
// connection is accepted, and the oldest connection of the busiest address is closed.
// Members, whose addresses are known from gossip, have their own places for pending
// connections. If there are too many connections in all, those of strangers are closed
// first.

// crowd holds the connections of members, or those of strangers.
type crowd struct {
	all     connlimit.Set[*serverConn]
	pending connlimit.Set[*serverConn] // of all, those that have not sent a request yet
}

// fewConns is the number of connections that an address may keep once they have sent a
// request, even if there are too many in all. An honest agent needs fewer. There is one
// exception: any connection of a stranger may be closed for a member's.
const fewConns = 16

// Reasons for refusing or closing a connection. They name the setting if there is one.
const (
	overPerClient = "too many connections from this address (limits.rpc_max_conns_per_client)"
	overTotal     = "too many connections"
	overPending   = "too many connections that have not sent a request yet"
)

// countedBy returns the address by which connections from ip are counted, and whether it
// is a member's. A member counts by its full address, because a whole datacenter may
// share one IPv6 network.
func (s *Server) countedBy(ip netip.Addr) (from netip.Addr, member bool) {
	if s.cfg.NameOf(ip) != "" {
		return ip, true
	}
	return connlimit.Network(ip), false
}

// crowdLocked returns the crowd that a connection belongs to.
func (s *Server) crowdLocked(sc *serverConn) *crowd {
	if sc.member {
		return &s.members
	}
	return &s.strangers
}

func (s *Server) connsLocked() []*serverConn {
	return slices.AppendSeq(slices.Collect(s.members.all.All()), s.strangers.all.All())
}

// establishedConns returns the connections whose handshake has ended, without those of agents that join.
func (s *Server) establishedConns() []*serverConn {
	s.mu.Lock()
	conns := s.connsLocked()
	s.mu.Unlock()
	return slices.DeleteFunc(conns, func(sc *serverConn) bool { return !sc.established() || sc.joining })
}

// admit registers a new connection. If that exceeds a limit, it closes another
// connection, or the new one. It returns nil if it has closed the new one.
func (s *Server) admit(raw net.Conn) *serverConn {
	sc := &serverConn{s: s, raw: raw, ip: addrIP(raw.RemoteAddr()), gone: make(chan struct{})}
	sc.from, sc.member = s.countedBy(sc.ip)
	out, reason := s.place(sc)
	if out != nil {
		out.evicted.Store(true)
		out.raw.Close()
		s.refused(reason, out.raw.RemoteAddr(), "connection refused", "reason", reason)
	}
	if out == sc {
		return nil
	}
	metrics.IncrCounter([]string{"rpc", "accept_conn"}, 1)
	return sc
}

// place registers a new connection. If a limit is reached, it returns the connection to
// close and the reason. That is the new connection itself if no other may be closed.
func (s *Server) place(sc *serverConn) (out *serverConn, reason string) {
	l := s.limits()
	s.mu.Lock()
	defer s.mu.Unlock()
	peers := s.crowdLocked(sc)
	switch {
	case l.MaxConnsPerClient > 0 && peers.all.Count(sc.from) >= l.MaxConnsPerClient:
		// A user on the agent's machine may hold silent connections. The agent must still
		// get in.
		out, _ = peers.pending.Oldest(sc.from)
		reason = overPerClient
	case s.members.all.Len()+s.strangers.all.Len() >= l.MaxConns:
		out = s.spareLocked(sc)
		reason = overTotal
	case peers.pending.Len() >= l.MaxPending:
		out, _ = peers.pending.Oldest(peers.pending.Busiest())
		reason = overPending
	}
	if out == nil && reason != "" {
		return sc, reason
	}
	if out != nil {
		s.removeLocked(out)
	}
	peers.all.Add(sc.from, sc)
	peers.pending.Add(sc.from, sc)
	return out, reason
}

// spareLocked returns the connection to close for a new one when there are too many in
// all, or nil if there is none. It chooses strangers first.
func (s *Server) spareLocked(sc *serverConn) *serverConn {
	from, few := &s.crowdLocked(sc).all, fewConns
	switch {
	case s.strangers.pending.Len() > 0:
		from, few = &s.strangers.pending, 0
	case sc.member && s.strangers.all.Len() > 0:
		from, few = &s.strangers.all, 0
	case from.Len() == 0:
		return nil
	}
	busiest := from.Busiest()
	if from.Count(busiest) <= few {
		return nil
	}
	out, _ := from.Oldest(busiest)
	return out
}

// removeLocked removes a connection from its crowd. It may be called more than once.
func (s *Server) removeLocked(sc *serverConn) {
	crowd := s.crowdLocked(sc)
	crowd.all.Remove(sc)
	crowd.pending.Remove(sc)
}

// forget closes a connection and removes it when its handler returns.
func (s *Server) forget(sc *serverConn) {
	sc.raw.Close()
	sc.known()
	sc.countOut()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removeLocked(sc)
	close(sc.gone)
}

// openStream counts a new stream. It returns false if there are too many.
func (s *Server) openStream(sc *serverConn, session *mux, l *Limits) bool {
	most := l.MaxTotalStreams
	if _, member := s.countedBy(sc.ip); !member { // it may have joined since it connected
		most -= most / 4
	}
	server := sc.peer().Classes()&wire.AllowServers != 0 // servers must always reach each other
	s.mu.Lock()
	defer s.mu.Unlock()
	if session.NumStreams() > l.MaxStreams || s.streamsFrom[sc.from] >= l.MaxStreamsPerClient || s.streams >= most && !server {
		return false
	}
	s.streams++
	s.streamsFrom[sc.from]++
	return true
}

func (s *Server) closeStream(sc *serverConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams--
	if s.streamsFrom[sc.from]--; s.streamsFrom[sc.from] == 0 {
		delete(s.streamsFrom, sc.from)
	}
}
