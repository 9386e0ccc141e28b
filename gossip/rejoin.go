package gossip

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"
)

// This file reconnects to failed members sooner than Serf does. Serf tries one random failed member every 30 s.

// rejoinSoon makes maintain call rejoin.
func (p *Pool) rejoinSoon() {
	select {
	case p.rejoinNow <- struct{}{}:
	default: // a call is already pending
	}
}

// maxRejoin is how many failed members this node tries in one round.
const maxRejoin = 8

// rejoiners is how many members try to reach the same failed member, on average, if all members call rejoin.
const rejoiners = 8

// rejoin tries to reach failed members at once. It runs after this node has changed its key or its posture (whether it sends
// and accepts plaintext), because the old settings may have caused the failures. All members may change their key at the same time,
// so only a random sample of them tries each failed member.
func (p *Pool) rejoin() {
	tried := 0
	for _, m := range p.Members() {
		if m.Status != serf.StatusFailed || tried == maxRejoin || !p.inRandomSample(rejoiners) {
			continue
		}
		tried++
		// This node has been a member all the time, so it must not ignore the events that it has missed.
		if _, err := p.joinSerf([]string{memberAddr(m)}, keepOldEvents); err != nil {
			p.log.Debug("a failed member does not answer yet", "member", m.Name, "error", oneLineError{err})
		}
	}
}

// Only a few members look for the servers in each round, even in a large pool. One success is enough, because the
// server then knows all members.
const (
	seekInterval = 10 * time.Second // the pause between two rounds
	seekers      = 3                // how many members look in one round, on average
)

// seekServers tries to reach the failed servers while no server is alive, until the pool stops. A server that was
// restored from a backup knows no member, so a client has to contact it.
func (p *Pool) seekServers() {
	for {
		select {
		case <-p.stop:
			return
		case <-time.After(seekInterval):
		}
		if !p.inRandomSample(seekers) {
			continue
		}
		for _, m := range p.lostServers() {
			// This does not use joinSerf, which would delay a leave of this node while it waits for a machine that is off.
			if _, err := p.serf().Memberlist().Join([]string{memberAddr(m)}); err == nil {
				break
			}
		}
	}
}

// lostServers returns some of the failed servers in random order, or none if a server is alive or this node is leaving.
func (p *Pool) lostServers() []Member {
	servers := p.ServerMembers()
	if p.Leaving() || slices.ContainsFunc(servers, func(m Member) bool { return m.Status == serf.StatusAlive }) {
		return nil
	}
	servers = slices.DeleteFunc(servers, func(m Member) bool { return m.Status != serf.StatusFailed })
	rand.Shuffle(len(servers), func(i, j int) { servers[i], servers[j] = servers[j], servers[i] })
	return servers[:min(len(servers), maxRejoin)]
}
