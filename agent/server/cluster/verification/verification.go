// Package verification finds servers whose data differs from that of the others, whatever the cause was.
//
// The leader compares in rounds, and writes nothing to the log for that:
//
//  1. It calls Verification.Begin on each server. The server replies with the index that it has applied, and keeps its state
//     after each further entry.
//  2. It calls Verification.Digests with the highest of these indexes. Each server replies with the digests of its state at
//     that index.
//
// The digests are computed from the state itself, so a difference outlasts restarts and snapshots, and ends when the data is
// the same again. Only servers that run the leader's release take part. The result is in the leader's memory; a new leader
// compares at once.
//
// Package takeover compares with servers of Consul, which have no digests: it reads their objects as a client would.
package verification

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/version"
)

// ServerList tells which servers form the cluster.
type ServerList interface {
	RaftGetConfiguration(context.Context, *wire.DCSpecificRequest, *wire.RaftConfiguration) error
}

// Settings are those of raft_logstore.verification.
type Settings struct {
	Enabled  bool
	Interval time.Duration // between two rounds
}

// Config configures a Verifier. If Enabled is true, all fields are required.
type Config struct {
	call.Server
	Settings
	Raft         ServerList
	FSM          *fsm.FSM
	AppliedIndex func() uint64 // of Raft
}

// Verifier computes the digests of this server, and compares those of all servers while this one leads. It is safe for
// concurrent use.
type Verifier struct {
	cfg     Config
	calls   *call.Methods
	finding atomic.Pointer[finding] // nil if no difference is known

	mu          sync.Mutex // held while digests are computed; guards the fields below
	cachedState stateID
	tables      map[string][]byte // the digests of cachedState
}

// stateID identifies one state of this process.
type stateID struct {
	store uint64 // changes when a restore replaces the store
	index uint64
}

// New returns a Verifier, and adds its methods to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Verifier {
	v := &Verifier{cfg: cfg, calls: calls}
	calls.Add( // only servers may call them
		call.Unary(calls, wire.MethodVerificationBegin, call.Free, v.begin),
		call.Unary(calls, wire.MethodVerificationDigests, call.Free, v.digests),
	)
	return v
}

var errDisabled = errors.New("raft_logstore.verification.enabled is false on this server")

func (v *Verifier) begin(_ context.Context, _ *wire.Empty, reply *wire.VerificationStart) error {
	if !v.cfg.Enabled {
		return errDisabled
	}
	reply.Index, reply.Build = v.cfg.FSM.KeepStates(), version.Tag()
	return nil
}

const (
	catchUpTimeout = 5 * time.Second // for this server to apply what the leader has applied
	catchUpPoll    = 10 * time.Millisecond
)

// digests replies with the digests of the state at req.Index. If that is the same state as in the last call, it reuses the
// result.
func (v *Verifier) digests(ctx context.Context, req *wire.DigestsRequest, reply *wire.Digests) error {
	if !v.cfg.Enabled {
		return errDisabled
	}
	catchUpCtx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	// req.Index alone does not identify the data. After an operator has restored a snapshot, the leader's state has an index from
	// before the restore, and a follower that still waits for the snapshot has other data at the same index. Raft's applied index
	// does advance with the restore. So this server first waits until it has reached req.Applied, the leader's applied index.
	awaitLeadersIndex := func(ctx context.Context) error {
		for v.cfg.AppliedIndex() < req.Applied {
			if !sleep.For(ctx, catchUpPoll) {
				return ctx.Err()
			}
		}
		return nil
	}
	stateAtIndex, err := v.cfg.FSM.StateAt(catchUpCtx, req.Index, awaitLeadersIndex)
	if err != nil {
		return err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if id := (stateID{stateAtIndex.Store, stateAtIndex.Index}); id != v.cachedState {
		begun := time.Now()
		tables, err := stateAtIndex.Digests(ctx)
		if err != nil {
			return err
		}
		v.cachedState, v.tables = id, tables
		reply.Took = time.Since(begun)
	}
	reply.Tables = v.tables
	return nil
}
