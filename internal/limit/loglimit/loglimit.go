// Package loglimit limits the log lines that peers can cause, so that an attacker cannot flood the log. It also chooses the
// log level of a failure, so that a brief failure is not logged as a warning.
package loglimit

import (
	"net/netip"
	"sync"
	"time"

	"lictor/internal/limit/connlimit"
)

const (
	interval   = 10 * time.Second // between two lines with the same reason and peer
	maxPeers   = 1024             // pairs of reason and peer that are tracked; further peers share one line for each reason
	sweepPause = time.Second      // between two sweeps for expired entries, so that a flood does not cause one for each line
)

// Limiter decides which lines are logged: one for each reason and peer in ten seconds. The
// zero Limiter is ready to use. It is safe for concurrent use.
type Limiter struct {
	mu        sync.Mutex // guards the fields below
	last      map[line]time.Time
	lastSweep time.Time // when old entries were last removed
}

type line struct{ reason, peer string }

// Allow reports whether a line about peer may be logged now. peer is any name for the peer, or "" if the line is about no
// peer. If peer is an address with a port, all ports count as one peer, and so do all addresses of an IPv6 network
// (connlimit.Network).
func (l *Limiter) Allow(reason, peer string) bool {
	if ap, err := netip.ParseAddrPort(peer); err == nil {
		peer = connlimit.Network(ap.Addr()).String()
	}
	k, now := line{reason, peer}, time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.recentLocked(k, now) {
		return false
	}
	if len(l.last) >= maxPeers && now.Sub(l.lastSweep) >= sweepPause {
		l.lastSweep = now
		for k := range l.last {
			if !l.recentLocked(k, now) {
				delete(l.last, k)
			}
		}
	}
	if len(l.last) >= maxPeers {
		// The table is full even after the sweep, so all further peers share one entry for each reason.
		k.peer = ""
		if l.recentLocked(k, now) {
			return false
		}
	}
	if l.last == nil {
		l.last = map[line]time.Time{}
	}
	l.last[k] = now
	return true
}

func (l *Limiter) recentLocked(k line, now time.Time) bool {
	t, ok := l.last[k]
	return ok && now.Sub(t) < interval
}
