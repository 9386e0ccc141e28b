package rpc

import (
	"context"
	"sync/atomic"
	"time"

	"lictor/internal/sleep"
)

// This file slows the liveness checks of a client agent in a large cluster. Thousands of agents that ping every second would keep the
// servers busy. And if busy servers answer late, all agents would replace their connections. The handshakes make the servers answer
// later still, so the cluster would not recover.

const (
	// While only blocking queries and streams wait, the time between two pings of an agent is pingIntervalPerNode multiplied by the number of
	// nodes, within minBlockingPing and maxBlockingPing. So all servers together get at most 500 pings a second, up to 7,500 nodes.
	pingIntervalPerNode              = 2 * time.Millisecond
	minBlockingPing, maxBlockingPing = time.Second, 15 * time.Second

	// If a ping or a handshake has taken slowAnswer or longer, the servers are considered busy for busyPeriod. A connection then counts as
	// silent only after busyWaitPerNode multiplied by the number of nodes, within silentAfter and maxSilentAfter. So nothing changes up to
	// 100 nodes.
	slowAnswer      = silentAfter / 2
	busyPeriod      = time.Minute
	busyWaitPerNode = 10 * time.Millisecond
	maxSilentAfter  = 20 * time.Second

	// When a server fails, its agents connect to the other servers at the same moment, before any agent has seen a slow answer. So a
	// dial may always take dialWaitPerNode multiplied by the number of nodes, up to maxDialWait. That changes nothing up to 1,000 nodes.
	dialWaitPerNode = time.Millisecond
	maxDialWait     = 8 * time.Second
)

// pacing has the times of a connection pool that depend on the size of the cluster. The zero value is ready to use, and is for a small cluster.
// Its methods may be called from any goroutine.
type pacing struct {
	nodes           atomic.Int64              // the size of the cluster; a client agent's router sets it for each call
	busyUntil       atomic.Pointer[time.Time] // nil before the first slow answer
	expectBusyUntil atomic.Pointer[time.Time] // nil before the first call of Router.ExpectBusyServers
}

// blockingPingInterval returns how long a connection may be quiet while only blocking queries and streams wait.
func (p *pacing) blockingPingInterval() time.Duration {
	return min(max(pingIntervalPerNode*time.Duration(p.nodes.Load()), minBlockingPing), maxBlockingPing)
}

// noteWait records how long a ping or a handshake has waited for its answer.
func (p *pacing) noteWait(waited time.Duration) {
	if waited >= slowAnswer {
		p.busyUntil.Store(new(time.Now().Add(busyPeriod)))
	}
}

// ExpectBusyServers tells the router that all agents have just got a reason to call the servers. For a minute, a server may then take
// as long for a ping as for a dial. That makes a difference only beyond 1,000 nodes.
func (r *Router) ExpectBusyServers() {
	if r.pool != nil {
		r.pool.pacing.expectBusyUntil.Store(new(time.Now().Add(busyPeriod)))
	}
}

// silentAfter returns how long a server may take for a ping that begins now.
func (p *pacing) silentAfter() time.Duration {
	isInFuture := func(t *time.Time) bool { return t != nil && time.Now().Before(*t) }
	switch {
	case isInFuture(p.busyUntil.Load()):
		return min(max(busyWaitPerNode*time.Duration(p.nodes.Load()), silentAfter), maxSilentAfter)
	case isInFuture(p.expectBusyUntil.Load()):
		return p.dialWait()
	}
	return silentAfter
}

// patientSilentAfter returns how long a server may take for a dial with its handshake, or for a ping while only blocking queries wait.
func (p *pacing) patientSilentAfter() time.Duration { return max(p.silentAfter(), p.dialWait()) }

// dialWait returns how long a dial may take even if the servers do not seem busy.
func (p *pacing) dialWait() time.Duration {
	return min(max(dialWaitPerNode*time.Duration(p.nodes.Load()), silentAfter), maxDialWait)
}

// reconnectPause returns how long a blocking query waits before it replaces a connection that a server has closed. The pause is
// random. Up to 1,000 nodes it is 0, because dialWait then equals silentAfter.
func (p *pacing) reconnectPause() time.Duration { return sleep.Jitter(p.dialWait()-silentAfter, 0, 1) }

// searchStagger returns how long the search for a working server waits before it also asks the next server. It keeps the clients of a
// failed server from all connecting to all other servers.
func (p *pacing) searchStagger() time.Duration { return p.dialWait() / 5 }

// A server lags if a ping takes maxLag longer than the shortest ping to that server. The limit is relative, so that a distant
// server does not seem to lag.
const maxLag = 100 * time.Millisecond

// ServerLags reports whether the server in use is slow to answer a ping. Work that can wait should then wait. ServerLags opens no
// connection. If there is none, it reports whether the servers seem too busy for a handshake. A late answer does not mark the
// connection as silent, but makes ServerLags call ExpectBusyServers.
func (r *Router) ServerLags(ctx context.Context) bool {
	s := r.pool.firstOpenSession(r.Servers(r.local))
	if s == nil {
		return r.pool.health.seemsOverloaded()
	}
	begun, limit := time.Now(), r.pool.health.lookup(s.target).shortestPing+maxLag
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if _, err := s.mux.Ping(); err == nil {
			r.pool.health.notePing(s.target, time.Since(begun))
		}
	}()
	select {
	case <-ended:
	case <-ctx.Done():
	case <-time.After(limit):
	}
	lags := time.Since(begun) >= limit
	if lags {
		r.ExpectBusyServers()
	}
	return lags
}
