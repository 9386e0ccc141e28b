package httpapi

import (
	"bytes"
	"fmt"
	"net"
	"sync"

	"lictor/connlimit"
	"lictor/rpc"
)

// maxHeaderBytes is the largest header of a request, as in Consul.
const maxHeaderBytes = 1 << 20

// freeHeader is how many bytes of a header are not counted. Nearly all headers are smaller.
const freeHeader = 64 << 10

// arrivals counts the bytes that arrive on a connection while no handler runs, which are those of
// headers. A handler counts the memory of its request itself.
type arrivals struct {
	mu       sync.Mutex // guards the fields below
	held     rpc.Reservation
	bytes    int
	handlers int
}

func (a *API) newArrivals(c net.Conn) *arrivals {
	return &arrivals{held: rpc.Reservation{Budget: a.memory.bodies, Peer: account(connlimit.AddrPort(c.RemoteAddr()).Addr())}}
}

// add returns an error if there is no memory for n more bytes.
func (a *arrivals) add(n int) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.handlers > 0 || n <= 0 {
		return nil
	}
	if a.bytes += n; a.bytes <= freeHeader {
		return nil
	}
	return a.held.Cover(int64(min(a.bytes, maxHeaderBytes)))
}

// handling adds n to the number of handlers that run.
func (a *arrivals) handling(n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.handlers += n
	a.bytes = 0
	a.held.Release()
}

// headerRefusal begins the answer of package net/http to a header that is too large.
var headerRefusal = []byte("HTTP/1.1 431 ")

// Write adds to that answer what to do.
func (c *countedConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err == nil && c.home != nil && bytes.HasPrefix(p, headerRefusal) {
		_, err = fmt.Fprintf(c.Conn, ": at most %d bytes. To allow more, set http_config.max_header_bytes in the configuration of this agent.\n", c.home.api.cfg.MaxHeaderBytes)
	}
	return n, err
}
