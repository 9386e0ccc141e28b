package leader

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"

	"lictor/agent/server/consensus"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// The leader refuses writes unless a majority of the voters has room (free disk space) for them. A single full disk does not stop the
// cluster: that server refuses entries, and catches up when it has room again.
//
// A higher consensus.Room means a fuller disk: RoomEnough < RoomLow < RoomNone.

// clusterRoom has the consensus.Room of the whole cluster for each room that this server may have. So a change on this server's own disk
// takes effect at once. The room of the other servers is as old as the last poll.
type clusterRoom [consensus.RoomNone + 1]atomic.Int32

// isFull reports whether a server has reported too little room. Such a server does not count as healthy.
func (p polls) isFull(id raft.ServerID) bool { return p[id].room() != consensus.RoomEnough }

// clusterHealth returns whether the cluster is healthy, and how many voters may fail. It corrects autopilot's own verdict, which
// knows nothing of disks: a voter with a full disk refuses entries, so it cannot stand in for a voter that fails.
func (p polls) clusterHealth(state *autopilot.State) (healthy bool, failureTolerance int) {
	healthy, failureTolerance = state.Healthy, state.FailureTolerance
	for id, s := range state.Servers {
		if !p.isFull(id) {
			continue
		}
		healthy = false
		countsForTolerance := s.Health.Healthy && s.HasVotingRights()
		if countsForTolerance {
			failureTolerance--
		}
	}
	return healthy, max(failureTolerance, 0)
}

// updateRoom computes the room of the cluster from the room of the voters.
func (l *Leader) updateRoom(servers map[raft.ServerID]*autopilot.ServerState) {
	var otherRooms []consensus.Room
	failedVoters := 0 // voters that are not alive
	for id, s := range servers {
		switch {
		case !s.HasVotingRights() || string(id) == l.cfg.NodeID:
		case s.Server.NodeStatus == autopilot.NodeAlive:
			otherRooms = append(otherRooms, l.lastPolls()[id].room())
		default:
			failedVoters++
		}
	}
	for ownRoom := range consensus.RoomNone + 1 {
		l.room[ownRoom].Store(int32(majorityRoom(append(slices.Clone(otherRooms), ownRoom), failedVoters)))
	}
}

// majorityRoom returns the room that a majority of the servers has. rooms has the room of each voter that is alive. A
// failed server counts like the fullest of those servers, so failed servers alone are no reason to refuse writes.
func majorityRoom(rooms []consensus.Room, failedVoters int) consensus.Room {
	rooms = append(rooms, slices.Repeat([]consensus.Room{slices.Max(rooms)}, failedVoters)...)
	slices.Sort(rooms)
	return rooms[len(rooms)/2] // this element and the emptier ones before it are the smallest majority
}

// votersLowOnRoom returns the names of the servers that have too little room.
func (view serverView) votersLowOnRoom() (names []string) {
	for _, p := range view.peers {
		if p.Suffrage == raft.Voter && view.polls.isFull(p.ID) {
			names = append(names, view.nameOf(p))
		}
	}
	slices.Sort(names)
	return names
}

// Room returns how much room the cluster has for writes. Call it only on the leader.
func (l *Leader) Room() consensus.Room {
	return consensus.Room(l.room[l.cfg.Raft.Room()].Load())
}

// NoRoom returns the error for a write that is refused because the disks are full.
func (l *Leader) NoRoom() error {
	names := cmp.Or(strings.Join(l.view().votersLowOnRoom(), ", "), l.cfg.Node)
	return fmt.Errorf("%w: make room on the disk that has the data_dir of %s, or delete what is not needed", wire.ErrNoRoom, names)
}

// Intervals of handOverIfDiskFull.
const (
	roomCheckEvery      = 2 * time.Second  // between two checks
	roomRetry           = time.Minute      // before the next check after an attempt
	roomHandOverTimeout = 15 * time.Second // for one attempt
)

// handOverIfDiskFull makes another server the leader if this server has less room than the
// cluster. A leader needs room, because it must write each entry itself.
func (l *Leader) handOverIfDiskFull(ctx context.Context) {
	for wait := roomCheckEvery; sleep.Tick(ctx, wait); {
		wait = roomCheckEvery
		if l.cfg.Raft.Room() <= l.Room() { // a lower value means more room
			continue
		}
		l.log.Warn("the disk of this leader is nearly full, and other servers have room: handing over")
		handOverCtx, cancel := context.WithTimeout(ctx, roomHandOverTimeout)
		if err := l.HandOver(handOverCtx); err != nil && ctx.Err() == nil {
			l.log.Warn("could not hand the leadership over", "error", err)
		}
		cancel()
		wait = roomRetry
	}
}
