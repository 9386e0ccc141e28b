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
	"lictor/rpc/wire"
)

// rooms records how much room the disks of the servers have. The leader refuses writes if
// no majority has room for them. A single full disk stops nothing. Its server refuses
// entries, and catches up when it has room again.
type rooms struct {
	// cluster has the room of the whole cluster, for each possible room of this server. So
	// a change of this server's own room counts at once. The room of the others is as old as
	// autopilot's last check.
	cluster [consensus.RoomNone + 1]atomic.Int32

	mu       sync.Mutex // guards the fields below
	byServer map[raft.ServerID]consensus.Room
	// short has the names of the voters that have too little room.
	short []string
}

func newRooms() *rooms {
	r := &rooms{byServer: map[raft.ServerID]consensus.Room{}}
	r.judge("", nil)
	return r
}

// note records the room that a server has reported. A server that does not answer keeps
// its last value.
func (r *rooms) note(id raft.ServerID, room int) {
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

// judge computes the room of the cluster from that of the voters. self is the id of this
// server.
func (r *rooms) judge(self raft.ServerID, servers map[raft.ServerID]*autopilot.ServerState) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var others []consensus.Room
	gone := 0
	r.short = nil
	for id, s := range servers {
		if !s.HasVotingRights() {
			continue
		}
		if r.byServer[id] != consensus.RoomEnough {
			r.short = append(r.short, s.Server.Name)
		}
		switch {
		case id == self:
		case s.Server.NodeStatus == autopilot.NodeAlive:
			others = append(others, r.byServer[id])
		default:
			gone++
		}
	}
	slices.Sort(r.short)
	for local := range consensus.RoomNone + 1 {
		r.cluster[local].Store(int32(majority(append(slices.Clone(others), local), gone)))
	}
}

// majority returns the room that a majority of the servers has. rooms has the room of
// each server that answers. Failed servers count like the worst of those, so they alone
// are no reason to refuse writes.
func majority(rooms []consensus.Room, failed int) consensus.Room {
	rooms = append(rooms, slices.Repeat([]consensus.Room{slices.Max(rooms)}, failed)...)
	slices.Sort(rooms)
	return rooms[len(rooms)/2]
}

// names returns the names of the servers that have too little room.
func (r *rooms) names() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(r.short, ", ")
}

// Room returns how much room the cluster has for writes. Call it only on the leader.
func (l *Leader) Room() consensus.Room {
	return consensus.Room(l.rooms.cluster[l.cfg.Raft.Room()].Load())
}

// NoRoom returns the error for a write that is refused because the disks are full.
func (l *Leader) NoRoom() error {
	names := cmp.Or(l.rooms.names(), l.cfg.Node)
	return fmt.Errorf("%w: make room on the disk that has the data_dir of %s, or delete what is not needed", wire.ErrNoRoom, names)
}

// Times of leaveFullDisk.
const (
	roomLook  = 2 * time.Second  // between two checks
	roomRetry = time.Minute      // before the next check after an attempt
	roomLeave = 15 * time.Second // for one attempt
)

// leaveFullDisk makes another server the leader if this one has less room than the
// cluster. A leader needs room, because it must write each entry itself.
func (l *Leader) leaveFullDisk(ctx context.Context) {
	for wait := roomLook; pause(ctx, wait); {
		wait = roomLook
		if l.cfg.Raft.Room() <= l.Room() {
			continue
		}
		l.log.Warn("the disk of this leader is nearly full, and other servers have room: handing over")
		hand, cancel := context.WithTimeout(ctx, roomLeave)
		if err := l.HandOver(hand); err != nil && ctx.Err() == nil {
			l.log.Warn("could not hand the leadership over", "error", err)
		}
		cancel()
		wait = roomRetry
	}
}
