package client

import (
	"context"
	"time"

	"lictor/internal/limit"
	"lictor/internal/sleep"
	"lictor/rpc"
	"lictor/rpc/internal/codec"
	"lictor/rpc/wire"
)

// This file makes the large replies to reads take turns. Together they may have PoolConfig.ReplyBytes. A reply counts from the header
// that announces its size until it is decoded or, if this agent forwards it, until it is sent on.
//
// Before that, a reply whose size was announced waits until it fits into the agent's memory.

const (
	// largeReply is the size from which a reply takes turns.
	largeReply = codec.MaxComposed / 2
	// turnTimeout is how long a reply waits for its turn. It is shorter than server.Limits.WriteTimeout.
	turnTimeout = 8 * time.Second
)

// awaitTurn waits until a reply of size bytes may arrive. Without an error, the caller must call done when the reply is decoded.
func (p *Pool) awaitTurn(ctx context.Context, size int64) (done func(), err error) {
	rpc.ReleaseAfterAnswer(ctx, nil) // a request must not wait for its own earlier reply
	waitCtx, cancel := context.WithTimeout(ctx, turnTimeout)
	defer cancel()
	turn := &rpc.Reservation{Budget: p.largeReplies}
	if size >= largeReply && turn.Wait(waitCtx, size) != nil {
		return nil, rpc.MarkUnfit(limit.LargeResponses.Errorf("%w: other large responses take the %d bytes of limits.max_response_size",
			wire.ErrBusy, p.cfg.ReplyBytes))
	}
	if !p.awaitMemory(waitCtx, size) {
		turn.Release()
		return nil, rpc.MarkUnfit(limit.Memory.Errorf("%w: this agent has no memory for a response of %d bytes (limit %s)",
			wire.ErrBusy, size, limit.Memory))
	}
	return func() {
		p.arriving.Add(-size)
		rpc.ReleaseAfterAnswer(ctx, turn)
	}, nil
}

// awaitMemory adds size to Pool.arriving as soon as all those replies fit into the memory twice, as bytes and decoded. It returns false if
// ctx ends first.
func (p *Pool) awaitMemory(ctx context.Context, size int64) bool {
	for !p.cfg.Memory.FitsInMemory(2 * p.arriving.Add(size)) {
		p.arriving.Add(-size)
		if !sleep.For(ctx, sleep.Jitter(rpc.RecheckMemoryEvery, 0.5, 1)) {
			return false
		}
	}
	return true
}
