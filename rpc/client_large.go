package rpc

import (
	"context"
	"sync"
	"time"

	"lictor/internal/limit"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file makes the large replies to reads take turns. Together they may have PoolConfig.ReplyBytes. A reply counts from the header
// that announces its size until it is decoded or, if this agent forwards it, until it is sent on.
//
// Before that, a reply whose size was announced waits until it fits into the agent's memory.

const (
	// announcedReply is the size from which a server announces the size of a reply.
	announcedReply = sharedBufferSize
	// largeReply is the size from which a reply takes turns.
	largeReply = maxComposed / 2
	// turnTimeout is how long a reply waits for its turn. It is shorter than the server's Limits.WriteTimeout.
	turnTimeout = 8 * time.Second
)

// awaitTurn waits until a reply of size bytes may arrive. Without an error, the caller must call done when the reply is decoded.
func (p *Pool) awaitTurn(ctx context.Context, size int64) (done func(), err error) {
	endTurn(ctx, nil) // a request must not wait for its own earlier reply
	waitCtx, cancel := context.WithTimeout(ctx, turnTimeout)
	defer cancel()
	turn := &Reservation{Budget: p.largeReplies}
	if size >= largeReply && turn.Wait(waitCtx, size) != nil {
		return nil, unfit{limit.LargeResponses.Errorf("%w: other large responses take the %d bytes of limits.max_response_size",
			wire.ErrBusy, p.cfg.ReplyBytes)}
	}
	if !p.awaitMemory(waitCtx, size) {
		turn.Release()
		return nil, unfit{limit.Memory.Errorf("%w: this agent has no memory for a response of %d bytes (limit %s)",
			wire.ErrBusy, size, limit.Memory)}
	}
	return func() {
		p.arriving.Add(-size)
		endTurn(ctx, turn)
	}, nil
}

// awaitMemory adds size to Pool.arriving as soon as all those replies fit into the memory twice, as bytes and decoded. It returns false if
// ctx ends first.
func (p *Pool) awaitMemory(ctx context.Context, size int64) bool {
	for !p.cfg.Memory.fits(2 * p.arriving.Add(size)) {
		p.arriving.Add(-size)
		if !sleep.For(ctx, sleep.Jitter(recheckMemoryEvery, 0.5, 1)) {
			return false
		}
	}
	return true
}

// endTurn releases the reservation of a reply. If ctx belongs to a request that a Server is answering, that happens after the answer.
func endTurn(ctx context.Context, turn *Reservation) {
	if f, ok := ctx.Value(forwardedKey{}).(*forwardedReply); ok {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.answering {
			f.turn, turn = turn, f.turn
		}
	}
	if turn != nil {
		turn.Release()
	}
}

// forwardedKey is the context key for the forwardedReply of a conversation.
type forwardedKey struct{}

// forwardedReply holds the reservation of the last large reply that the handler of a request has received.
type forwardedReply struct {
	mu        sync.Mutex // guards the fields below
	answering bool       // false between requests, when a goroutine that has outlived its handler may still make calls
	turn      *Reservation
}

// setAnswering marks the beginning or the end of an answer, and releases the reservation.
func (f *forwardedReply) setAnswering(answering bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.turn != nil {
		f.turn.Release()
	}
	f.answering, f.turn = answering, nil
}
