package leader

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"

	"lictor/agent/server/consensus/storage"
	"lictor/internal/limit"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// The leader refuses writes unless a majority of the voters has disk space for them. A single full disk does not stop the
// cluster: that server refuses entries, and catches up when it has space again.

// clusterPressure has the pressure of the whole cluster for each pressure that this server may have. So a change on this server's own disk
// takes effect at once. The pressure of the other servers is as old as the last poll.
type clusterPressure [storage.PressureCritical + 1]atomic.Int32

// isFull reports whether a server has reported too little disk space. Such a server does not count as healthy.
func (p polls) isFull(id raft.ServerID) bool { return p[id].pressure() != storage.PressureNone }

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

// updatePressure computes the pressure of the cluster from the pressure of the voters.
func (l *Leader) updatePressure(servers map[raft.ServerID]*autopilot.ServerState) {
	var otherPressures []storage.DiskPressure
	failedVoters := 0 // voters that are not alive
	for id, s := range servers {
		switch {
		case !s.HasVotingRights() || string(id) == l.cfg.NodeID:
		case s.Server.NodeStatus == autopilot.NodeAlive:
			otherPressures = append(otherPressures, l.lastPolls()[id].pressure())
		default:
			failedVoters++
		}
	}
	for ownPressure := range storage.PressureCritical + 1 {
		l.pressure[ownPressure].Store(int32(majorityPressure(append(slices.Clone(otherPressures), ownPressure), failedVoters)))
	}
}

// majorityPressure returns the pressure that a majority of the servers has. pressures has the pressure of each voter that is alive. A
// failed server counts like the fullest of those servers, so failed servers alone are no reason to refuse writes.
func majorityPressure(pressures []storage.DiskPressure, failedVoters int) storage.DiskPressure {
	pressures = append(pressures, slices.Repeat([]storage.DiskPressure{slices.Max(pressures)}, failedVoters)...)
	slices.Sort(pressures)
	return pressures[len(pressures)/2] // this element and the emptier ones before it are the smallest majority
}

// votersLowOnDisk returns the names of the servers that have too little disk space.
func (view serverView) votersLowOnDisk() (names []string) {
	for _, p := range view.peers {
		if p.Suffrage == raft.Voter && view.polls.isFull(p.ID) {
			names = append(names, view.nameOf(p))
		}
	}
	slices.Sort(names)
	return names
}

// DiskPressure returns the pressure that decides which writes the cluster accepts. Call it only on the leader.
func (l *Leader) DiskPressure() storage.DiskPressure {
	return storage.DiskPressure(l.pressure[l.cfg.Raft.DiskPressure()].Load())
}

// DiskFullError returns the error for a write that is refused because the disks are full.
func (l *Leader) DiskFullError() error {
	names := cmp.Or(strings.Join(l.view().votersLowOnDisk(), ", "), l.cfg.Node)
	return limit.FreeDisk.Errorf("%w: make room on the disk that has the data_dir of %s, or delete what is not needed",
		wire.ErrNoRoom, names)
}

// Intervals of handOverIfDiskFull.
const (
	pressureCheckEvery      = 2 * time.Second  // between two checks
	pressureRetry           = time.Minute      // before the next check after an attempt
	pressureHandOverTimeout = 15 * time.Second // for one attempt
)

// handOverIfDiskFull makes another server the leader if this server has more disk pressure than the
// cluster. A leader needs disk space, because it must write each entry itself.
func (l *Leader) handOverIfDiskFull(ctx context.Context) {
	for wait := pressureCheckEvery; sleep.Tick(ctx, wait); {
		wait = pressureCheckEvery
		if l.cfg.Raft.DiskPressure() <= l.DiskPressure() {
			continue
		}
		l.log.Warn("this leader's disk is nearly full, and other servers have free space: transferring leadership")
		handOverCtx, cancel := context.WithTimeout(ctx, pressureHandOverTimeout)
		if err := l.HandOver(handOverCtx); err != nil && ctx.Err() == nil {
			l.log.Warn("could not transfer leadership", "error", err)
		}
		cancel()
		wait = pressureRetry
	}
}
