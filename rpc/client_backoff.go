package rpc

import (
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"lictor/tlsutil"
)

// This file makes the client agents of a large cluster dial less often while the servers cannot finish their handshakes in time. A handshake
// that times out has cost both ends most of its work. If thousands of agents repeated it at once, with all servers, none would succeed.

const (
	// The pause between two dials is random, and at most backoffShare for each node beyond backoffFrom. So all servers together get about
	// 200 dials a second.
	backoffFrom  = 500
	backoffShare = 10 * time.Millisecond
	maxBackoff   = 2 * time.Minute
)

// dialBackoff limits the dials of a pool after the handshakes with two servers have stalled. One such server may be frozen, and must not
// delay the dials to the others. The zero value is ready to use. Its methods may be called from any goroutine.
type dialBackoff struct {
	mu      sync.Mutex // guards the fields below
	stalled Target     // the first server whose handshake has stalled since the last successful dial
	err     error      // of the handshake with the second one; nil unless dials are limited
	next    time.Time  // of the next dial, if they are limited
}

// noteDial records the result of a dial to t.
func (b *dialBackoff) noteDial(t Target, err error, nodes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case err == nil:
		b.stalled, b.err = Target{}, nil
	case !errors.Is(err, tlsutil.ErrStalled):
	case b.stalled == Target{}:
		b.stalled = t
	case b.stalled != t && b.err == nil:
		b.err, b.next = err, nextDial(nodes)
	}
}

// permit returns nil if a dial may begin now, and otherwise the error of a stalled handshake.
func (b *dialBackoff) permit(nodes int64) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.err == nil || time.Now().Before(b.next) {
		return b.err
	}
	b.next = nextDial(nodes)
	return nil
}

func nextDial(nodes int64) time.Time {
	longest := min(backoffShare*time.Duration(max(nodes-backoffFrom, 0)), maxBackoff)
	return time.Now().Add(rand.N(longest + 1))
}
