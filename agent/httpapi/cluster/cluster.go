// Package cluster has the HTTP handlers for the servers and their datacenter as a whole: Raft, Autopilot, network areas, snapshots and
// backups, the end of a takeover, user events, and the report of what is not healthy.
package cluster

import (
	"context"
	"io"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// API has the handlers. Set its fields before the first request, and never change them.
type API struct {
	Node         string // this agent's name
	Agent        Agent
	Servers      *handler.Servers
	Log          hclog.Logger
	StallTimeout time.Duration // for each part of a snapshot to arrive

	// These three functions may be nil.
	OwnProblems     func() wire.Problems // the problems that the agent finds in itself
	KnownProblems   func() wire.Problems // all problems that the agent knows without a call
	UnansweredSince func() time.Time     // since when the agent's calls to its servers have had no answer
}

// Agent is the part of the agent that the handlers need. Its methods may be called from any goroutine.
type Agent interface {
	// Authorize returns what the holder of a token may do.
	Authorize(ctx context.Context, secret string) (*acl.Caller, error)
	Members(kind gossip.Kind) []serf.Member
	// FireEvent sends a user event to a datacenter. Another datacenter checks the token. For this agent's datacenter, the
	// caller must have checked it.
	FireEvent(ctx context.Context, dc, token string, ev *wire.UserEvent) error
	Events() []wire.UserEvent
	EventsChanged() <-chan struct{}
	// Snapshot saves or restores the state of a datacenter, as req says. For a restore,
	// it reads the archive from upload. For a save, it returns the archive, which the caller
	// must close.
	Snapshot(ctx context.Context, req *wire.SnapshotRequest, upload io.Reader) (*wire.SnapshotResponse, io.ReadCloser, error)
}
