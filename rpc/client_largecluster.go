package rpc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lictor/internal/sleep"
)

// This file has what a client agent does differently in a large cluster. There, a stall of the servers reaches thousands of agents at
// once. If all of them looked for a better server, their handshakes would keep the servers stalled. Two rules prevent that:
//
//   - An agent that finds one server slow dials only a server that answers a gossip ping. So if all servers are slow, nobody dials.
//   - What all agents do at the same event is spread over a time that grows with their number.

const (
	// maxSmallCluster is the number of nodes up to which the servers can do a handshake for each of them in half a second of one core.
	maxSmallCluster = 512
	// spreadPerNode is about what one handshake costs a server.
	spreadPerNode = time.Millisecond
	// maxSpread is below the dial timeout. It also limits the harm from members that a holder of the gossip key has invented.
	maxSpread = 7500 * time.Millisecond
)

// spread returns the time that a server needs for one handshake with each node.
func (p *Pool) spread() time.Duration {
	return min(time.Duration(p.nodes.Load())*spreadPerNode, maxSpread)
}

// blockingPingInterval returns how long a connection may be quiet while only blocking queries and streams wait. All servers together get at
// most 500 pings a second, up to 7,500 nodes.
func (p *Pool) blockingPingInterval() time.Duration { return max(time.Second, 2*p.spread()) }

// dialPatience returns how long a dial may take before it counts as silent. When a server fails, the handshakes of its agents wait for
// each other at the next server.
func (p *Pool) dialPatience() time.Duration { return max(silentAfter, p.spread()) }

// searchStagger returns how long the search for a working server waits before it also asks the next server.
func (p *Pool) searchStagger() time.Duration { return p.dialPatience() / 5 }

// reconnectPause returns a random wait for an agent whose servers have all come back. Up to 1,000 nodes it is 0.
func (p *Pool) reconnectPause() time.Duration {
	return sleep.Jitter(p.dialPatience()-silentAfter, 0, 1)
}

var errNoBetterServer = errors.New("it does not answer gossip pings, and another connection is slow too: the servers may be overloaded")

// checkDial returns an error if a call must not dial t, because a server is slow, and nothing suggests that t is faster.
func (p *Pool) checkDial(ctx context.Context, t Target, traits callTraits) error {
	r := p.router.Load()
	isLargeCluster := r != nil && r.opts.Gossip != nil && p.nodes.Load() > maxSmallCluster
	if !isLargeCluster || !p.wouldDial(t, traits) || !p.hasSlowServer() {
		return nil
	}
	const needsFreshResult = false
	answers, err := p.gossipPings.Do(ctx, t.key(), needsFreshResult, func() (bool, error) {
		if time.Now().Before(p.health.lookup(t).nextGossipPing) {
			return false, nil
		}
		answers := r.opts.Gossip.Ping(t.Name)
		if !answers {
			p.health.update(t, func(s *serverHealth) { s.nextGossipPing = time.Now().Add(sleep.Jitter(p.spread(), 0, 1)) })
		}
		return answers, nil
	})
	if err == nil && !answers && p.wouldDial(t, traits) { // the connection to t may have answered meanwhile
		return unreached{fmt.Errorf("rpc: %s (%s): %w", t.Name, t.Addr, errNoBetterServer)}
	}
	return ctx.Err()
}

// hasSlowServer reports whether a ping or a dial has no answer yet, or a recent handshake has stalled.
func (p *Pool) hasSlowServer() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range p.sessions {
		hasStalled := e.dialEnded() && (e.dial.took >= stalledAfter || e.s != nil && e.s.hasStalled())
		if hasStalled || e.monitor.checking.Load() {
			return true
		}
	}
	return false
}

// maxLag is how much longer than the shortest ping a ping may take. The limit is relative, so that a distant server does not seem to lag.
const maxLag = 100 * time.Millisecond

// ServerLags reports whether the server in use is slow to answer a ping. Handshakes that can wait should then wait. ServerLags opens no
// connection. If there is none, it reports whether another server is slow.
func (r *Router) ServerLags(ctx context.Context) bool {
	p, servers := r.pool, r.Servers(r.local)
	p.mu.Lock()
	i := slices.IndexFunc(servers, func(t Target) bool { return p.sessions[t.key()].isOpen() })
	if i < 0 {
		p.mu.Unlock()
		return p.hasSlowServer()
	}
	monitor := p.sessions[servers[i].key()].monitor
	p.mu.Unlock()
	return !monitor.answersWithin(ctx, maxLag)
}

// ExpectBusyServers does nothing.
//
// Deprecated: A router with RouterOptions.Gossip notices by itself that all servers are busy.
func (r *Router) ExpectBusyServers() {}
