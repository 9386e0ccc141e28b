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
