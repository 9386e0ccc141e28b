package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/go-metrics"
	raftchunking "github.com/hashicorp/go-raftchunking"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/segment"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// This file is the path of a write on the leader. A write first waits until the leader holds its lease, the time in which no other
// leader can be elected (see lease.go). The write then holds the write gate, a semaphore with which a leadership transfer stops all
// writes (see transfer.go).
//
// Most commands go into the log as they are. A "decision" is a command about data that only Lictor has. The leader evaluates it
// against its own state, and logs only the resulting changes (see fsm.MessageType.LeaderDecides). It also evaluates the conditions on
// nodes, services and checks in a transaction (see fsm.DecidesOnCatalog).

const (
	enqueueTimeout = 30 * time.Second // for Raft to accept a command
	barrierTimeout = 2 * time.Minute
	warnEntrySize  = 1 << 20 // bytes; a warning is logged for larger entries
	// maxEntrySize is the size of the largest entry, in bytes. raft-wal can write larger entries, but its reader, which Consul
	// uses, reports them as corrupt. The 64 KiB are room for the fields that Raft adds to an entry.
	maxEntrySize = segment.MaxEntrySize - 64<<10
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
	if err := n.awaitLease(ctx); err != nil {
		return nil, err
	}
	// Some data, such as ACLs, survives a restore. A running restore has copied that data from the current state (see
	// fsm.Merge), and would lose a change that is made now.
	// A restore also replaces the catalog on which a condition was decided.
	catalogUse := fsm.CatalogUseOf(t, msg)
	if t.SurvivesRestore() || catalogUse == fsm.DecidesOnCatalog {
		if !n.restoreLock.TryRLock() {
			return nil, errRestoring
		}
		defer n.restoreLock.RUnlock()
	}
	if t.LeaderDecides() {
		return n.decide(ctx, t, msg)
	}
	if catalogUse != fsm.LeavesCatalog {
		return n.applyToCatalog(ctx, t, msg, catalogUse)
	}
	prepared, err := n.cfg.Encode(t, msg)
	if err != nil {
		return nil, err
	}
	return n.applyAll(ctx, prepared)
}

// applyToCatalog is Apply for a command that uses the catalog. As in decide, the write keeps its lock if ctx ends.
func (n *Node) applyToCatalog(ctx context.Context, t fsm.MessageType, msg any, use fsm.CatalogUse) (any, error) {
	release, err := n.catalogLock.Acquire(ctx, use)
	if err != nil {
		return nil, err
	}
	var answer any
	err = n.wait(ctx, nil, func() error {
		defer release()
		term, _ := n.ReadyTerm()
		if use == fsm.DecidesOnCatalog && term == 0 { // entries of earlier terms may still change the catalog
			return wire.ErrNoLeader
		}
		prepared, err := n.cfg.Encode(t, msg)
		if err != nil {
			return err
		}
		if use == fsm.DecidesOnCatalog {
			prepared.Term = cmp.Or(prepared.Term, term)
		}
		answer, err = n.applyAll(context.WithoutCancel(ctx), prepared)
		return err
	})
	if err != nil {
		return nil, leaderError(err)
	}
	return answer, nil
}

// decide is Apply for a command whose entries depend on the current state. Each decision must see the effects of all earlier
// ones, so decisionLock is held until the write of the entries has ended.
//
// If ctx ends, decide returns early, but the write goes on in its own goroutine and keeps the lock. It would not be safe to
// release the lock and rely on a barrier before the next decision: the barrier could reach Raft before these entries.
func (n *Node) decide(ctx context.Context, t fsm.MessageType, msg any) (any, error) {
	if err := n.decisionLock.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	writerHasLock := false // true once the goroutine of the write has to release decisionLock
	defer func() {
		if !writerHasLock {
			n.decisionLock.Release(1)
		}
	}()
	if err := n.awaitEarlierEntries(ctx); err != nil {
		return nil, err
	}
	prepared, err := n.cfg.Encode(t, msg)
	if err != nil {
		return nil, err
	}
	writerHasLock = true // n.wait always starts the goroutine, even if ctx has ended
	var answer any
	err = n.wait(ctx, nil, func() (err error) {
		defer n.decisionLock.Release(1)
		answer, err = n.applyAll(context.WithoutCancel(ctx), prepared)
		if err != nil {
			n.barrierTerm = 0 // an entry may still be applied, so the next decision needs a barrier
		}
		return err
	})
	if err != nil {
		return nil, leaderError(err)
	}
	return answer, nil
}

// withWriteGate calls write. While the leadership is being transferred, it returns wire.ErrNoLeader instead. A transfer
// waits until write has returned.
func (n *Node) withWriteGate(write func() error) error {
	if !n.writeGate.TryAcquire(1) {
		return wire.ErrNoLeader
	}
	defer n.writeGate.Release(1)
	return write()
}

// asLeader runs a call that only the leader's Raft can answer. If this server resigns meanwhile, it returns ErrLeadershipLost at once.
func (n *Node) asLeader(ctx context.Context, call func() error) error {
	resigned := n.resignation.Next()
	switch {
	case n.stopped():
		return ErrShutdown
	case !n.IsLeader():
		return raft.ErrNotLeader
	}
	return n.wait(ctx, resigned, call)
}

// applyAll applies the entries of one command, in order. It returns prepared.Answer if the leader has decided the command, and
// otherwise the result of the state machine.
func (n *Node) applyAll(ctx context.Context, prepared *fsm.Prepared) (any, error) {
	if !n.writeGate.TryAcquire(1) { // as in withWriteGate
		return nil, wire.ErrNoLeader
	}
	defer n.writeGate.Release(1)
	answer := prepared.Answer
	for appliedEntries, entry := range prepared.Entries {
		result, err := n.applyEntry(ctx, entry, prepared.Term)
		// wire.ErrNoLeader promises that nothing was done, which holds only for the first entry.
		if appliedEntries > 0 && errors.Is(err, wire.ErrNoLeader) {
			return nil, fmt.Errorf("%w: part of this write was applied", ErrLeadershipLost)
		}
		if err != nil {
			return nil, err
		}
		if !prepared.Decided {
			answer = result
		}
	}
	return answer, nil
}

// awaitEarlierEntries returns when this server has applied all entries that were written before, including the entries
// of earlier leaders. Normally that takes one barrier per term. The caller holds decisionLock.
func (n *Node) awaitEarlierEntries(ctx context.Context) error {
	term := n.raft.CurrentTerm()
	if n.barrierTerm == term {
		return nil
	}
	if err := n.Barrier(ctx); err != nil {
		return err
	}
	n.barrierTerm = term
	return nil
}

// ApplyEntry is like Apply, for an encoded entry.
func (n *Node) ApplyEntry(ctx context.Context, entry []byte) (answer any, err error) {
	if err := n.awaitLease(ctx); err != nil {
		return nil, err
	}
	err = n.withWriteGate(func() (err error) {
		answer, err = n.applyEntry(ctx, entry, anyTerm)
		return err
	})
	return answer, err
}

// ReadyTerm returns the term in which this server leads and has applied the entries of all earlier terms, or 0. It also returns the
// commit index.
func (n *Node) ReadyTerm() (term, committed uint64) {
	if term = n.readyTerm.Load(); !n.leadsIn(term) {
		return 0, 0
	}
	return term, n.raft.CommitIndex()
}

const anyTerm = 0

// applyEntry commits an entry. If term is not anyTerm and has ended, it returns wire.ErrNoLeader.
func (n *Node) applyEntry(ctx context.Context, entry []byte, term uint64) (any, error) {
	if len(entry) > maxEntrySize {
		return nil, fmt.Errorf("%w: %d bytes, at most %d are allowed", ErrEntryTooLarge, len(entry), maxEntrySize)
	}
	if len(entry) > warnEntrySize {
		n.log.Warn("a large command is delaying other commands", "bytes", len(entry))
	}
	begun := time.Now()
	defer metrics.MeasureSince([]string{"consensus", "apply"}, begun)
	timeout := enqueueTimeout
	if deadline, ok := ctx.Deadline(); ok {
		// The timeout must stay positive, because for Raft 0 means no limit at all.
		timeout = max(min(timeout, time.Until(deadline)), time.Millisecond)
	}
	var future raft.ApplyFuture
	err := n.asLeader(ctx, func() error {
		// Nothing may wait between this check and the proposal. Raft refuses the waiting proposals as soon as it has stepped down.
		if term != anyTerm && !n.leadsIn(term) {
			return raft.ErrNotLeader
		}
		defer n.slowWrites.record(begun) // also if the caller has given up
		if fsm.InPieces(entry) {
			future = raftchunking.ChunkingApply(entry, nil, timeout, n.raft.ApplyLog)
		} else {
			future = n.raft.Apply(entry, timeout)
		}
		return future.Error()
	})
	if err != nil {
		return nil, leaderError(err)
	}
	answer := future.Response()
	// The leader has changed between the pieces of a large command, so the command was not applied and can be repeated.
	if _, incomplete := answer.(fsm.Incomplete); incomplete {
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
	case errors.Is(err, raft.ErrNotLeader):
		return wire.ErrNoLeader
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("the write may still be applied: %w", err)
	}
	return err
}

// Barrier returns when this server has applied everything that was committed before the
// call. It works only on the leader.
func (n *Node) Barrier(ctx context.Context) error {
	return n.withWriteGate(func() error {
		return leaderError(n.asLeader(ctx, func() error { return n.raft.Barrier(barrierTimeout).Error() }))
	})
}
