package rpc

import (
	"errors"
	"sync"
	"time"

	"lictor/tlsutil"
)

// This file has what a pool and its router remember about each server, beyond the life of a connection. Dials, pings and calls
// report their results here. The choice of a server, the wait for a dial, and the backoff (client_backoff.go) read them.

// serverHealth is the state of one server. The zero value is a server about which nothing bad is known.
type serverHealth struct {
	// silent means that a ping or a dial has had no answer in time. Calls then do not prefer the server as the leader.
	silent bool
	// slowDial is the error of the last dial, if that has failed after more than slowDialWait. Calls then wait only briefly for a dial.
	slowDial error
	// stall is the error of a handshake that has stalled since any server has last answered. Stalls of several servers begin a backoff.
	stall error
	// shortestPing is the shortest round trip to the server, or 0 before the first ping.
	shortestPing time.Duration
	// dialFailed means that the last dial has failed.
	dialFailed bool
}

// healthTable has the health of all servers. The zero value is ready to use. Its methods may be called from any goroutine.
type healthTable struct {
	mu         sync.Mutex                 // guards the fields below
	servers    map[serverKey]serverHealth // has no zero values
	numStalled int
	answeredAt time.Time // when any server has last answered
	backoff    dialBackoff
}

func (h *healthTable) lookup(t Target) serverHealth {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.servers[t.key()]
}

// storeLocked is the only function that changes h.servers.
func (h *healthTable) storeLocked(key serverKey, s serverHealth) {
	if h.servers[key].stall != nil {
		h.numStalled--
	}
	if s.stall != nil {
		h.numStalled++
	}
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

// noteAnswer records that t has answered a call, or a ping on an established session. That ends its silence, and all stalls.
func (h *healthTable) noteAnswer(t Target) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.answeredAt, h.backoff = time.Now(), dialBackoff{}
	if h.numStalled == 0 && !h.servers[t.key()].silent {
		return
	}
	for key, s := range h.servers {
		s.stall, s.silent = nil, s.silent && key != t.key()
		h.storeLocked(key, s)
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

// noteDial records the end of a dial. err is nil after a success.
func (h *healthTable) noteDial(t Target, took time.Duration, err error) {
	h.update(t, func(s *serverHealth) {
		s.dialFailed, s.slowDial = err != nil, nil
		if took > slowDialWait {
			s.slowDial = err
		}
	})
}

// noteFailure records why a new connection has failed. nodes is the size of the cluster.
func (h *healthTable) noteFailure(t Target, err error, nodes int64) {
	h.update(t, func(s *serverHealth) {
		switch {
		case errors.Is(err, tlsutil.ErrStalled), errors.Is(err, errLateRequest):
			s.stall = err
			if isFirstStall := h.backoff.pauses == 0; isFirstStall {
				h.backoff.pause(nodes)
			}
		case isTimeout(err): // a full listen queue looks like a partition, so it neither begins nor ends a backoff
		default: // the connection has failed for another reason than overload
			s.stall = nil
		}
	})
}

// noteDropped records that gossip has dropped t. Its failed dials still count, because gossip also drops servers that are overloaded.
func (h *healthTable) noteDropped(t Target) {
	h.update(t, func(s *serverHealth) { s.silent, s.shortestPing = false, 0 })
}

// forgetDials forgets the failed dials of the servers that are not in use.
func (h *healthTable) forgetDials(inUse map[serverKey]*poolEntry) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for key, s := range h.servers {
		if inUse[key] == nil {
			s.dialFailed, s.slowDial = false, nil
			h.storeLocked(key, s)
		}
	}
}
