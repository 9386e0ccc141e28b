package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc"
	"lictor/rpc/internal/socket"
)

// This file has what a client agent does differently in a large cluster. There, a stall of the servers reaches thousands of agents at
// once. If all of them looked for a better server, their handshakes would keep the servers stalled. Two rules prevent that:
//
//   - An agent with a slow connection dials only a server that has proved better: it answers a gossip ping, and the slow one does not.
//     If both answer, the connection first gets the time for one handshake with each node. If neither does, nobody dials.
//   - What all agents do at the same event is spread over a time that grows with their number.

const (
	// MaxSmallCluster is the number of nodes up to which the servers can do a handshake for each of them in half a second of one core.
	MaxSmallCluster = 512
	// spreadPerNode is about what one handshake costs a server.
	spreadPerNode = time.Millisecond
	// maxSpread is below the dial timeout. It also limits the harm from members that a holder of the gossip key has invented.
	maxSpread = 7500 * time.Millisecond
)

// SetClusterSize tells the pool of a client agent how many nodes the cluster has.
func (p *Pool) SetClusterSize(nodes int) { p.nodes.Store(int64(nodes)) }

// Spread returns the time that a server needs for one handshake with each node.
func (p *Pool) Spread() time.Duration {
	return min(time.Duration(p.nodes.Load())*spreadPerNode, maxSpread)
}

// blockingPingInterval returns how long a connection may be quiet while only blocking queries and streams wait. All servers together get at
// most 500 pings a second, up to 7,500 nodes.
func (p *Pool) blockingPingInterval() time.Duration { return max(time.Second, 2*p.Spread()) }

// DialPatience returns how long a dial may take before it counts as silent. When a server fails, the handshakes of its agents wait for
// each other at the next server.
func (p *Pool) DialPatience() time.Duration { return max(silentAfter, p.Spread()) }

// ReconnectPause returns a random wait for an agent whose servers have all come back. Up to 1,000 nodes it is 0.
func (p *Pool) ReconnectPause() time.Duration {
	return sleep.Jitter(p.DialPatience()-silentAfter, 0, 1)
}

var errNoBetterServer = errors.New("it does not answer gossip pings, and another connection is slow too: the servers may be overloaded")

// dialVerdict is the result of comparing a server with those whose connections are slow.
type dialVerdict int

const (
	noAnswerToPing dialVerdict = iota
	notBetter
	better
)

// awaitDial returns nil when a call may go to t. If that takes a dial while another connection is slow, it applies the first rule above.
func (p *Pool) awaitDial(ctx context.Context, t Target, traits Traits) error {
	r := p.router.Load()
	isLargeCluster := r != nil && r.gossip != nil && p.nodes.Load() > MaxSmallCluster
	if !isLargeCluster || !p.wouldDial(t, traits) || len(p.slowServers(r.Servers(t.Datacenter))) == 0 {
		return ctx.Err()
	}
	verdict := p.awaitVerdict(ctx, r, t, traits)
	switch {
	case ctx.Err() != nil, !p.wouldDial(t, traits): // the connection to t may have answered meanwhile
	case verdict == noAnswerToPing:
		return rpc.MarkUnreached(fmt.Errorf("rpc: %s (%s): %w", t.Name, t.Addr, errNoBetterServer))
	case verdict == notBetter:
		return p.awaitSlowConnection(ctx, r, t, traits)
	}
	return ctx.Err()
}

// awaitVerdict compares t with the slow servers. It returns early if ctx ends, or the connection to t answers. A gossip ping cannot be
// cancelled, so the comparison has a goroutine of its own.
func (p *Pool) awaitVerdict(ctx context.Context, r *routing, t Target, traits Traits) dialVerdict {
	comparison := p.gossipPings.DoChan(t.Addr, func() (any, error) { return p.compareWithSlowServers(r, t), nil })
	for appeared := r.ServerAppeared(); ctx.Err() == nil && p.wouldDial(t, traits); appeared = r.ServerAppeared() {
		select {
		case result := <-comparison:
			return result.Val.(dialVerdict)
		case <-appeared:
		case <-ctx.Done():
		}
	}
	return noAnswerToPing
}

// awaitSlowConnection returns nil when the connection to t has answered, or the slow connection has had its time. It returns an error that
// moves the call if the server in use is another one, and has a connection.
func (p *Pool) awaitSlowConnection(ctx context.Context, r Router, t Target, traits Traits) error {
	timeout := time.After(p.DialPatience())
	for {
		appeared, servers := r.ServerAppeared(), r.Servers(t.Datacenter)
		switch {
		case !p.wouldDial(t, traits):
			return nil
		case traits.CanFailOver && len(servers) > 0 && servers[0] != t && p.IsConnected(servers[0]):
			return rpc.MarkUnreached(silentError(t))
		}
		select {
		case <-appeared:
			continue
		case <-timeout:
		case <-ctx.Done():
		}
		return ctx.Err()
	}
}

func (p *Pool) compareWithSlowServers(r *routing, t Target) dialVerdict {
	if time.Now().Before(p.health.lookup(t).nextGossipPing) {
		return noAnswerToPing
	}
	ping := r.gossip.Ping
	answers := ping(t.Name)
	if !answers { // a firewall may drop UDP. The slow servers then get the same kind of ping
		ping = r.gossip.PingOverTCP
		// Unlike a UDP ping, this one outlasts the end of a stall. It proves nothing if the slow connection has recovered meanwhile.
		answers = ping(t.Name) && len(p.slowServers(r.Servers(t.Datacenter))) > 0
	}
	if !answers {
		p.health.update(t, func(s *serverHealth) { s.nextGossipPing = time.Now().Add(sleep.Jitter(p.Spread(), 0, 1)) })
		return noAnswerToPing
	}
	answersToo := func(slow Target) bool { return slow.key() == t.key() || ping(slow.Name) }
	switch slow := p.slowServers(r.Servers(t.Datacenter)); {
	case slices.ContainsFunc(slow, answersToo):
		return notBetter
	case len(slow) > 0 && !ping(t.Name): // whatever has lost the other pings may have begun after the first one
		return noAnswerToPing
	}
	return better
}

// slowServers returns the servers for which a ping or a dial has no answer yet, or a recent handshake has stalled. A connection that was
// silent counts for a while longer, because gossip may have dropped its server, and bring the others back first.
//
// It returns none if a server in the router's list has just answered, because then not all servers are slow.
func (p *Pool) slowServers(listed []Target) (slow []Target) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range p.sessions {
		m := e.monitor
		isWaiting := m.checking.Load() && (!e.dialEnded() || e.isOpen()) // nothing is gained by waiting for a retired session
		hasStalled := e.dialEnded() && (e.dial.took >= socket.StalledAfter || e.s != nil && e.s.hasStalled())
		switch {
		case e.isOpen() && !isWaiting && m.quietFor() < silentAfter && slices.Contains(listed, m.target):
			return nil
		case isWaiting, hasStalled, e.isOpen() && m.wasSilentWithin(2*p.DialPatience()):
			slow = append(slow, m.target)
		}
	}
	return slow
}

// maxLag is how much longer than the shortest ping a ping may take. The limit is relative, so that a distant server does not seem to lag.
const maxLag = 100 * time.Millisecond

// Lags reports whether the first of the servers that has a session is slow to answer a ping. Lags opens no connection. If there is none,
// it reports whether another server is slow.
func (p *Pool) Lags(ctx context.Context, servers []Target) bool {
	for _, t := range servers {
		if e := p.entry(t); e.isOpen() {
			return !e.monitor.answersWithin(ctx, maxLag)
		}
	}
	return len(p.slowServers(servers)) > 0
}
