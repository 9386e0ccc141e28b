package leader

import autopilot "github.com/hashicorp/raft-autopilot"

// PingsAtOnce exports pingsAtOnce.
const PingsAtOnce = pingsAtOnce

// Majority exports majority.
var Majority = majority

// TakeSessionSlots makes sessions wait whose time is over, until the result is called.
func (l *Leader) TakeSessionSlots() (free func()) {
	for range sessionWriters {
		l.sessions.slots <- struct{}{}
	}
	return func() {
		for range sessionWriters {
			<-l.sessions.slots
		}
	}
}

// PilotRaft returns Raft as autopilot sees it.
func (l *Leader) PilotRaft() autopilot.Raft { return l.pilotRaft }
