package rpc

import (
	"context"
	"sync"
	"time"

	"lictor/internal/limit"
	"lictor/rpc/wire"
)

// This file makes the large replies to reads take turns. Together they may have PoolConfig.ReplyBytes. A reply counts from the header
// that announces its size until it is decoded or, if this agent forwards it, until it is sent on.

const (
	// largeReply is the size from which a reply counts.
	largeReply = maxComposed / 2
	// turnTimeout is how long a reply waits for its turn. It is shorter than the server's Limits.WriteTimeout.
	turnTimeout = 8 * time.Second
)

// awaitTurn reserves memory for a reply of size bytes. The caller passes the reservation to endTurn.
func (p *Pool) awaitTurn(ctx context.Context, size int64) (*Reservation, error) {
	endTurn(ctx, nil) // a request must not wait for its own earlier reply
	ctx, cancel := context.WithTimeout(ctx, turnTimeout)
	defer cancel()
	turn := &Reservation{Budget: p.largeReplies}
	if turn.Wait(ctx, size) != nil {
		return nil, unfit{limit.LargeResponses.Errorf("%w: other large responses take the %d bytes of limits.max_response_size",
			wire.ErrBusy, p.cfg.ReplyBytes)}
	}
	return turn, nil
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
