package client

// SlowDialWait exports slowDialWait.
const SlowDialWait = slowDialWait

// CloseSessions ends all connections of the pool, with their calls.
func (p *Pool) CloseSessions() { p.retireIf(func(s *session) bool { s.close(); return true }) }
