package gossip

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"
)

// This file reaches failed members sooner than Serf does, which tries a random one every 30 s.

// rejoinSoon makes maintain call rejoin.
func (p *Pool) rejoinSoon() {
	select {
	case p.rejoinNow <- struct{}{}:
	default: // it will run already
	}
}

// maxRejoin is how many failed members are tried in one round.
const maxRejoin = 8

// rejoin tries to reach failed members at once, because this node's key or posture may
// have been the reason.
func (p *Pool) rejoin() {
	tried := 0
	for _, m := range p.Members() {
		if m.Status != serf.StatusFailed || tried == maxRejoin {
			continue
		}
		tried++
		// This node has been a member all the time, so it wants the events of the meantime.
		if _, err := p.joinSerf([]string{memberAddr(m)}, false); err != nil {
			p.log.Debug("a failed member does not answer yet", "member", m.Name, "error", oneLineError{err})
		}
	}
}

// Only a few members look for the servers in each round, even in a large pool. One success is enough, because the
// server then knows all members.
const (
	seekEvery = 10 * time.Second // the pause between two rounds
	seekers   = 3                // how many members look in one round, on average
)

// seekServers tries to reach the failed servers while none is alive, until the pool stops. A server that was set up again
// from a backup knows no member, and waits to be found.
func (p *Pool) seekServers() {
	for {
		select {
		case <-p.stop:
			return
		case <-time.After(seekEvery):
		}
		if !p.chosen(seekers) {
			continue
		}
		for _, m := range p.lostServers() {
			// Unlike joinSerf, this does not hold up a leave while the machine of the server is off.
			if _, err := p.serf().Memberlist().Join([]string{memberAddr(m)}); err == nil {
				break
			}
		}
	}
}

// lostServers returns some of the failed servers in random order, or none if a server is alive.
func (p *Pool) lostServers() []Member {
	servers := slices.DeleteFunc(p.Members(), func(m Member) bool { return !isServer(m) })
	if p.Leaving() || slices.ContainsFunc(servers, func(m Member) bool { return m.Status == serf.StatusAlive }) {
		return nil
	}
	servers = slices.DeleteFunc(servers, func(m Member) bool { return m.Status != serf.StatusFailed })
	rand.Shuffle(len(servers), func(i, j int) { servers[i], servers[j] = servers[j], servers[i] })
	return servers[:min(len(servers), maxRejoin)]
}
