package gossip

import (
	"math/rand/v2"
	"time"

	"lictor/internal/sleep"
)

// This file makes sure that members know each other soon after many have joined at once.
//
// Gossip announces a new member to random members, so a few members miss the announcement. When 80 members start together,
// that happens to a few of the 6,400 pairs. memberlist repairs such gaps with a push/pull, in which two members exchange
// their whole lists, but it does so rarely: in a pool of 80, a gap can last a minute and a half. So a member starts extra
// push/pulls after other members have joined. It counts the members once a second. A burst of joins triggers one push/pull
// a second while the joins continue, up to maxBurstPushPulls. A final push/pull follows when the joins stop.
//
// If each of n members sends its list of n members, n*n entries are sent. In a large pool, a member therefore postpones the
// final push/pull until enough members have joined to justify that cost.
//
// This file also broadcasts this node's join intent when other members may wrongly list the node as leaving.

const (
	// countInterval is how often a member counts the live members, to detect joins.
	countInterval = time.Second
	// entriesPerJoin is how many entries of member lists all members together may send for
	// each new member.
	entriesPerJoin = 10_000
	// A burst begins if at least 1/burstShare of all members have joined within one countInterval.
	burstShare = 8
	// maxBurstPushPulls limits the push/pulls of one burst. If members still join that fast afterwards, a new burst begins.
	maxBurstPushPulls = 10
)

// announceJoinWindow is the time after the start in which the first successful push/pull also broadcasts a join intent,
// unless a join has already sent one. One intent is enough, because gossip carries it to all members.
//
// A restarted node needs this, because Serf sends no join intent when it reconnects to the members of its snapshot. Some
// members may still hold a forced leave for the node, although they have removed the node from their lists. Without a later
// join intent, they would list the returning node as leaving for ever.
const announceJoinWindow = time.Minute

// pushPullAfterJoins does a push/pull each time one is due. It returns when the pool stops.
func (p *Pool) pushPullAfterJoins() {
	var joins joinCounter
	startedAt := time.Now()
	timer := time.NewTimer(rand.N(countInterval)) // so that members that start together take turns
	defer timer.Stop()
	for {
		select {
		case <-p.stop:
			return
		case <-timer.C:
			timer.Reset(sleep.Aligned(countInterval))
		}
		isDue := joins.recordCount(p.NumAlive())
		// guard.checkOwnStatusTime and Reconnect set mustAnnounceJoin if a member may list this node as leaving. A join
		// intent corrects that, so it is sent even if no push/pull is due.
		if p.mustAnnounceJoin.Swap(false) {
			announced := p.pushPull(withJoinIntent)
			if !announced {
				p.mustAnnounceJoin.Store(true) // try again in the next round
			}
		} else if isDue {
			announceJoin := time.Since(startedAt) < announceJoinWindow && !p.announcedJoin.Load()
			p.pushPull(announceJoin)
		}
	}
}

// joinCounter decides when a push/pull is due. The zero value is for a new pool.
type joinCounter struct {
	lastCount          int // the number of members at the last count
	pendingJoins       int // joins that no final push/pull has followed yet
	burstPushPullsLeft int // push/pulls that may still be done during the current burst
}

// recordCount records the current number of members, and reports whether a push/pull is due. It is called once per
// countInterval.
func (c *joinCounter) recordCount(members int) (pushPullDue bool) {
	newMembers := members - max(c.lastCount, 1) // at the first count, this node itself is not a new member
	c.lastCount = members
	if newMembers <= 0 {
		// The joins have stopped. The final push/pull is due, if enough members have joined to justify its cost.
		c.burstPushPullsLeft = 0
		isWorthItsCost := c.pendingJoins > 0 && c.pendingJoins*entriesPerJoin >= members*members
		if !isWorthItsCost {
			return false
		}
		c.pendingJoins = 0
		return true
	}
	c.pendingJoins += newMembers
	if c.burstPushPullsLeft > 0 {
		c.burstPushPullsLeft--
		return true
	}
	burstBegins := newMembers*burstShare >= members
	if burstBegins {
		// The push/pulls start at the next count. The members may look new only because this node has just joined, and its join
		// has already exchanged the lists.
		c.burstPushPullsLeft = maxBurstPushPulls
	}
	return false
}

// Values for the argument of pushPull.
const (
	withJoinIntent    = true
	withoutJoinIntent = false
)

// pushPull exchanges member lists with a random other member, and reports whether that member has answered. With
// announceJoin, it also broadcasts a join intent.
func (p *Pool) pushPull(announceJoin bool) bool {
	others := p.otherLiveMembers()
	if len(others) == 0 {
		return false
	}
	m := others[0]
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
		p.log.Debug("could not exchange member lists", "member", m.Name, "error", err)
	}
	return err == nil
}
