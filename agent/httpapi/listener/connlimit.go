package listener

import (
	"net"
	"net/netip"
	"sync"

	"lictor/internal/connlimit"
	"lictor/internal/peercred"
)

// connLimit counts open connections, in total and by client address.
type connLimit struct {
	mu        sync.Mutex         // guards the fields below
	perClient int                // 0 or less: no limit
	total     int                // the limit for all clients together
	open      map[netip.Addr]int // open connections by client address
	openTotal int                // open connections of all clients
}

func newConnLimit(perClient, total int) *connLimit {
	return &connLimit{perClient: perClient, total: total, open: map[netip.Addr]int{}}
}

func (l *connLimit) setPerClient(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.perClient = n
}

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
func (l *connLimit) admit(addr netip.Addr, onThisMachine bool, extra int) (done func(), ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	total := l.total + extra
	if !onThisMachine {
		total -= l.total / 8
	}
	totalReached := l.openTotal >= total
	clientReached := addr.IsValid() && l.perClient > 0 && l.open[addr] >= l.perClient+extra
	if totalReached || clientReached {
		return nil, false
	}
	l.openTotal++
	l.open[addr]++
	return sync.OnceFunc(func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.openTotal--
		l.open[addr]--
		if l.open[addr] == 0 {
			delete(l.open, addr)
		}
	}), true
}

// count returns how many connections are open.
func (l *connLimit) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.openTotal
}
