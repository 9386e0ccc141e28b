package secureplan

import (
	"time"

	"github.com/hashicorp/serf/serf"
)

// This file computes timeouts and intervals that grow with the number of agents. In a larger datacenter, the agents spread
// their reaction to a change over a longer time (see package agent/trust), and a pass of the leader over all members costs more.

// PerAgent returns duration multiplied by the number of live agents in this datacenter.
func (s *Store) PerAgent(duration time.Duration) time.Duration {
	return duration * time.Duration(s.cfg.CountMembers(serf.StatusAlive, serf.StatusLeaving))
}

// passPausePerAgent is the pause between two passes over all members, per agent.
const passPausePerAgent = 400 * time.Microsecond

// PauseBetweenPasses returns how long the leader waits before it checks all members again, to notice failures. The result is at least
// minPause.
func (s *Store) PauseBetweenPasses(minPause time.Duration) time.Duration {
	return max(minPause, s.PerAgent(passPausePerAgent))
}
