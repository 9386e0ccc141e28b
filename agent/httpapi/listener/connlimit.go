package listener

import (
	"net"
	"net/netip"
	"sync"
	"sync/atomic"

	"lictor/internal/connlimit"
	"lictor/internal/peercred"
)

// connLimit limits open connections, in total and by client address.
type connLimit struct {
	perClient atomic.Int64 // 0 or less: no limit
	total     int64        // the limit for all clients together
	open      connlimit.Counter
}

func newConnLimit(perClient, total int) *connLimit {
	l := &connLimit{total: int64(total)}
	l.setPerClient(perClient)
	return l
}

func (l *connLimit) setPerClient(n int) { l.perClient.Store(int64(n)) }

// OperatorConns is how many connections operators on this machine may have beyond every limit, so that nobody can lock them out.
const OperatorConns = 16

// admitConn is like admit, for an accepted connection. An operator on this machine may exceed the limits by OperatorConns.
func (l *connLimit) admitConn(c net.Conn) (done func(), ok bool) {
	addr := connlimit.AddrPort(c.RemoteAddr()).Addr()
	// The peer of a unix socket has no valid address.
	onThisMachine := !addr.IsValid() || addr.IsLoopback() || addr == connlimit.AddrPort(c.LocalAddr()).Addr()
	done, ok = l.admit(addr, onThisMachine, 0)
	if !ok && onThisMachine && peercred.Identify(c).Operator {
		done, ok = l.admit(addr, onThisMachine, OperatorConns)
	}
	return done, ok
}

// StreamsPerConn is how many HTTP/2 requests a client may run at once for each connection
// that it may have. A connection could carry 250 requests, and each needs about as much memory as
// a connection.
const StreamsPerConn = 10

// admit counts a new connection. It returns false if there are too many; otherwise, the caller must call done when the connection ends.
// An eighth of the total is reserved for connections from this machine. extra is added to both limits.
func (l *connLimit) admit(addr netip.Addr, onThisMachine bool, extra int64) (done func(), ok bool) {
	perClient, total := l.perClient.Load(), l.total+extra
	if !onThisMachine {
		total -= l.total / 8
	}
	hasRoom := func(open connlimit.Usage) bool {
		totalReached := open.Total >= total
		clientReached := addr.IsValid() && perClient > 0 && open.ByAddr >= perClient+extra
		return !totalReached && !clientReached
	}
	if !l.open.TryAdd(addr, 1, hasRoom) {
		return nil, false
	}
	return sync.OnceFunc(func() { l.open.Release(addr, 1) }), true
}
