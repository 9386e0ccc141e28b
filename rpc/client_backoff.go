package rpc

import (
	"errors"
	"time"

	"lictor/internal/sleep"
	"lictor/tlsutil"
)

// This file makes the client agents of a large cluster dial less often while the servers cannot finish their handshakes in time. A handshake
// that times out has cost both ends almost as much as a complete one. If thousands of agents repeated it at once, with all servers, none would succeed.
//
// A handshake has stalled if it has failed after seconds without an answer. The first request is treated as a part of the handshake, as it
// is for limits.rpc_handshake_timeout. So a connection in plaintext can stall too. Neither a successful dial nor an early ping proves
// that the server keeps a connection.

const (
	// The pause between two dials is random, and at most backoffPerNode for each node beyond backoffMinNodes. So all servers together get about
	// 200 dials a second. If even those dials stall, the maximum pause doubles, up to maxBackoffPerNode.
	backoffMinNodes   = 500
	backoffPerNode    = 10 * time.Millisecond
	maxBackoff        = 2 * time.Minute
	maxBackoffPerNode = 4 * backoffPerNode
)

// dialBackoff spaces the dials to servers whose handshakes have stalled. Any answer of a server resets it.
type dialBackoff struct {
	stalls     map[serverKey]error // the errors of the stalled handshakes
	nextDialAt time.Time           // when one of these servers may be dialled again
	pauses     int
}

// pause begins the next pause, whose length is random.
func (b *dialBackoff) pause(nodes int64) {
	b.pauses++
	pausePerNode := sleep.Backoff{First: backoffPerNode, Limit: maxBackoffPerNode}.Nth(b.pauses)
	longest := min(pausePerNode*time.Duration(max(nodes-backoffMinNodes, 0)), maxBackoff)
	b.nextDialAt = time.Now().Add(sleep.Jitter(longest, 0, 1))
}

// noteFailure records why a new connection has failed. nodes is the size of the cluster.
func (h *healthTable) noteFailure(t Target, err error, nodes int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case errors.Is(err, tlsutil.ErrStalled), errors.Is(err, errLateRequest):
		if isFirstStall := h.backoff.stalls == nil; isFirstStall {
			h.backoff.stalls = map[serverKey]error{}
			h.backoff.pause(nodes)
		}
		h.backoff.stalls[t.key()] = err
	case isTimeout(err): // a full listen queue looks like a partition, so it neither begins nor ends a backoff
	default: // the connection has failed for another reason than overload
		delete(h.backoff.stalls, t.key())
	}
}

// permitDial returns nil if t may be dialled now, and otherwise the error of its stalled handshake. During a backoff, a
// permitted dial starts the next pause.
func (h *healthTable) permitDial(t Target, nodes int64) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	stall := h.backoff.stalls[t.key()]
	if stall == nil || !h.seemsOverloadedLocked() {
		return nil
	}
	if time.Now().Before(h.backoff.nextDialAt) {
		return stall
	}
	h.backoff.pause(nodes)
	return nil
}

// shortenBackoff permits the next dial after pause at the latest.
func (h *healthTable) shortenBackoff(pause time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if latest := time.Now().Add(pause); latest.Before(h.backoff.nextDialAt) {
		h.backoff.nextDialAt = latest
	}
}

// seemsOverloaded reports whether the handshakes with several servers have stalled. A single stalled server is more likely frozen.
func (h *healthTable) seemsOverloaded() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.seemsOverloadedLocked()
}

func (h *healthTable) seemsOverloadedLocked() bool { return len(h.backoff.stalls) > 1 }
