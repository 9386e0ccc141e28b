package rpc

const FreeBytes = freeBytes

// Open is the number of open connections, as in the metric rpc.open.
type Open struct{ Plaintext, Unverified, Verified int }

func (s *Server) Open() Open { return s.ledger.opens() }
func (p *Pool) Open() Open   { return p.ledger.opens() }

func (l *ledger) opens() Open {
	l.mu.Lock()
	defer l.mu.Unlock()
	return Open{l.open[kindPlaintext], l.open[kindUnverified], l.open[kindVerified]}
}

// DialPatience exports dialPatience.
const DialPatience = dialPatience

// Stats has the numbers of what is open now, and of all connections that have come so far.
type Stats struct {
	Conns, Pending, Streams int
	Accepted                uint64
}

func (s *Server) Stats() Stats {
	all := s.Traffic().Total
	s.mu.Lock()
	defer s.mu.Unlock()
	return Stats{
		Conns: len(s.connsLocked()), Pending: s.members.pending.Len() + s.strangers.pending.Len(), Streams: s.streams,
		Accepted: all.Plaintext + all.Unverified + all.Verified + all.Refused + all.Probes,
	}
}
