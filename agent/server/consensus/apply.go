package consensus

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/go-metrics"
	raftchunking "github.com/hashicorp/go-raftchunking"
	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

const (
	enqueueTimeout = 30 * time.Second // for Raft to accept a command
	barrierTimeout = 2 * time.Minute
	bigEntry       = 1 << 20 // bytes; a warning is logged for larger entries
	// maxEntry is the largest entry, in bytes. The library raft-wal writes entries above
	// 64 MiB, but takes them for damage when it reads them back. The difference is room for
	// what Raft adds to an entry.
	maxEntry = 64<<20 - 64<<10
)

// errRestoring means that an entry cannot be applied during a restore (see Restore). It
// contains the text of wire.ErrNoLeader, so that callers try again.
var errRestoring = wire.ErrNoLeader + ": a snapshot is being restored"

// Apply commits a command to the log and applies it. It returns the result of the state
// machine; if the result is an error, Apply returns it as the error. The error
// wire.ErrNoLeader means that this server is not the leader and that nothing was done. After
// ErrLeadershipLost, ErrShutdown, a restore or the end of ctx, the caller cannot know
// whether the command was applied. It may also be applied later.
func (n *Node) Apply(ctx context.Context, t fsm.MessageType, msg any) (any, error) {
	if !n.IsLeader() {
		return nil, wire.ErrNoLeader
	}
	if t.SaysWhoBelongs() {
		if !n.restoring.TryRLock() {
			return nil, errRestoring
		}
		defer n.restoring.RUnlock()
	}
	if t.LeaderDecides() {
		if err := n.deciding.Acquire(ctx, 1); err != nil {
			return nil, err
		}
		defer n.deciding.Release(1)
		if err := n.settle(ctx); err != nil {
			return nil, err
		}
	}
	p, err := n.cfg.Encode(t, msg)
	if err != nil {
		return nil, err
	}
	answer := p.Answer
	for _, entry := range p.Entries {
		result, err := n.ApplyEntry(ctx, entry)
		if err != nil {
			if t.LeaderDecides() {
				n.settled = 0 // the entry may still be applied
			}
			return nil, err
		}
		if !p.Decided {
			answer = result
		}
	}
	return answer, nil
}

// settle returns when this server has applied all entries that were written before, also those of other leaders. The
// caller holds deciding.
func (n *Node) settle(ctx context.Context) error {
	term := n.raft.CurrentTerm()
	if n.settled == term {
		return nil
	}
	if err := n.Barrier(ctx); err != nil {
		return err
	}
	n.settled = term
	return nil
}

// ApplyEntry is like Apply, for an encoded entry.
func (n *Node) ApplyEntry(ctx context.Context, entry []byte) (any, error) {
	if len(entry) > maxEntry {
		return nil, fmt.Errorf("%w: %d bytes, at most %d are allowed", ErrEntryTooLarge, len(entry), maxEntry)
	}
	if len(entry) > bigEntry {
		n.log.Warn("a large command holds up the others", "bytes", len(entry))
	}
	defer metrics.MeasureSince([]string{"consensus", "apply"}, time.Now())
	timeout := enqueueTimeout
	if deadline, ok := ctx.Deadline(); ok {
		// 0 would mean no limit at all.
		timeout = max(min(timeout, time.Until(deadline)), time.Millisecond)
	}
	if n.stopped() {
		return nil, ErrShutdown
	}
	var f raft.ApplyFuture
	if fsm.InPieces(entry) {
		f = raftchunking.ChunkingApply(entry, nil, timeout, n.raft.ApplyLog)
	} else {
		f = n.raft.Apply(entry, timeout)
	}
	if err := n.waitFuture(ctx, f); err != nil {
		return nil, leaderError(err)
	}
	answer := f.Response()
	if _, lost := answer.(fsm.Incomplete); lost {
		return nil, wire.ErrNoLeader
	}
	if err, ok := answer.(error); ok {
		return nil, err
	}
	return answer, nil
}

// leaderError converts the errors of Raft that mean "this server does not lead, and nothing
// was done" into wire.ErrNoLeader, which callers retry.
func leaderError(err error) error {
	switch {
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return wire.ErrNoLeader
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("the write may still be done: %w", err)
	}
	return err
}

// VerifyLeader asks a majority of the servers whether this one still leads. It returns nil
// if this server was the leader at some moment after the call began. The state that it has
// applied by then is up to date.
func (n *Node) VerifyLeader(ctx context.Context) error {
	if !n.IsLeader() {
		return wire.ErrNoLeader
	}
	_, err := n.leaderChecks.Do(ctx, "", true, func() (struct{}, error) {
		err := n.waitFuture(ctx, n.raft.VerifyLeader())
		if errors.Is(err, ErrLeadershipLost) || errors.Is(err, raft.ErrNotLeader) {
			err = wire.ErrNoLeader // the caller can send the read to the next leader
		}
		return struct{}{}, err
	})
	return err
}

// Barrier returns when this server has applied everything that was committed before the
// call. It works only on the leader.
func (n *Node) Barrier(ctx context.Context) error {
	if n.stopped() {
		return ErrShutdown
	}
	return leaderError(n.waitFuture(ctx, n.raft.Barrier(barrierTimeout)))
}
