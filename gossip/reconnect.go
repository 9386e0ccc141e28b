package gossip

import (
	"sync/atomic"
	"time"

	"lictor/internal/sleep"
)

// This file has the loop that starts the push/pulls which reconnectplan.go asks for. A server also knows members from its Raft
// configuration, and reaches those through contact.go.

// keepConnected runs until the pool stops. Each attempt has its own goroutine, because a member that is down costs a timeout, and
// must not delay the attempts for other reasons.
func (p *Pool) keepConnected() {
	var schedule reconnectSchedule
	var running [numReconnectReasons]atomic.Bool
	openedAt := time.Now()
	tick := time.NewTimer(sleep.Jitter(reconnectInterval, 0, 1)) // so that members that start together do not act together
	defer tick.Stop()
	for {
		select {
		case <-p.stop:
			return
		case <-p.encryptionChanges:
			p.loops.Go(func() { p.reconnectFor(encryptionChanged) })
			continue
		case <-tick.C:
			tick.Reset(sleep.Aligned(reconnectInterval))
		}
		facts := reconnectFacts{
			age: time.Since(openedAt), numAlive: p.NumAlive(), isServer: p.cfg.Server, isSimulation: p.cfg.Simulation != nil,
			mustAnnounceJoin: p.mustAnnounceJoin.Load(), announcedJoin: p.announcedJoin.Load(),
		}
		for r := range running {
			facts.running[r] = running[r].Load()
		}
		for _, r := range schedule.due(facts) {
			if members := p.membersFor(r); len(members) > 0 {
				running[r].Store(true)
				p.loops.Go(func() {
					defer running[r].Store(false)
					p.contact(r, members)
				})
			}
		}
	}
}

// noteEncryptionChange makes keepConnected try failed members at once.
func (p *Pool) noteEncryptionChange() {
	sleep.Wake(p.encryptionChanges)
}

// reconnectFor makes one attempt, and waits for its end.
func (p *Pool) reconnectFor(r reconnectReason) { p.contact(r, p.membersFor(r)) }

// membersFor returns the members for one attempt.
func (p *Pool) membersFor(r reconnectReason) []Member {
	switch {
	case p.Leaving():
		return nil
	case r == serversFailed: // an idle client gets here, and must not copy the whole list
		return r.whomToContact(p.shuffledOthers(p.ServerMembers()), p.inRandomSample)
	}
	return r.whomToContact(p.shuffledOthers(p.Members()), p.inRandomSample)
}

// contact does a push/pull with one member after the other.
func (p *Pool) contact(r reconnectReason, members []Member) {
	for _, m := range members {
		switch r {
		case listsDiffer, serversFailed:
			if p.pushPull(m, withoutJoinIntent) {
				return // one member is enough, because gossip carries the news to the others
			}
		case encryptionChanged:
			p.pushPull(m, withJoinIntent)
		case joinUnannounced:
			wasRequested := p.mustAnnounceJoin.Swap(false) // first, because a request during the push/pull needs another intent
			if !p.pushPull(m, withJoinIntent) && wasRequested {
				p.mustAnnounceJoin.Store(true)
			}
		}
	}
}

// Values for the second argument of pushPull.
const (
	withJoinIntent    = true
	withoutJoinIntent = false
)

// pushPull exchanges member lists with m, and reports whether m has answered. With announceJoin, it also broadcasts a join intent,
// and has to wait for other joins.
func (p *Pool) pushPull(m Member, announceJoin bool) bool {
	// memberlist has no method for a single push/pull. Its Join does exactly that, if the other member is already known.
	addrs := []string{memberAddr(m)}
	var err error
	if announceJoin {
		// Serf's Join calls memberlist's Join, and then broadcasts the intent. This node is already a member, so it must
		// still accept the user events that were sent before this call.
		_, err = p.joinSerf(addrs, keepOldEvents)
	} else {
		_, err = p.serf().Memberlist().Join(addrs)
	}
	if err != nil {
		p.log.Debug("could not exchange member lists", "member", m.Name, "error", oneLineError{err})
	}
	return err == nil
}
