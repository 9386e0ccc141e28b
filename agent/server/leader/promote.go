package leader

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"
)

// promoteWhenStable makes a server a voter as soon as it has been healthy for the stabilization time. It returns when
// ctx ends. Autopilot would promote the server only in its next round, and its rounds are rare because each one reads
// all members.
func (l *Leader) promoteWhenStable(ctx context.Context) {
	var due <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.healthChecked:
		case <-due:
		}
		due = nil
		if wait := l.promoteStable(ctx); wait > 0 {
			due = time.After(wait)
		}
	}
}

// promoteStable promotes the non-voters that are stable. It returns the time until the next non-voter is stable, or 0
// if none is waiting.
func (l *Leader) promoteStable(ctx context.Context) (wait time.Duration) {
	config, state := l.pilot.AutopilotConfig(), l.autopilot.GetState()
	if config == nil || state == nil {
		return 0
	}
	for id, s := range state.Servers {
		if s.State != autopilot.RaftNonVoter || !s.Health.Healthy {
			continue
		}
		remaining := config.ServerStabilizationTime - time.Since(s.Health.StableSince)
		switch {
		case remaining <= 0:
			l.promote(ctx, string(id), s.Server.Name)
		case wait == 0 || remaining < wait:
			wait = remaining
		}
	}
	return wait
}

// promote makes a non-voter of the cluster a voter. If that fails, autopilot tries again later, and logs the error.
func (l *Leader) promote(ctx context.Context, id, name string) {
	peer, inRaftConfig := l.cfg.Raft.Server(id)
	if !inRaftConfig || peer.Suffrage == raft.Voter || ctx.Err() != nil {
		return
	}
	const anyPrevIndex, noTimeout = 0, 0
	if err := l.pilotRaft.AddVoter(peer.ID, peer.Address, anyPrevIndex, noTimeout).Error(); err == nil {
		l.log.Info("promoted a stable server to voter", "server", name, "id", id)
	}
}
