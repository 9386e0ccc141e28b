package gossip

import (
	"time"

	"github.com/hashicorp/serf/serf"
)

// This file decides when the pool starts a push/pull of its own, and with which members. It does no I/O: see reconnect.go.

// A reconnectReason is a case in which Serf and memberlist would repair the member lists too late, or never. Serf tries only one
// random failed member every 30 s, and memberlist's own push/pulls are at least as far apart.
type reconnectReason int

const (
	// listsDiffer means that this node may have missed the announcement of a new member (see joinCounter), or that other
	// members have an old address of this node (see announceMove).
	listsDiffer reconnectReason = iota
	// joinUnannounced means that a member may list this node as leaving. A join intent corrects that.
	joinUnannounced
	// serversFailed means that this client sees no live server. A server that was restored from a backup knows no member, so a
	// client has to contact it.
	serversFailed
	// encryptionChanged means that this node has a new key or posture. The old one may be why members have failed.
	encryptionChanged

	numReconnectReasons
)

const (
	reconnectInterval = time.Second      // between two calls of reconnectSchedule.due
	seekInterval      = 10 * time.Second // between two searches for the servers

	// announceJoinWindow is the time after the start in which the first successful push/pull also broadcasts a join intent,
	// unless a join has already sent one. One intent is enough, because gossip carries it to all members.
	//
	// A restarted node needs this, because Serf sends no join intent when it reconnects to the members of its snapshot. Some
	// members may still hold a forced leave for the node, although they have removed the node from their lists. Without a later
	// join intent, they would list the returning node as leaving for ever.
	announceJoinWindow = time.Minute
)

// All members may have the same reason at the same time. These limits keep the work from growing with the pool.
const (
	maxRejoin = 8 // how many failed members this node tries in one attempt
	rejoiners = 8 // how many members try the same failed member after a change of the encryption, on average
	seekers   = 3 // how many members search for the servers in each interval, on average; one success is enough for all
)

// reconnectFacts is what the schedule knows about the pool.
type reconnectFacts struct {
	age              time.Duration // since the pool was opened
	numAlive         int
	isServer         bool
	isSimulation     bool // a simulation loses no announcements of members
	mustAnnounceJoin bool
	announcedJoin    bool
	running          [numReconnectReasons]bool // the last attempt for this reason has not ended
}

// reconnectSchedule decides when an attempt is due. The zero value is for a new pool.
type reconnectSchedule struct {
	joins     joinCounter
	sinceSeek time.Duration // since the last search for the servers has ended
}

// due returns the reasons for which an attempt starts now. It is called once per reconnectInterval. It never returns
// encryptionChanged, which does not wait for the schedule.
func (s *reconnectSchedule) due(f reconnectFacts) (reasons []reconnectReason) {
	if !f.isServer && !f.running[serversFailed] {
		s.sinceSeek += reconnectInterval
		if s.sinceSeek >= seekInterval {
			s.sinceSeek = 0
			reasons = append(reasons, serversFailed) // whomToContact chooses nobody while a server is alive
		}
	}
	if f.isSimulation || f.running[listsDiffer] || f.running[joinUnannounced] {
		return reasons
	}
	followsJoins := s.joins.recordCount(f.numAlive)
	owesFirstIntent := f.age < announceJoinWindow && !f.announcedJoin
	switch {
	case f.mustAnnounceJoin, followsJoins && owesFirstIntent:
		return append(reasons, joinUnannounced)
	case followsJoins:
		return append(reasons, listsDiffer)
	}
	return reasons
}

// whomToContact chooses the members for one attempt. It never chooses a member that has left. others has the other members in
// random order; for serversFailed, only the servers. inSample is Pool.inRandomSample.
func (r reconnectReason) whomToContact(others []Member, inSample func(n int) bool) (chosen []Member) {
	switch r {
	case listsDiffer, joinUnannounced:
		return firstWithStatus(others, serf.StatusAlive, 1)
	case serversFailed:
		hasLiveServer := len(firstWithStatus(others, serf.StatusAlive, 1)) > 0
		if !hasLiveServer && inSample(seekers) {
			return firstWithStatus(others, serf.StatusFailed, maxRejoin)
		}
	case encryptionChanged:
		for _, m := range others {
			if m.Status == serf.StatusFailed && len(chosen) < maxRejoin && inSample(rejoiners) {
				chosen = append(chosen, m)
			}
		}
	}
	return chosen
}

func firstWithStatus(list []Member, status serf.MemberStatus, limit int) (found []Member) {
	for _, m := range list {
		if m.Status == status && len(found) < limit {
			found = append(found, m)
		}
	}
	return found
}

// joinCounter makes sure that members know each other soon after many have joined at once.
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
