package call

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync/atomic"
	"uuid"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// Write commits a log entry, if there is room for it on disk. It returns errors of the state machine unchanged.
func (ms *Methods) Write(ctx context.Context, t fsm.MessageType, msg any) (any, error) {
	if err := ms.cfg.Refuse(msg); err != nil {
		return nil, err
	}
	return ms.apply(ctx, t, msg)
}

// WriteAs is like Write, but adds a prefix to errors, as clients expect. It adds none to wire.ErrNoLeader, which AtLeader must
// recognize in order to retry the call.
func (ms *Methods) WriteAs(ctx context.Context, t fsm.MessageType, msg any, prefix string) (any, error) {
	if err := ms.cfg.Refuse(msg); err != nil {
		return nil, err
	}
	result, err := ms.apply(ctx, t, msg)
	if err == nil || errors.Is(err, wire.ErrNoLeader) || ctx.Err() != nil {
		return result, err
	}
	return nil, fmt.Errorf("%s: %w", prefix, err)
}

func (ms *Methods) apply(ctx context.Context, t fsm.MessageType, msg any) (result any, err error) {
	if w := writerOf(ctx); w != nil && w.copy != nil {
		result, err = ms.propose(ctx, w.copy, t, msg)
	} else {
		result, err = ms.cfg.Consensus.Apply(ctx, t, msg)
	}
	if err == nil {
		NoteWrite(ctx)
	}
	return result, err
}

// writer describes one run of a handler on the leader. A method that the handler calls has its own.
type writer struct {
	wrote atomic.Bool // the handler has committed something
	copy  *writeCopy  // nil if the call has no ID
}

type writerKey struct{}

// writerOf returns the writer in the context of a handler, or nil.
func writerOf(ctx context.Context) *writer {
	w, _ := ctx.Value(writerKey{}).(*writer)
	return w
}

// NoteWrite records that the handler of a call has committed something. Write and WriteAs call it.
func NoteWrite(ctx context.Context) {
	if w := writerOf(ctx); w != nil {
		w.wrote.Store(true)
	}
}

// errPartlyDone is the error of a handler that has committed something, and cannot go on. It omits the text of the cause,
// because that text would tell callers that nothing was done and that they may retry.
var errPartlyDone = fmt.Errorf("%w: a part of this request was done, and %w", raft.ErrLeadershipLost, wire.ErrOutcomeUnknown)

// runWriter runs a handler that may write several times. After the handler's first write, runWriter replaces a retryable error
// with errPartlyDone.
func runWriter(ctx context.Context, run func(context.Context) error) error {
	var w writer
	err := run(context.WithValue(ctx, writerKey{}, &w))
	if !w.wrote.Load() {
		return err
	}
	NoteWrite(ctx) // for an outer handler that has called this one
	if rpc.Retryable(err) || rpc.HasNoRole(err) {
		return errPartlyDone
	}
	return err
}

// NewID returns a random UUID for a new object. With 128 random bits, no other object has it.
func NewID() string {
	var id uuid.UUID
	rand.Read(id[:]) // never fails
	return id.String()
}

// WriteNotes commits changes of notes (see state/notes.go), each in an entry of its own. It stops at the first error.
func (ms *Methods) WriteNotes(ctx context.Context, changes ...state.MetadataChange) error {
	for _, c := range changes {
		if _, err := ms.cfg.Consensus.ApplyEntry(ctx, fsm.MetadataEntry(c)); err != nil {
			return err
		}
		NoteWrite(ctx)
	}
	return nil
}
