package rpc

import "net"

// Open is the number of open connections, as in the metric rpc.open.
type Open struct{ Plaintext, Unverified, Verified int }

func (s *Server) Open() Open { return s.counters.opens() }
func (p *Pool) Open() Open   { return p.counters.opens() }

func (l *trafficCounters) opens() Open {
	l.mu.Lock()
	defer l.mu.Unlock()
	return Open{l.open[kindPlaintext], l.open[kindUnverified], l.open[kindVerified]}
}

// SlowDialWait exports slowDialWait.
const SlowDialWait = slowDialWait

// Stats has the numbers of what is open now, and of all connections that have come so far.
type Stats struct {
	Conns, Pending, Streams int
	Accepted                uint64
}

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

// CloseSessions ends all connections of the pool, with their calls.
func (p *Pool) CloseSessions() { p.retireIf(func(s *session) bool { s.close(); return true }) }

// CallOn makes one call on a connection from Dial, and leaves it open.
func CallOn(conn net.Conn, method string, args, reply any) error {
	w := getWire(conn)
	defer w.release()
	return w.exchange(conn, method, 1, nil, args, ShortBody, reply, nil)
}
