package secureplan

import (
	"time"

	"github.com/hashicorp/serf/serf"
)

// This file computes timeouts and intervals that grow with the number of agents. In a larger datacenter, the agents spread
// their reaction to a change over a longer time (see package identity), and a pass of the leader over all members costs more.

// PerAgent returns share multiplied by the number of live agents in this datacenter.
func (k *Keeper) PerAgent(share time.Duration) time.Duration {
	return share * time.Duration(k.cfg.CountMembers(serf.StatusAlive, serf.StatusLeaving))
}

// passShare is the pause between two passes over all members, per agent.
const passShare = 400 * time.Microsecond

// BetweenPasses returns how long the leader waits before it checks all members again, to notice failures. The result is at
// least shortest.
func (k *Keeper) BetweenPasses(shortest time.Duration) time.Duration {
	return max(shortest, k.PerAgent(passShare))
}
