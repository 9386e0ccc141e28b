package rpc

import (
	"context"
	"sync"
)

// ForwardedReply holds the reservation of the last large reply that the handler of a request has received from another server. The
// reply stays in memory until the handler's own answer is sent. The zero value is ready to use.
type ForwardedReply struct {
	mu        sync.Mutex // guards the fields below
	answering bool       // false between requests, when a goroutine that has outlived its handler may still make calls
	held      *Reservation
}

type forwardedKey struct{}

// WithForwardedReply returns a context in which ReleaseAfterAnswer leaves reservations to f.
func WithForwardedReply(ctx context.Context, f *ForwardedReply) context.Context {
	return context.WithValue(ctx, forwardedKey{}, f)
}

// BeginAnswer is called before the handler of a request runs.
func (f *ForwardedReply) BeginAnswer() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.answering = true
}

// EndAnswer is called when the answer is sent. It releases the reservation.
func (f *ForwardedReply) EndAnswer() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.held != nil {
		f.held.Release()
	}
	f.answering, f.held = false, nil
}

// ReleaseAfterAnswer releases the reservation of a reply, which may be nil. If ctx belongs to a request that a server is answering, that
// happens after the answer, and the reservation of the request's previous reply is released at once.
func ReleaseAfterAnswer(ctx context.Context, r *Reservation) {
	if f, ok := ctx.Value(forwardedKey{}).(*ForwardedReply); ok {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.answering {
			f.held, r = r, f.held
		}
	}
	if r != nil {
		r.Release()
	}
}
