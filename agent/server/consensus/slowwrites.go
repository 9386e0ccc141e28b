package consensus

import (
	"sync/atomic"
	"time"
)

const (
	slowWrite = time.Second
	// slowRunGap is the time without any write that ends a run of slow writes.
	slowRunGap = 20 * time.Second
)

// slowWrites has the current run of slow writes, which one fast write ends.
type slowWrites struct{ run atomic.Pointer[slowRun] }

// slowRun is measured from the end of its first write, so that the writes that have waited for one stall are no run.
type slowRun struct{ firstEnded, lastEnded time.Time }

// record is called when a write has ended.
func (s *slowWrites) record(begun time.Time) {
	if time.Since(begun) < slowWrite {
		if s.run.Load() != nil { // the usual write changes no shared memory
			s.run.Store(nil)
		}
		return
	}
	now := time.Now()
	s.run.Store(&slowRun{firstEnded: s.current(now).firstEnded, lastEnded: now})
}

func (s *slowWrites) current(now time.Time) slowRun {
	if run := s.run.Load(); run != nil && now.Sub(run.lastEnded) < slowRunGap {
		return *run
	}
	return slowRun{now, now}
}

// SlowWrites returns for how long each write of this leader has taken more than a second.
func (n *Node) SlowWrites() time.Duration {
	run := n.slowWrites.current(time.Now())
	return run.lastEnded.Sub(run.firstEnded)
}
