package server

import (
	"net/netip"

	"lictor/rpc/wire"
)

// This file says how much memory a server gives to a request. Unlike the HTTP API, the server cannot let a request wait for memory:
// its unread bytes would hold up all other calls of the session. So the server discards the request, and the caller's router waits.

// unreservedLookupBytes is the memory that a token lookup may use without being counted. It is enough for the longest secret that an agent looks up.
const unreservedLookupBytes = 32 << 10

// budgetAddr returns the address to which Limits.PeerMemory applies. It is the zero Addr without that limit, and for servers of this
// datacenter, because they forward the requests of many agents.
func (sc *serverConn) budgetAddr(p Peer) netip.Addr {
	if sc.s.limits().PeerMemory == 0 || p.Classes()&wire.AllowServer != 0 {
		return netip.Addr{}
	}
	return sc.ip
}
