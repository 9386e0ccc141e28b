package gossip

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

const (
	// entriesPerJoin is how many entries of member lists all members together may send for
	// each new member.
	entriesPerJoin = 10_000
	// A burst begins if at least 1/burstDivisor of all members have joined within one reconnectInterval.
	burstDivisor = 8
	// maxBurstPushPulls limits the push/pulls of one burst. If members still join that fast afterwards, a new burst begins.
	maxBurstPushPulls = 10
)

// joinCounter decides when a push/pull is due. The zero value is for a new pool.
type joinCounter struct {
	lastCount          int // the number of members at the last count
	pendingJoins       int // joins that no final push/pull has followed yet
	burstPushPullsLeft int // push/pulls that may still be done during the current burst
}

// recordCount records the current number of members, and reports whether a push/pull is due. It is called once per
// reconnectInterval.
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
	burstBegins := newMembers*burstDivisor >= members
	if burstBegins {
		// The push/pulls start at the next count. The members may look new only because this node has just joined, and its join
		// has already exchanged the lists.
		c.burstPushPullsLeft = maxBurstPushPulls
	}
	return false
}
