package server

import (
	"net/netip"
	"slices"

	"lictor/rpc"
	"lictor/tlsutil"
)

// This file reports on the connections that the server has accepted.

// Traffic returns a copy of the counts of accepted connections.
func (s *Server) Traffic() rpc.Traffic { return s.counters.Traffic() }

// Troubles returns the last fault of each peer that connected, the latest first. The
// number of peers is limited.
func (s *Server) Troubles() []rpc.Trouble { return s.counters.Troubles() }

// Measure sets the gauge rpc.open for the accepted connections. Call it regularly if a sink of the metrics forgets old values.
func (s *Server) Measure() { s.counters.Measure() }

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

// Stats has the numbers of what is open now, and of all connections that have come so far.
type Stats struct {
	Conns, Pending, Streams int
	Accepted                uint64
}

// Stats returns the current numbers.
func (s *Server) Stats() Stats {
	all := s.Traffic().Total
	s.mu.Lock()
	defer s.mu.Unlock()
	pending := 0
	for g := range numGroups {
		pending += s.conns[g].pending.Len()
	}
	return Stats{
		Conns: len(s.connsLocked()), Pending: pending, Streams: int(s.streams.Total()),
		Accepted: all.Plaintext + all.Unverified + all.Verified + all.Refused + all.Probes,
	}
}
