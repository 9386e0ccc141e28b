package rpc

import (
	"sync"
	"time"
)

// This file has what a pool and its router remember about each server, beyond the life of a connection. Pings and calls report their
// results here, and the choice of a server reads them.

// serverHealth is the state of one server. The zero value is a server about which nothing bad is known.
type serverHealth struct {
	// silent means that a ping or a dial has had no answer in time. Calls then do not prefer the server as the leader.
	silent bool
	// shortestPing is the shortest round trip to the server, or 0 before the first ping.
	shortestPing time.Duration
}

// healthTable has the health of all servers. The zero value is ready to use. Its methods may be called from any goroutine.
type healthTable struct {
	mu         sync.Mutex                 // guards the fields below
	servers    map[serverKey]serverHealth // has no zero values
	answeredAt time.Time                  // when any server has last answered
	backoff    dialBackoff                // see client_backoff.go
}

func (h *healthTable) lookup(t Target) serverHealth {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.servers[t.key()]
}

// storeLocked is the only function that changes h.servers.
func (h *healthTable) storeLocked(key serverKey, s serverHealth) {
	switch {
	case s == serverHealth{}:
		delete(h.servers, key)
	case h.servers == nil:
		h.servers = map[serverKey]serverHealth{key: s}
	default:
		h.servers[key] = s
	}
}

// update changes the health of t. change runs with h.mu held.
func (h *healthTable) update(t Target, change func(*serverHealth)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.servers[t.key()]
	change(&s)
	h.storeLocked(t.key(), s)
}

// noteAnswer records that t has answered a call, or a ping on an established session. That ends its silence, and the dial backoff.
func (h *healthTable) noteAnswer(t Target) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.answeredAt, h.backoff = time.Now(), dialBackoff{}
	if s := h.servers[t.key()]; s.silent {
		s.silent = false
		h.storeLocked(t.key(), s)
	}
}

// hadAnswerSince reports whether any server has answered since the given time.
func (h *healthTable) hadAnswerSince(since time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.answeredAt.After(since)
}

func (h *healthTable) setSilent(t Target, silent bool) {
	h.update(t, func(s *serverHealth) { s.silent = silent })
}

// notePing records the round trip of a ping.
func (h *healthTable) notePing(t Target, rtt time.Duration) {
	h.update(t, func(s *serverHealth) {
		if s.shortestPing == 0 || rtt < s.shortestPing {
			s.shortestPing = rtt
		}
	})
}

// noteDropped records that gossip has dropped t. The dial backoff goes on, because gossip also drops servers that are overloaded.
func (h *healthTable) noteDropped(t Target) {
	h.update(t, func(s *serverHealth) { *s = serverHealth{} })
}
