package gossip

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

// This file keeps a name conflict from stopping an established agent. Serf stops a client that loses a vote about its
// name, and one peer can forge that vote. So Serf hears of a conflict about this node's name only shortly after the
// node has joined.

// conflicts is memberlist's delegate for name conflicts: a node claims a member's name at another address.
type conflicts struct {
	memberlist.ConflictDelegate
	pool *Pool
}

// NotifyConflict implements memberlist.ConflictDelegate. memberlist holds its lock during
// the call, so it must neither wait nor call memberlist.
func (c *conflicts) NotifyConflict(known, other *memberlist.Node) {
	switch {
	case known.Name != c.pool.cfg.name():
		c.pool.moves.noteConflict(known, other)
		c.ConflictDelegate.NotifyConflict(known, other)
	case hasID(other.Meta, c.pool.cfg.NodeID) && !c.pool.joined.longAgo():
		// The other node may be this agent before its restart. announceMove finds out whether it still runs.
	default:
		c.contestName(other)
	}
}

// contestName handles another machine that has the name of this node.
func (c *conflicts) contestName(other *memberlist.Node) {
	if c.pool.joined.longAgo() {
		c.pool.warn("name", "another machine uses the name of this agent: if it is yours, give it another node_name",
			"name", other.Name, "addr", other.Address())
		return
	}
	c.ConflictDelegate.NotifyConflict(&memberlist.Node{Name: other.Name}, other) // Serf reads only the name of the local node
}

// joinTime records when a pool first had other members. If two machines have the same name, the machine that joins
// later gives up the name. It detects the conflict as soon as it joins.
type joinTime struct{ first atomic.Pointer[time.Time] }

// newcomerTime is how long after its first join an agent still gives up its name in a conflict.
const newcomerTime = 10 * time.Second

// note records that the pool has another member. Later calls do nothing.
func (j *joinTime) note() {
	if j.first.Load() == nil {
		now := time.Now()
		j.first.CompareAndSwap(nil, &now)
	}
}

// longAgo reports whether the pool first had another member more than newcomerTime ago.
func (j *joinTime) longAgo() bool {
	first := j.first.Load()
	return first != nil && time.Since(*first) > newcomerTime
}
