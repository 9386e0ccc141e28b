package server

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/hashicorp/go-metrics"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/tlsutil"
)

// This file decides which connections a server keeps when it reaches a limit.
//
// Each admitted connection belongs to one peerGroup, and is counted against the limits there: it holds a slot in that
// group. At first the remote address decides the group. The connection changes its group if the handshake proves, or
// disproves, that the peer is a server.
//
// A connection is pending until it has sent a request. Limits.MaxPending limits the pending connections of each group, and
// Limits.MaxConns the connections of all groups together, except groupCandidates. At either limit, the server tries to make room
// for the new connection: it chooses a group, and evicts the oldest connection of the address that has the most connections there.
// An address with few connections may be protected (see protectedPending and protectedConns). If no connection may be evicted:
//
//   - At MaxPending, the new connection is admitted anyway, so that many honest agents can connect at the same moment.
//   - At MaxConns, the new connection is refused, unless it qualifies for groupCandidates.
//
// The connections also count in Config.Conns, which the agent's other ports share. There, an unknown peer is treated like a caller of
// the HTTP API, and members and servers displace such callers.

// peerGroup classifies a connection by its peer. At Limits.MaxConns, it decides which connections a new connection may evict (see
// chooseVictimLocked). The first three groups are in the order of rising priority. groupCandidates is outside that order.
type peerGroup int

const (
	groupUnknown peerGroup = iota // gossip knows no member at the address
	groupMembers                  // may evict groupUnknown
	groupServers                  // servers of any datacenter; may evict groupUnknown and groupMembers
	// groupCandidates has connections that got no regular slot, but may come from servers that gossip does not know yet.
	// After the handshake, each of them must get a slot in another group.
	groupCandidates
	numGroups
)

// groupConns holds the connections of one group. Server.mu guards the sets.
type groupConns struct {
	all        connlimit.Set[*serverConn]
	pending    connlimit.Set[*serverConn] // the subset of all that has not sent a request yet
	handshakes handshakePermits
}

const (
	// protectedConns is how many established connections an address may keep at Limits.MaxConns. An honest agent needs fewer.
	// A connection of a higher group can still evict them.
	protectedConns = 16
	// protectedPending is how many pending connections an address may keep at Limits.MaxPending.
	protectedPending = 4
	// noneProtected lets oldestOfBusiest choose a connection of any address, however few connections the address has.
	noneProtected = 0
	// maxCandidates is the number of slots in groupCandidates. They do not count against Limits.MaxConns.
	maxCandidates = 64
)

// Reasons for refusing or closing a connection. They name the setting if there is one.
const (
	overPerClient  = "too many connections from this address (limits.rpc_max_conns_per_client)"
	overTotal      = "too many connections"
	overPending    = "too many connections that have not sent a request yet"
	overHandshakes = "too many TLS handshakes wait for a processor"
)

var limitOfReason = map[string]limit.Name{
	overPerClient: limit.RPCConnsPerClient, overTotal: limit.Connections,
	overPending: limit.RPCPendingConns, overHandshakes: limit.RPCHandshakes,
}

// isMember reports whether gossip knows a member at ip.
func (s *Server) isMember(ip netip.Addr) bool { return s.cfg.NameOf(ip) != "" }

func (s *Server) connsLocked() (conns []*serverConn) {
	for g := range numGroups {
		conns = slices.AppendSeq(conns, s.conns[g].all.All())
	}
	return conns
}

// establishedConns returns the connections that have completed their handshake, except those of joining agents.
func (s *Server) establishedConns() []*serverConn {
	s.mu.Lock()
	conns := s.connsLocked()
	s.mu.Unlock()
	return slices.DeleteFunc(conns, func(sc *serverConn) bool { return !sc.established() || sc.joining })
}

// admit registers a new connection. If a limit is reached, admit closes either an older connection or the new one. It returns
// nil if it has closed the new connection.
func (s *Server) admit(raw net.Conn) *serverConn {
	sc := &serverConn{s: s, raw: raw, ip: addrIP(raw.RemoteAddr()), gone: make(chan struct{}), evicted: make(chan struct{})}
	sc.member, sc.calls.Calls, sc.openStreams.Calls = s.isMember(sc.ip), s.cfg.Calls, s.openStreams
	roles := s.cfg.AddrRoles(sc.ip)
	isServer := roles.Has(tlsutil.RoleServer) || roles.Has(tlsutil.RoleRemoteServer)
	mayProveServer := roles == 0 && s.cfg.TLS != nil

	victim, reason := s.enterGroup(sc, sc.groupAs(isServer))
	foundNoSlot := victim == sc && reason == overTotal
	if foundNoSlot && mayProveServer {
		victim, reason = s.enterGroup(sc, groupCandidates)
	}
	s.evict(victim, reason)
	if victim == sc {
		return nil
	}
	metrics.IncrCounter([]string{"rpc", "accept_conn"}, 1)
	return sc
}

// groupAs returns the group that the connection belongs in, given whether its peer is a server.
func (sc *serverConn) groupAs(isServer bool) peerGroup {
	switch {
	case isServer:
		return groupServers
	case sc.member:
		return groupMembers
	}
	return groupUnknown
}

// regroup moves a connection to the group that matches the identity from its handshake. It returns false if the connection has
// been evicted, or gets no slot in that group.
func (s *Server) regroup(sc *serverConn) bool {
	provenGroup := sc.groupAs(sc.peer().isServer())
	s.mu.Lock()
	if sc.group == provenGroup {
		s.mu.Unlock()
		return true
	}
	wasEvicted := !s.removeLocked(sc)
	s.mu.Unlock()
	if wasEvicted {
		return false
	}
	sc.slot.Release()
	victim, reason := s.enterGroup(sc, provenGroup)
	s.evict(victim, reason)
	return victim != sc
}

// enterGroup counts a connection in Config.Conns, and then in group g. Its results are those of assignSlotLocked.
func (s *Server) enterGroup(sc *serverConn, g peerGroup) (victim *serverConn, reason string) {
	var err error
	switch g {
	case groupCandidates:
		sc.slot = nil // the agent reserves files for these
	case groupUnknown:
		sc.slot, err = s.cfg.Conns.Admit(sc.ip, func() { sc.raw.Close() })
	default:
		sc.slot = s.cfg.Conns.AdmitMember(sc.ip)
	}
	if err != nil {
		return sc, overTotal
	}
	s.mu.Lock()
	victim, reason = s.assignSlotLocked(sc, g)
	s.mu.Unlock()
	if victim == sc {
		sc.slot.Release()
	}
	return victim, reason
}

// evict closes a connection that has no slot, and logs the reason. It does nothing if sc is nil. evict must run only once for
// a connection, so only the goroutine that has removed or denied the slot may call it.
func (s *Server) evict(sc *serverConn, reason string) {
	if sc == nil {
		return
	}
	close(sc.evicted)
	sc.raw.Close()
	line := []any{"reason", reason}
	if reason == overTotal {
		fix := fmt.Sprintf("this server has room for %d: if they are its agents', %s", s.MaxConns(), MoreConnsAdvice)
		line = append(line, "fix", fix)
	}
	s.logRefusal(reason, sc.raw.RemoteAddr(), "connection refused", line...)
	s.report(limitOfReason[reason], sc)
}

// MoreConnsAdvice tells an operator how a server gets room for more connections.
const MoreConnsAdvice = "raise its limit of open files (LimitNOFILE in the systemd unit, or ulimit -n), or give it more memory"

// assignSlotLocked adds sc to group g as a pending connection. If a limit is reached, it returns the connection that the
// caller must evict, and the reason. The victim is sc itself if no other connection may be evicted.
func (s *Server) assignSlotLocked(sc *serverConn, g peerGroup) (victim *serverConn, reason string) {
	l, peers := s.limits(), &s.conns[g]
	total := s.conns[groupUnknown].all.Len() + s.conns[groupMembers].all.Len() + s.conns[groupServers].all.Len()
	switch {
	case l.MaxConnsPerClient > 0 && peers.all.Count(sc.ip) >= l.MaxConnsPerClient:
		// A local user on an agent's machine may hold connections open without sending anything. The agent must still be able
		// to connect, so a pending connection of the same address is evicted. If there is none, victim stays nil.
		victim, _ = peers.pending.Oldest(sc.ip)
		reason = overPerClient
	case g == groupCandidates:
		if peers.all.Len() >= maxCandidates {
			victim, reason = oldestOfBusiest(&peers.all, noneProtected), overTotal
		}
	case total >= s.MaxConns():
		victim, reason = s.chooseVictimLocked(g), overTotal
	case peers.pending.Len() >= l.MaxPending:
		// If every address is within its protected number, the connection is admitted beyond the limit.
		victim = oldestOfBusiest(&peers.pending, protectedPending)
		if victim != nil {
			reason = overPending
		}
	}
	limitReached := reason != ""
	if limitReached && victim == nil {
		return sc, reason
	}
	if victim != nil {
		s.removeLocked(victim)
	}
	sc.group = g
	peers.all.Add(sc.ip, sc)
	peers.pending.Add(sc.ip, sc)
	return victim, reason
}

// chooseVictimLocked returns the connection to evict for a new connection of group g at Limits.MaxConns. It returns nil if no
// connection may be evicted.
//
// Connections of unknown peers are evicted first, beginning with the pending ones. Apart from that, only a server may evict
// connections of another group.
func (s *Server) chooseVictimLocked(g peerGroup) *serverConn {
	switch {
	case s.conns[groupUnknown].pending.Len() > 0:
		return oldestOfBusiest(&s.conns[groupUnknown].pending, noneProtected)
	case g != groupUnknown && s.conns[groupUnknown].all.Len() > 0:
		return oldestOfBusiest(&s.conns[groupUnknown].all, noneProtected)
	case g != groupServers:
		return oldestOfBusiest(&s.conns[g].all, protectedConns)
	case s.conns[groupServers].all.Len() > s.MaxConns()/2:
		// An attacker with the gossip key can announce fake servers. Their connections must not take all slots.
		return oldestOfBusiest(&s.conns[groupServers].all, noneProtected)
	case s.conns[groupMembers].pending.Len() > 0:
		return oldestOfBusiest(&s.conns[groupMembers].pending, noneProtected)
	}
	return oldestOfBusiest(&s.conns[groupMembers].all, noneProtected)
}

// oldestOfBusiest returns the oldest connection of the address with the most connections. It returns nil if no address has
// more than the protected number.
func oldestOfBusiest(conns *connlimit.Set[*serverConn], protected int) *serverConn {
	if conns.Len() == 0 || conns.Count(conns.Busiest()) <= protected {
		return nil
	}
	oldest, _ := conns.Oldest(conns.Busiest())
	return oldest
}

// removeLocked removes a connection from its group. It returns false if the connection was removed before.
func (s *Server) removeLocked(sc *serverConn) bool {
	peers := &s.conns[sc.group]
	peers.pending.Remove(sc)
	return peers.all.Remove(sc)
}

// removeConn closes a connection and frees its slot. It runs when the handler of the connection returns.
func (s *Server) removeConn(sc *serverConn) {
	sc.raw.Close()
	sc.markRequested()
	sc.countClosed()
	sc.slot.Release()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removeLocked(sc)
	close(sc.gone)
}
