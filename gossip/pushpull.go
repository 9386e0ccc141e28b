package gossip

import (
	"math/rand/v2"
	"time"
)

// This file makes sure that members know each other soon after many have joined at once.
//
// Gossip announces a new member to random members, so a few members miss the announcement. When 80 members start
// together, that happens to a few of the 6,400 pairs. memberlist repairs such gaps with a push/pull, in which two
// members exchange their whole lists, but it does so rarely: in a pool of 80, a gap can last a minute and a half. So a
// member starts extra push/pulls after other members have joined: one every second during a burst of joins, and one
// more when the joins stop.
//
// If each of n members sends its list of n members, n*n entries are sent. In a large pool, a member therefore waits
// until enough members have joined to justify that cost.

const (
	countInterval = time.Second
	// entriesPerJoin is how many entries of member lists all members together may send for
	// each new member.
	entriesPerJoin = 10_000
	// A burst begins if at least one in burstShare members is new within one countInterval. Up to maxEarly push/pulls
	// are done during a burst.
	burstShare = 8
	maxEarly   = 10
)

// pushPullAfterJoins does a push/pull each time one is due. It returns when the pool stops.
func (p *Pool) pushPullAfterJoins() {
	var joins joinCounter
	begun := time.Now()
	wait := time.NewTimer(rand.N(countInterval)) // so that members that start together take turns
	defer wait.Stop()
	for {
		select {
		case <-p.stop:
			return
		case <-wait.C:
			wait.Reset(countInterval)
		}
		due := joins.pushPullDue(p.NumAlive())
		if p.mustAnnounceJoin.Swap(false) {
			announced := p.pushPull(true)
			if !announced {
				p.mustAnnounceJoin.Store(true) // try again in the next round
			}
		} else if due {
			announceJoin := time.Since(begun) < announceJoinWindow && !p.announcedJoin.Load()
			p.pushPull(announceJoin)
		}
	}
}

// joinCounter decides when a push/pull is due. The zero value is for a new pool.
type joinCounter struct {
	members int // the number of members at the last count
	joined  int // the members that have joined since the last push/pull that followed the end of the joins
	early   int // push/pulls that may still be done during the current burst
}

// pushPullDue reports whether a push/pull is due, given the current number of members.
func (c *joinCounter) pushPullDue(members int) bool {
	joined := members - max(c.members, 1) // this node itself does not count
	c.members = members
	if joined <= 0 {
		// The joins have stopped. One more push/pull is due, if enough members have joined to justify its cost.
		c.early = 0
		isWorthItsCost := c.joined > 0 && c.joined*entriesPerJoin >= members*members
		if !isWorthItsCost {
			return false
		}
		c.joined = 0
		return true
	}
	c.joined += joined
	if c.early > 0 {
		c.early--
		return true
	}
	burstBegins := joined*burstShare >= members
	if burstBegins {
		// The push/pulls start at the next count. The members may be new because this node has just joined, which was a push/pull.
		c.early = maxEarly
	}
	return false
}

// announceJoinWindow is how long after the start a push/pull also broadcasts a join intent. Serf sends no join intent
// when it reconnects to the members of its snapshot. Members that have received a forced leave for this node, and have
// since forgotten the node, would list it as leaving for ever. The intent is sent only once, because gossip carries it
// to all members.
const announceJoinWindow = time.Minute

// pushPull exchanges member lists with a random other member, and reports whether that member has answered. With
// announceJoin, it also broadcasts a join intent.
func (p *Pool) pushPull(announceJoin bool) bool {
	others := p.otherLiveMembers()
	if len(others) == 0 {
		return false
	}
	m := others[0]
	// To join through a member that is already known is nothing but a push/pull.
	exchange := p.serf().Memberlist().Join
	if announceJoin {
		// Events that are still on their way must not count as old.
		exchange = func(addrs []string) (int, error) { return p.joinSerf(addrs, false) }
	}
	_, err := exchange([]string{memberAddr(m)})
	if err != nil {
		p.log.Debug("could not exchange member lists", "member", m.Name, "error", err)
	}
	return err == nil
}
