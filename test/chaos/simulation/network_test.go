package simulation

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"lictor/test/harness/memnet"
)

// network gives the connections of memnet their delays, which are their only faults. A lost packet delays a message until it is sent
// again, a partition until it heals or for ever, and messages overtake each other on different connections. A message still arrives
// when its sender has given up, or has crashed. Writes never block.
type network struct {
	dice dice

	mu    sync.Mutex // guards rules
	rules []*rule
}

// rule returns by how much a fault delays a message that is sent now.
type rule func(from, to *server, size int) time.Duration

// forever is the delay of a message that never arrives. Nothing that follows it on its connection does.
const forever = memnet.Never

// impose applies a rule, and returns when its time is over.
func (n *network) impose(length time.Duration, r rule) {
	n.mu.Lock()
	n.rules = append(n.rules, &r)
	n.mu.Unlock()
	time.Sleep(length)
	n.mu.Lock()
	n.rules = slices.DeleteFunc(n.rules, func(other *rule) bool { return other == &r })
	n.mu.Unlock()
}

func (n *network) delay(from, to *server, size int) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	delay := 100*time.Microsecond + time.Duration(n.dice.Int64N(int64(time.Millisecond)))
	for _, r := range n.rules {
		delay = max(delay, (*r)(from, to, size))
	}
	return delay
}

// connect returns the two ends of a new connection.
func (n *network) connect(a, b *process) (atA, atB net.Conn) {
	near, far := memnet.Pipe(n.end(a, b), n.end(b, a))
	return ownedBy(a, near), ownedBy(b, far)
}

func (n *network) end(owner, peer *process) memnet.End {
	return memnet.End{Addr: address(owner.server.addr), Delay: func(size int) time.Duration {
		if owner.mount.lostPower.Load() { // nothing tells the peer that the process is gone
			return forever
		}
		return n.delay(owner.server, peer.server, size)
	}}
}

// conn is the end of a connection that belongs to a process. When the process ends, it is closed, as the kernel does.
type conn struct {
	net.Conn
	owner   *process
	release func() bool // keeps the end of the process from closing it
}

func ownedBy(p *process, c net.Conn) *conn {
	return &conn{c, p, context.AfterFunc(p.life, func() { c.Close() })}
}

func (c *conn) Write(b []byte) (int, error) {
	if !c.owner.alive() {
		return 0, net.ErrClosed
	}
	return c.Conn.Write(b)
}

func (c *conn) Close() error {
	c.release()
	return c.Conn.Close()
}

type address string

func (a address) Network() string { return "simulated" }
func (a address) String() string  { return string(a) }
