package rpc

import (
	"net/netip"
	"time"
)

// Counts has the numbers of connections with one peer, or with all, since the process
// started. A server counts the connections that it accepted, a pool those that it
// dialled.
type Counts struct {
	Plaintext  uint64
	Unverified uint64 // TLS, but the peer showed no certificate, or it was not verified
	Verified   uint64 // TLS with a verified peer
	Refused    uint64 // refused by either end because of encryption or identity
	// Probes counts the connections of package probe, including the refused ones. The other fields do not count them.
	Probes uint64

	LastPlaintext time.Time // zero if there was no plaintext connection
}

// Open has the numbers of open connections, as in the metric rpc.open.
type Open struct{ Plaintext, Unverified, Verified int }

// Traffic has the counts of a server or a pool.
type Traffic struct {
	Since time.Time // when counting began
	Total Counts
	Open  Open
	// Peers has the counts by address. The number of peers is limited; Total also counts the peers that are missing here.
	//
	// One host may own a whole IPv6 /64 network. So the addresses of such a network share one entry, except the addresses of
	// gossip members. The shared entry is listed under the address that has connected last.
	Peers map[netip.Addr]Counts
}

// Trouble describes a fault by the last failure of a connection with a peer that had to do with
// encryption or identity.
type Trouble struct {
	Peer   netip.Addr
	Name   string // node name, or "" if it is unknown
	Reason string
	Fix    string // what to change, or "" if it is unknown
	Time   time.Time
	Count  int // number of failures in a row that had the same tlsutil.Kind
	// Over means that Reason is outdated, for one of these causes:
	//   - A later connection with the peer has worked. If the failure was about a role, a connection for ordinary calls is not
	//     enough, because other roles may make such calls too.
	//   - For a pool: the peer accepts no TCP connection any more, so encryption is not why it cannot be reached.
	//   - For a server: the failure was only a test by a probe.
	//   - The failures have stopped.
	Over bool
	// Lasting reports whether the failures have recurred for some seconds. A probe or a change of settings does not do that.
	Lasting bool
}
