package leader

import "github.com/hashicorp/raft"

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

// Promote gives a server a vote as autopilot does.
func Promote(r *raft.Raft, id raft.ServerID, addr raft.ServerAddress) error {
	return pilotRaft{r}.AddVoter(id, addr, 0, 0).Error()
}
