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
