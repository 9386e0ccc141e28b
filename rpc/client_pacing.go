package rpc

import (
	"sync/atomic"
	"time"
)

// This file slows the liveness checks of a client agent in a large cluster. Thousands of agents that ping every second would keep the
// servers busy. And if busy servers answer late, all agents would replace their connections. The handshakes make the servers answer
// later still, so the cluster would not recover.

const (
	// While only blocking queries and streams wait, the time between two pings of an agent is pingShare multiplied by the number of
	// nodes, within minBlockingPing and maxBlockingPing. So all servers together get at most 500 pings a second, up to 7,500 nodes.
	pingShare                        = 2 * time.Millisecond
	minBlockingPing, maxBlockingPing = time.Second, 15 * time.Second

	// If a ping or a handshake has taken slowAnswer, the servers count as busy for the time busyFor. A connection then counts as
	// silent only after busyShare multiplied by the number of nodes, within silentAfter and maxSilentAfter. So nothing changes up to
	// 100 nodes.
	slowAnswer     = silentAfter / 2
	busyFor        = time.Minute
	busyShare      = 10 * time.Millisecond
	maxSilentAfter = 20 * time.Second
)

// pacing has the times of a pool that depend on the size of the cluster. The zero value is ready to use, and is for a small cluster.
// Its methods may be called from any goroutine.
type pacing struct {
	nodes     atomic.Int64              // the size of the cluster; a client agent's router sets it for each call
	busyUntil atomic.Pointer[time.Time] // nil before the first slow answer
}

// blockingPing returns how long a connection may be quiet while only blocking queries and streams wait.
func (p *pacing) blockingPing() time.Duration {
	return min(max(pingShare*time.Duration(p.nodes.Load()), minBlockingPing), maxBlockingPing)
}

// noteWait records how long a ping or a handshake has waited for its answer.
func (p *pacing) noteWait(waited time.Duration) {
	if waited >= slowAnswer {
		p.busyUntil.Store(new(time.Now().Add(busyFor)))
	}
}

// silentAfter returns how long a server may take for a ping or a handshake that begins now.
func (p *pacing) silentAfter() time.Duration {
	until := p.busyUntil.Load()
	if until == nil || time.Now().After(*until) {
		return silentAfter
	}
	return min(max(busyShare*time.Duration(p.nodes.Load()), silentAfter), maxSilentAfter)
}
