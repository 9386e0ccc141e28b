package listener

import (
	"bytes"
	"fmt"
	"sync"

	"lictor/internal/limit"
	"lictor/rpc"
)

// This file limits the memory of request headers that are still arriving. net/http reads a whole header before any handler runs, so the
// connection itself counts the bytes. If the memory budget has no room for them, the read fails and the connection ends.

// maxHeaderBytes is the default limit on the size of a request header, as in Consul.
const maxHeaderBytes = 1 << 20

// freeHeader is how many bytes of a header are not counted. Nearly all headers are smaller.
const freeHeader = 64 << 10

// textGrowth is how much memory a header can take when it is split into lines, parameters and the parts of a path, in multiples
// of its size.
const textGrowth = 16

// HeaderCost returns the memory that is counted for a header of n bytes. It is never more than for a header of the default limit.
func HeaderCost(n int) int64 { return textGrowth * int64(min(max(0, n-freeHeader), maxHeaderBytes)) }

// headerMeter counts the memory of request headers on a connection. These are the bytes that arrive while no handler runs. A
// handler counts the memory of its request itself.
type headerMeter struct {
	maxBytes int
	onLimit  limit.Reporter

	mu       sync.Mutex // guards the fields below
	reserved rpc.Reservation
	bytes    int
	handlers int
	// refusal is the first error of add. All later reads fail with it too, because the refused bytes are lost. Otherwise net/http, which
	// ignores some read errors, could serve a request in which bytes are missing.
	refusal error
	// http2 is true for HTTP/2. There, a body can arrive before its handler has begun, and is counted like a header. So add counts the
	// plain size of the bytes, without textGrowth.
	http2 bool
}

func (g *Group) newHeaderMeter() *headerMeter {
	return &headerMeter{
		maxBytes: g.cfg.MaxHeaderBytes, reserved: rpc.Reservation{Budget: g.cfg.Memory, Use: rpc.ForLasting}, onLimit: g.cfg.OnLimit,
	}
}

// add counts n bytes that have arrived, unless a handler runs. It returns an error if there is no memory for them.
func (m *headerMeter) add(n int) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.refusal != nil || m.handlers > 0 || n <= 0 {
		return m.refusal
	}
	m.bytes += n
	cost := HeaderCost(m.bytes)
	if m.http2 {
		cost /= textGrowth
	}
	m.refusal = m.reserved.Cover(cost)
	m.onLimit.Failed(m.refusal)
	return m.refusal
}

// setProtocol records the protocol that the TLS handshake has chosen.
func (m *headerMeter) setProtocol(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.http2 = name == "h2"
}

// addHandlers adds n to the number of running handlers, and releases the counted memory.
func (m *headerMeter) addHandlers(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.handlers += n
	m.bytes = 0
	m.reserved.Release()
}

// close releases the memory of an unfinished header. net/http tells no handler of a header that exceeds maxBytes, and closes the
// connection, so close reports that.
func (m *headerMeter) close() {
	m.mu.Lock()
	exceeded := m.bytes > m.maxBytes
	m.mu.Unlock()
	if exceeded {
		m.onLimit.Refused(limit.HeaderSize, nil)
	}
	m.release()
}

// release releases the counted memory.
func (m *headerMeter) release() { m.addHandlers(0) }

// headerRefusal begins the answer of package net/http to a header that is too large.
var headerRefusal = []byte("HTTP/1.1 431 ")

// Write appends advice to an answer that begins with headerRefusal. It passes all other data through.
func (c *Conn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	isPlainHTTP := c.listener != nil
	if err == nil && isPlainHTTP && bytes.HasPrefix(p, headerRefusal) {
		_, err = fmt.Fprintf(c.Conn, ": at most %d bytes. To allow more, set http_config.max_header_bytes "+
			"in the configuration of this agent.\n", c.listener.group.cfg.MaxHeaderBytes)
	}
	return n, err
}
