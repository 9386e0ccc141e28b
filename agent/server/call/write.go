package call

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// Write commits a log entry, if there is room for it on disk. Errors of the state machine stay as they are.
func (ms *Methods) Write(ctx context.Context, t fsm.MessageType, msg any) (any, error) {
	if err := ms.cfg.Refuse(msg); err != nil {
		return nil, err
	}
	return ms.cfg.Consensus.Apply(ctx, t, msg)
}

// WriteAs is like Write. It adds a prefix, which clients expect, to errors. It does not add one to
// wire.ErrNoLeader, which AtLeader must recognize.
func (ms *Methods) WriteAs(ctx context.Context, t fsm.MessageType, msg any, prefix string) (any, error) {
	if err := ms.cfg.Refuse(msg); err != nil {
		return nil, err
	}
	result, err := ms.cfg.Consensus.Apply(ctx, t, msg)
	if err == nil || errors.Is(err, wire.ErrNoLeader) || ctx.Err() != nil {
		return result, err
	}
	return nil, fmt.Errorf("%s: %w", prefix, err)
}

// NewID returns a random UUID for a new object. With 128 random bits, no other object has it.
func NewID() string {
	var b [16]byte
	rand.Read(b[:]) // never fails
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}
