package leader

import autopilot "github.com/hashicorp/raft-autopilot"

// PingsAtOnce exports pingsAtOnce.
const PingsAtOnce = pingsAtOnce

// Majority exports majority.
var Majority = majorityPressure

// TakeSessionSlots makes sessions wait whose time is over, until the result is called.
func (l *Leader) TakeSessionSlots() (free func()) {
	for range sessionWriters {
		l.sessions.writeSlots <- struct{}{}
	}
	return func() {
		for range sessionWriters {
			<-l.sessions.writeSlots
		}
	}
}

// PilotRaft returns Raft as autopilot sees it.
func (l *Leader) PilotRaft() autopilot.Raft { return l.pilotRaft }
