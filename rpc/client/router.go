package client

import (
	"context"
	"slices"
	"sync"
	"time"
)

// This file has what a pool and its router tell each other. The pool finds out how the connections to servers are, and the router
// decides where calls go.

// Router is what a Pool needs of the part that chooses servers for its calls. Package route implements it. The pool holds no lock
// while it calls these methods.
type Router interface {
	// Servers returns the servers of dc. The first one is in use.
	Servers(dc string) []Target
	// ServerAppeared returns a channel that is closed when a list next gets a new server, or a silent connection answers.
	ServerAppeared() <-chan struct{}
	// Demote makes calls try t last.
	Demote(t Target)
	// FailOver decides what happens to the calls on a silent connection. It may block until the silence has ended.
	FailOver(Silence)
	// ReturnTo is called when a silent connection to t answers after all.
	ReturnTo(t Target)
}

// Pinger tests servers without a TLS handshake.
type Pinger interface {
	// Ping reports whether the server of the local datacenter with this node name answers within about half a second.
	Ping(server string) bool
	// PingOverTCP is like Ping, for networks that drop UDP. It costs the server more than Ping, but far less than a handshake.
	PingOverTCP(server string) bool
}

// routing has the arguments of SetRouter.
type routing struct {
	Router
	gossip Pinger
}

// SetRouter replaces the pool's router. Without one, calls stay on a silent connection. gossip lets a client agent of a large cluster
// find out without a handshake whether a server is worth one. Both may be nil.
func (p *Pool) SetRouter(r Router, gossip Pinger) {
	if r == nil {
		p.router.Store(nil)
		return
	}
	p.router.Store(&routing{r, gossip})
}

// Silence is a ping or a dial that has had no answer in time. It lasts until the server answers, or the connection ends. After that,
// MoveSafeCalls and Abandon do nothing.
type Silence struct {
	monitor *livenessMonitor
	check   *livenessCheck
}

// Server returns the server that is silent.
func (s Silence) Server() Target { return s.monitor.target }

// Context returns a context that ends with the silence.
func (s Silence) Context() context.Context { return s.check.ctx }

// Duration returns the time since the ping was sent, or the dial began.
func (s Silence) Duration() time.Duration { return time.Since(s.check.asked) }

// HasCalls reports whether calls wait on the connection, apart from those that only test it.
func (s Silence) HasCalls() bool { return s.monitor.hasCalls() }

// MoveSafeCalls interrupts the calls that can safely be sent again on another connection, with ErrSilentServer. It reports whether other
// calls stay, apart from those that only test the connection.
func (s Silence) MoveSafeCalls() (someStay bool) {
	m := s.monitor
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.check != s.check {
		return false
	}
	for call := range m.calls {
		isSafe := call.Repeatable || !call.sent.Load()
		if call.CanFailOver && isSafe {
			call.interrupt(ErrSilentServer)
		} else if !call.TestsConn {
			someStay = true
		}
	}
	return someStay
}

// Abandon interrupts all calls. The connection takes new calls only when it has answered. It stays open for that case, unless a write
// is on its way, which must not reach the server minutes later.
func (s Silence) Abandon() {
	m := s.monitor
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.check == s.check {
		m.abandonLocked()
	}
}

// Suspect is called when gossip has dropped a server, or another server has replaced it as the leader. Each connection to that server
// is abandoned, unless the server answers a ping (see livenessMonitor.suspect). p may be nil.
func (p *Pool) Suspect(dc, addr string) {
	if p == nil {
		return
	}
	for key := range p.monitors.Range {
		if monitor := key.(*livenessMonitor); monitor.target.Addr == addr && monitor.target.Datacenter == dc {
			monitor.suspect()
		}
	}
}

// Retire retires the session to t, if there is one. p may be nil.
func (p *Pool) Retire(t Target) {
	if p == nil {
		return
	}
	if e := p.entry(t); e.isOpen() {
		e.s.retire(unlimitedGrace)
	}
}

// IsConnected reports whether the pool has a session to t, or is dialling it.
func (p *Pool) IsConnected(t Target) bool {
	e := p.entry(t)
	return e.isOpen() || e != nil && !e.dialEnded()
}

// LastDialFailed reports whether the last dial to t has failed.
func (p *Pool) LastDialFailed(t Target) bool { return p.entry(t).lastDial().err != nil }

// IsSilent reports whether a ping or a dial to t has had no answer in time, and t has not answered since.
func (p *Pool) IsSilent(t Target) bool { return p.health.lookup(t).silent }

// ForgetHealth forgets that t was silent. It is for a server that gossip has dropped.
func (p *Pool) ForgetHealth(t Target) { p.health.forget(t) }

// noteSilent marks a server as silent, if it is in the router's list.
func (p *Pool) noteSilent(r Router, t Target) {
	if isNews := slices.Contains(r.Servers(t.Datacenter), t) && !p.IsSilent(t); isNews {
		p.health.update(t, func(s *serverHealth) { s.silent = true })
		if p.logLimit.Allow("silent", t.Addr) {
			p.log.Info("a server has not responded for a second, so calls move to another server if one does", "server", t.Name, "addr", t.Addr)
		}
	}
}

// serverHealth is what the pool remembers about a server, beyond the life of a connection.
// The zero value is a server about which nothing bad is known.
type serverHealth struct {
	// silent means that a ping or a dial has had no answer in time. Calls then do not prefer the server as the leader.
	silent bool
	// nextGossipPing is when the server may get another gossip ping, after one without an answer.
	nextGossipPing time.Time
}

// healthTable has the health of all servers. The zero value is ready to use. Its methods may be called from any goroutine.
type healthTable struct {
	mu      sync.Mutex // guards the field below
	servers map[serverKey]serverHealth
}

func (h *healthTable) lookup(t Target) serverHealth {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.servers[t.key()]
}

// update changes the health of t. change runs with h.mu held.
func (h *healthTable) update(t Target, change func(*serverHealth)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.servers == nil {
		h.servers = map[serverKey]serverHealth{}
	}
	s := h.servers[t.key()]
	change(&s)
	h.servers[t.key()] = s
}

// forget is called when t has answered, or gossip has dropped it.
func (h *healthTable) forget(t Target) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.servers, t.key())
}
