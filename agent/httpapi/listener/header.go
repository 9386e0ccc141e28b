package listener

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"sync"

	"lictor/internal/connlimit"
	"lictor/rpc"
)

// maxHeaderBytes is the largest header of a request, as in Consul.
const maxHeaderBytes = 1 << 20

// freeHeader is how many bytes of a header are not counted. Nearly all headers are smaller.
const freeHeader = 64 << 10

// headerMeter counts the memory of request headers on a connection. These are the bytes that arrive while no handler runs. A
// handler counts the memory of its request itself.
type headerMeter struct {
	mu       sync.Mutex // guards the fields below
	held     rpc.Reservation
	bytes    int
	handlers int
}

func (g *Group) newHeaderMeter(c net.Conn) *headerMeter {
	return &headerMeter{held: rpc.Reservation{Budget: g.cfg.HeaderMemory, Peer: BudgetAddr(connlimit.AddrPort(c.RemoteAddr()).Addr())}}
}

// add counts n bytes that have arrived, unless a handler runs. It returns an error if there is no memory for them.
func (m *headerMeter) add(n int) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.handlers > 0 || n <= 0 {
		return nil
	}
	m.bytes += n
	if m.bytes <= freeHeader {
		return nil
	}
	return m.held.Cover(int64(min(m.bytes, maxHeaderBytes)))
}

// handling adds n to the number of running handlers, and releases the counted memory.
func (m *headerMeter) handling(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.handlers += n
	m.bytes = 0
	m.held.Release()
}

// headerRefusal begins the answer of package net/http to a header that is too large.
var headerRefusal = []byte("HTTP/1.1 431 ")

// Write appends advice to the answer headerRefusal. It passes all other data through.
func (c *Conn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err == nil && c.listener != nil && bytes.HasPrefix(p, headerRefusal) {
		_, err = fmt.Fprintf(c.Conn, ": at most %d bytes. To allow more, set http_config.max_header_bytes "+
			"in the configuration of this agent.\n", c.listener.group.cfg.MaxHeaderBytes)
	}
	return n, err
}

// BudgetAddr returns the address under which the memory of a client is counted.
func BudgetAddr(client netip.Addr) netip.Addr {
	if client.IsLoopback() {
		return netip.IPv6Loopback() // a local user can use millions of loopback addresses
	}
	return client
}
