package checkup

import (
	"context"
	"errors"
	"time"

	"lictor/agent/members"
	"lictor/agent/telemetry/health"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file finds out whether a client agent is disconnected from its servers. A call without an answer only raises the suspicion,
// because its caller may have given up, or it has waited for a leader.

// NoteAnswer records whether a server has answered a call.
func (c *Checkup) NoteAnswer(err error) {
	switch answered := err == nil || isRemote(err); {
	case answered && c.unansweredSince.Load() != nil:
		c.unansweredSince.Store(nil)
	case !answered && !errors.Is(err, wire.ErrRateLimited):
		c.unansweredSince.CompareAndSwap(nil, new(time.Now()))
	}
}

// UnansweredSince returns since when the calls of a client agent have had no answer, or the zero time.
func (c *Checkup) UnansweredSince() time.Time {
	if since := c.unansweredSince.Load(); since != nil {
		return *since
	}
	return time.Time{}
}

// WatchServers maintains the symptom health.Disconnected until ctx ends.
func (c *Examiner) WatchServers(ctx context.Context) error {
	var failure error
	var triedAt time.Time
	for sleep.Tick(ctx, health.Round) {
		wasDisconnected := failure != nil
		since := c.UnansweredSince()
		switch {
		case since.IsZero():
			failure = nil
		case time.Since(triedAt) >= c.Pause(0): // in a small cluster, that is each round
			triedAt = time.Now()
			failure = c.tryServers(ctx)
		}
		c.symptoms.Set(health.Disconnected, since, failure)
		if wasDisconnected && failure == nil {
			c.Registry.SyncSoon() // the catalog is out of date until then
		}
	}
	return nil
}

// tryServers returns an error if gossip has live servers, and none of them answers.
func (c *Examiner) tryServers(ctx context.Context) error {
	err := members.AskForLeader(ctx, c.Router, c.Datacenter)
	if errors.Is(err, wire.ErrNoLeader) {
		err = nil
	}
	c.NoteAnswer(err)
	if c.UnansweredSince().IsZero() || errors.Is(err, wire.ErrNoServers) {
		return nil
	}
	return err
}
