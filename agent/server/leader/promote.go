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
		left := config.ServerStabilizationTime - time.Since(s.Health.StableSince)
		switch {
		case left <= 0:
			l.promote(ctx, string(id), s.Server.Name)
		case wait == 0 || left < wait:
			wait = left
		}
	}
	return wait
}

// promote makes a non-voter of the cluster a voter. If that fails, autopilot tries again later, and logs the error.
func (l *Leader) promote(ctx context.Context, id, name string) {
	peer, listed := l.cfg.Raft.Server(id)
	if !listed || peer.Suffrage == raft.Voter || ctx.Err() != nil {
		return
	}
	if l.pilotRaft.AddVoter(peer.ID, peer.Address, 0, 0).Error() == nil {
		l.log.Info("gave a vote to a server that is stable", "server", name, "id", id)
	}
}
