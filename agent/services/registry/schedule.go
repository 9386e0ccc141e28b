package registry

import (
	"math"
	"math/rand/v2"
	"time"

	"lictor/internal/sleep"
)

// This file schedules the anti-entropy runs, in which the agent compares its services and checks with the catalog. The
// servers should get a bounded rate of comparisons from a cluster of any size, and no agent should wait long to send
// its own change.

// Times of comparisons.
const (
	syncInterval  = time.Minute // minimum time between two regular comparisons
	syncThreshold = 128         // number of nodes above which the interval grows
	syncFirst     = time.Second // pause before the first retry; doubles up to syncRetry
	syncRetry     = 12 * time.Second
	syncSoon      = 3 * time.Second // maximum delay of a comparison that was requested, in a small cluster
	// syncCost, multiplied by the number of nodes, is the time over which the agents spread a cluster-wide comparison. The
	// servers then get about 100 comparisons a second.
	syncCost = 10 * time.Millisecond
)

// intervalFactor returns how many times longer the interval is in a cluster of n nodes.
func intervalFactor(n int) int {
	if n <= syncThreshold {
		return 1
	}
	return int(math.Ceil(math.Log2(float64(n))-math.Log2(syncThreshold))) + 1
}

// spread returns the time window over which a cluster of n nodes spreads work that every agent must do.
func spread(n int) time.Duration { return max(syncSoon, time.Duration(n)*syncCost) }

// schedule has the time of the next comparison. Only the goroutine of sync uses it.
type schedule struct {
	nodes func() int
	timer *time.Timer
	due   time.Time // when timer fires

	requested    bool          // a comparison was requested since the last one
	unsent       bool          // this agent has a change that the servers lack
	failingSince time.Time     // zero while the servers answer
	pause        time.Duration // the current backoff
}

// newSchedule returns the schedule of an agent that has just started. Its timer is stopped, because sync makes the first
// comparison without waiting for it.
func newSchedule(nodes func() int) *schedule {
	s := &schedule{nodes: nodes, timer: time.NewTimer(0), unsent: true}
	s.timer.Stop()
	return s
}

// planAfter replaces the time of the next comparison.
func (s *schedule) planAfter(d time.Duration) {
	s.due = time.Now().Add(d)
	s.timer.Reset(d)
}

// planWithin is like planAfter, but keeps a comparison that is due earlier.
func (s *schedule) planWithin(d time.Duration) {
	if d < time.Until(s.due) {
		s.planAfter(d)
	}
}

// onLocalRequest schedules a comparison after an event that affects only this agent.
func (s *schedule) onLocalRequest() {
	s.requested = true
	s.planWithin(rand.N(syncSoon))
}

// onClusterRequest schedules a comparison after an event that all agents see, at a random time within the spread window.
//
// If calls to the servers are failing, the window shrinks to the duration of that outage, but not below syncSoon. So an agent
// that has just started compares soon after it finds its first server. After a long outage, many agents are waiting, and they use
// the whole window.
func (s *schedule) onClusterRequest() {
	if s.requested {
		return
	}
	s.requested = true
	window := spread(s.nodes())
	if !s.failingSince.IsZero() {
		window = min(window, max(syncSoon, time.Since(s.failingSince)))
	}
	s.planWithin(rand.N(window))
}

// onChange records that this agent has a change to send. During an outage, onFailure gives an extra delay to an agent without
// changes. The first change cancels that extra delay.
func (s *schedule) onChange() {
	if !s.unsent && !s.failingSince.IsZero() {
		s.planWithin(sleep.Jitter(s.pause, 1, 2))
	}
	s.unsent = true
}

// onCompared plans the next regular comparison.
func (s *schedule) onCompared() {
	s.planAfter(sleep.Jitter(syncInterval*time.Duration(intervalFactor(s.nodes())), 1, 2))
}

// onSuccess ends the backoff, after the servers have answered all calls of a round.
func (s *schedule) onSuccess() { s.failingSince, s.pause = time.Time{}, 0 }

// onFailure plans the next attempt after no server has answered. In a large cluster, agents without a change wait longer.
func (s *schedule) onFailure() {
	if s.failingSince.IsZero() {
		s.failingSince = time.Now()
	}
	s.pause = sleep.Backoff{First: syncFirst, Limit: syncRetry}.After(s.pause)
	delay := sleep.Jitter(s.pause, 1, 2)
	if !s.unsent {
		// In a small cluster this adds nothing.
		delay += sleep.Jitter(spread(s.nodes())-syncSoon, 0, 1)
	}
	s.planAfter(delay)
}
