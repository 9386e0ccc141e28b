package leader

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"

	"lictor/agent/server/consensus"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// rooms records how much room (free space) the disks of the servers have. The leader refuses writes unless a majority of the voters
// has room for them. A single full disk does not stop the cluster: that server refuses entries, and catches up when it
// has room again.
//
// A higher consensus.Room means a fuller disk: RoomEnough < RoomLow < RoomNone.
type rooms struct {
	// cluster[ownRoom] is the consensus.Room of the whole cluster, if this server has ownRoom. It is computed in advance for
	// each possible value, so a change on this server's own disk takes effect at once. The room of the other servers is as old
	// as autopilot's last check.
	cluster [consensus.RoomNone + 1]atomic.Int32

	mu       sync.Mutex // guards the fields below
	byServer map[raft.ServerID]consensus.Room
	// lowVoters has the names of the voters that have too little room.
	lowVoters []string
}

func newRooms() *rooms {
	r := &rooms{byServer: map[raft.ServerID]consensus.Room{}}
	r.recompute("", nil)
	return r
}

// set records the room that a server has reported. A server that does not answer keeps
// its last value.
func (r *rooms) set(id raft.ServerID, room int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.byServer[id] = consensus.Room(min(max(room, 0), int(consensus.RoomNone)))
}

// get returns the room that a server has last reported.
func (r *rooms) get(id raft.ServerID) consensus.Room {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byServer[id]
}

// isFull reports whether a server has reported too little room. Such a server does not count as healthy.
func (r *rooms) isFull(id raft.ServerID) bool { return r.get(id) != consensus.RoomEnough }

// clusterHealth returns whether the cluster is healthy, and how many voters may fail. It corrects autopilot's own verdict, which
// knows nothing of disks: a voter with a full disk refuses entries, so it cannot stand in for a voter that fails.
func (r *rooms) clusterHealth(state *autopilot.State) (healthy bool, failureTolerance int) {
	healthy, failureTolerance = state.Healthy, state.FailureTolerance
	for id, s := range state.Servers {
		if !r.isFull(id) {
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

// recompute computes the room of the cluster from the room of the voters. self is the id of this server.
func (r *rooms) recompute(self raft.ServerID, servers map[raft.ServerID]*autopilot.ServerState) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var otherRooms []consensus.Room
	failedVoters := 0 // voters that are not alive
	r.lowVoters = nil
	for id, s := range servers {
		if !s.HasVotingRights() {
			continue
		}
		if r.byServer[id] != consensus.RoomEnough {
			r.lowVoters = append(r.lowVoters, s.Server.Name)
		}
		switch {
		case id == self:
		case s.Server.NodeStatus == autopilot.NodeAlive:
			otherRooms = append(otherRooms, r.byServer[id])
		default:
			failedVoters++
		}
	}
	slices.Sort(r.lowVoters)
	for ownRoom := range consensus.RoomNone + 1 {
		r.cluster[ownRoom].Store(int32(majorityRoom(append(slices.Clone(otherRooms), ownRoom), failedVoters)))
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
func (r *rooms) votersLowOnRoom() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.lowVoters)
}

// Room returns how much room the cluster has for writes. Call it only on the leader.
func (l *Leader) Room() consensus.Room {
	return consensus.Room(l.rooms.cluster[l.cfg.Raft.Room()].Load())
}

// NoRoom returns the error for a write that is refused because the disks are full.
func (l *Leader) NoRoom() error {
	names := cmp.Or(strings.Join(l.rooms.votersLowOnRoom(), ", "), l.cfg.Node)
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
	for wait := roomCheckEvery; sleep.For(ctx, wait); {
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
