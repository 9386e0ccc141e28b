package gossip

import (
	"net"
	"net/netip"
	"slices"
	"sync"

	"lictor/internal/connlimit"
)

// This file decides which incoming TCP streams the link, memberlist's transport, accepts. Any host can connect to the gossip port,
// so the link checks the address and limits the open streams before it reads from them.

// maxStreams limits the open incoming streams of members, and separately those of all other addresses. A stream lasts
// for one exchange, for which memberlist allows 10 s. Pools of thousands of members need far fewer streams. At the
// limit, a new stream evicts the oldest stream of the busiest address.
const maxStreams = 1024

const (
	reasonNotAllowed     = "its address is not in serf_lan_allowed_cidrs / serf_wan_allowed_cidrs"
	reasonTooManyStreams = "too many gossip streams are open"
)

// permits reports whether addr is in one of the allowed networks. If none are configured, every address is permitted.
func (l *link) permits(addr netip.Addr) bool {
	return len(l.allowed) == 0 || slices.ContainsFunc(l.allowed, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// quotaAddr returns the address under which limits count a peer, and whether the peer is a member. A member counts
// under its full address, because a whole datacenter may share one IPv6 network. Other peers count under their network.
func (l *link) quotaAddr(addr netip.Addr) (countedAddr netip.Addr, isMember bool) {
	_, isMember = l.index.memberAt(addr)
	if isMember {
		return addr, true
	}
	return connlimit.Network(addr), false
}

// admit registers an incoming stream. It returns nil if the address may not connect. If there are too many streams, it
// evicts another stream.
func (l *link) admit(c net.Conn) *stream {
	addr := connlimit.AddrPort(c.RemoteAddr()).Addr()
	if !l.permits(addr) {
		c.Close()
		l.logRefusedStream(c, reasonNotAllowed)
		return nil
	}
	countedAddr, isMember := l.quotaAddr(addr)
	openStreams := &l.nonMemberStreams
	if isMember {
		openStreams = &l.memberStreams
	}
	counted := &countedConn{Conn: c}
	counted.done = sync.OnceFunc(func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		openStreams.Remove(counted)
	})
	l.mu.Lock()
	openStreams.Add(countedAddr, counted)
	var evicted *countedConn
	if openStreams.Len() > maxStreams {
		evicted = openStreams.Evict()
	}
	l.mu.Unlock()
	if evicted != nil {
		evicted.Close()
		l.logRefusedStream(evicted, reasonTooManyStreams)
	}
	return newStream(l, counted, quotaKey{countedAddr, isMember}, incomingStream)
}

func (l *link) logRefusedStream(c net.Conn, reason string) {
	if l.limit.Allow(reason, c.RemoteAddr().String()) {
		l.log.Warn("gossip stream refused", "peer", c.RemoteAddr(), "reason", reason)
	}
}

// countedConn is a connection that calls done when it is closed.
type countedConn struct {
	net.Conn
	done func()
}

func (c *countedConn) Close() error {
	defer c.done()
	return c.Conn.Close()
}
