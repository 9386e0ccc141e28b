package rpc

import (
	"net/netip"
	"slices"
	"time"

	"lictor/tlsutil"
)

// Counts has the numbers of connections with one peer, or with all, since the process
// started. A Server counts the connections that it accepted, a Pool those that it
// dialled.
type Counts struct {
	Plaintext  uint64
	Unverified uint64 // TLS, but the peer showed no certificate, or it was not verified
	Verified   uint64 // TLS with a verified peer
	Refused    uint64 // refused by either end because of encryption or identity
	// Probes counts the connections of Probe, including the refused ones. The other fields do not count them.
	Probes uint64

	LastPlaintext time.Time // zero if there was no plaintext connection
}

// Traffic has the counts of a Server or a Pool.
type Traffic struct {
	Since time.Time // when counting began
	Total Counts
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
	//     enough, because other roles may make such calls too (see faultScope).
	//   - For a Pool: the peer accepts no TCP connection any more, so encryption is not why it cannot be reached.
	//   - For a Server: the failure was only a test by Probe.
	//   - The failures have stopped.
	Over bool
	// Lasting reports whether the failures have recurred for some seconds. A Probe or a change of settings does not do that.
	Lasting bool
}

// Traffic returns a copy of the counts of accepted connections.
func (s *Server) Traffic() Traffic { return s.counters.traffic() }

// Traffic returns a copy of the counts of dialled connections.
func (p *Pool) Traffic() Traffic { return p.counters.traffic() }

// Measure sets the gauge rpc.open for the accepted connections. Call it regularly if a sink of the metrics forgets old values.
func (s *Server) Measure() { s.counters.measure() }

// Measure is like Server.Measure, for the dialled connections.
func (p *Pool) Measure() { p.counters.measure() }

// WithoutPostQuantum returns the addresses of the peers with an open TLS connection whose key exchange is not post-quantum. It
// ignores plaintext connections.
func (s *Server) WithoutPostQuantum() []netip.Addr {
	var out []netip.Addr
	for _, sc := range s.establishedConns() {
		if cs := sc.tlsState(); cs != nil && !tlsutil.IsPostQuantum(cs) {
			out = append(out, sc.ip)
		}
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return slices.Compact(out)
}

// Troubles returns the last fault of each peer that connected, the latest first. The
// number of peers is limited.
func (s *Server) Troubles() []Trouble { return s.counters.listFaults() }

// Troubles returns the last fault of each server that was dialled, the latest first.
func (p *Pool) Troubles() []Trouble { return p.counters.listFaults() }
