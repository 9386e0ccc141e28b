package rpc

import (
	"errors"
	"math/rand/v2"
	"sync"
	"time"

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
	// 200 dials a second. If even those dials stall, the maximum pause doubles, up to maxBackoffDoublings times.
	backoffMinNodes     = 500
	backoffPerNode      = 10 * time.Millisecond
	maxBackoff          = 2 * time.Minute
	maxBackoffDoublings = 2
)

// dialBackoff limits the dials to servers whose handshakes have stalled, if there are several such servers. A single stalled server is
// more likely frozen than overloaded. The zero value is ready to use. Its methods may be called from any goroutine.
type dialBackoff struct {
	mu         sync.Mutex       // guards the fields below
	stalled    map[string]error // the handshakes that have stalled since the last reset, by the address of the server
	nextDialAt time.Time        // when one of these servers may be dialled again
	retries    int              // how many dials have followed a pause since the last reset
	resetAt    time.Time
}

// reset ends the backoff. It is called when a server has answered a call, or a ping on an established session.
func (b *dialBackoff) reset() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.stalled, b.retries, b.resetAt = nil, 0, time.Now()
}

// hadAnswerSince reports whether any server has answered since t.
func (b *dialBackoff) hadAnswerSince(t time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.resetAt.After(t)
}

// noteFailure records why a new connection to t has failed. nodes is the size of the cluster.
func (b *dialBackoff) noteFailure(t Target, err error, nodes int64) {
	hasStalled := errors.Is(err, tlsutil.ErrStalled) || errors.Is(err, errLateRequest)
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case !hasStalled && isTimeout(err): // a full listen queue looks like a partition, so it neither begins nor ends a backoff
	case !hasStalled: // the connection has failed for another reason than overload
		delete(b.stalled, t.Addr)
	case b.stalled == nil: // the first stall since the last reset
		b.stalled = map[string]error{t.Addr: err}
		b.nextDialAt = nextDial(nodes, 0)
	default:
		b.stalled[t.Addr] = err
	}
}

// permit returns nil if t may be dialled now, and otherwise the error of its stalled handshake. During a backoff, a
// permitted dial starts the next pause.
func (b *dialBackoff) permit(t Target, nodes int64) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	err := b.stalled[t.Addr]
	if err == nil || !b.seemsOverloadedLocked() {
		return nil
	}
	if time.Now().Before(b.nextDialAt) {
		return err
	}
	b.retries++
	b.nextDialAt = nextDial(nodes, b.retries)
	return nil
}

// shorten permits the next dial after pause at the latest.
func (b *dialBackoff) shorten(pause time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if latest := time.Now().Add(pause); latest.Before(b.nextDialAt) {
		b.nextDialAt = latest
	}
}

// seemsOverloaded reports whether the handshakes with several servers have stalled since the last reset.
func (b *dialBackoff) seemsOverloaded() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.seemsOverloadedLocked()
}

func (b *dialBackoff) seemsOverloadedLocked() bool { return len(b.stalled) > 1 }

// nextDial returns the time of the next dial, after a random pause.
func nextDial(nodes int64, retries int) time.Time {
	pausePerNode := backoffPerNode << min(retries, maxBackoffDoublings)
	longest := min(pausePerNode*time.Duration(max(nodes-backoffMinNodes, 0)), maxBackoff)
	return time.Now().Add(rand.N(longest + 1))
}
