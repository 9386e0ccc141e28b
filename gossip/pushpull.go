package gossip

import (
	"math/rand/v2"
	"time"
)

// This file makes sure that members know each other soon after many have joined at once.
//
// Gossip sends the news of a new member to random members, so a few of them miss it. When
// 80 members start together, that happens to a few of the 6,400 pairs. Members also compare
// their whole member lists with each other (memberlist calls this push/pull), but not often:
// in a pool of 80, such a gap can last a minute and a half. So after others have joined, a
// member starts a push/pull itself: every second while many join, and once when no more
// join.
//
// If each of n members sends its list of n members, n*n entries are sent. In a large pool, a
// member therefore waits until enough others have joined to be worth that.

const (
	countInterval = time.Second
	// entriesPerJoin is how many entries of member lists all members together may send for
	// each new member.
	entriesPerJoin = 10_000
	// Many join if in one countInterval at least one member in manyShare is new. Then up to
	// maxEarly push/pulls are done before the last member has joined.
	manyShare = 8
	maxEarly  = 10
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
		if p.doubted.Swap(false) {
			if !p.pushPull(true) {
				p.doubted.Store(true)
			}
		} else if due {
			p.pushPull(time.Since(begun) < newFor)
		}
	}
}

// joinCounter decides when a push/pull is due. The zero value is for a new pool.
type joinCounter struct {
	members int // at the last count
	joined  int // since the last push/pull
	early   int // push/pulls that may still be done while others join
}

// pushPullDue reports whether a push/pull is due, given the current number of members.
func (c *joinCounter) pushPullDue(members int) bool {
	joined := members - max(c.members, 1) // this node itself does not count
	c.members = members
	if joined <= 0 {
		c.early = 0
		if c.joined == 0 || c.joined*entriesPerJoin < members*members {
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
	if joined*manyShare >= members {
		c.early = maxEarly // from the next count on: if this node has just joined, it has done a push/pull
	}
	return false
}

// newFor is how long a member says again that it has joined. Serf does not say it when it goes back to the members in its
// snapshot. Others that have heard that this node has to go, and have forgotten it, would see it as leaving for ever.
const newFor = time.Minute

// pushPull exchanges member lists with a random other member. With again, it also tells all that this node has joined.
// It reports whether that member has answered.
func (p *Pool) pushPull(again bool) bool {
	others := p.others()
	if len(others) == 0 {
		return false
	}
	m := others[0]
	// To join through a member that is already known is nothing but a push/pull.
	exchange := p.serf().Memberlist().Join
	if again {
		// Events that are still on their way must not count as old.
		exchange = func(addrs []string) (int, error) { return p.joinSerf(addrs, false) }
	}
	_, err := exchange([]string{memberAddr(m)})
	if err != nil {
		p.log.Debug("could not exchange member lists", "member", m.Name, "error", err)
	}
	return err == nil
}
