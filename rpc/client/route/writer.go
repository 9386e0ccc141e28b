package route

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"lictor/rpc"
	"lictor/rpc/client"
	"lictor/rpc/wire"
)

const (
	// markLifetime is how long a mark is used for new writes. A mark of any age is safe. But a write survives the loss of the leader
	// only if the next leader remembers all writes since the mark, and a server that restarts forgets those in its snapshot.
	markLifetime = time.Second
	// maxMarks limits the datacenters for which a mark is kept, because callers may name any.
	maxMarks = 256
	// maxIDsPerWrite permits one ID with the cached mark, and one with a new mark.
	maxIDsPerWrite = 2
)

type sendFunc = func(ctx context.Context, method string, args, reply any) error

// Writer gives IDs to the writes that begin at this agent: see rpc.WriteID. It is safe for concurrent use.
type Writer struct {
	// Datacenter is that of this agent.
	Datacenter string
	// Send makes a call, with all its retries.
	Send func(ctx context.Context, method string, args, reply any) error
	// ServersTakeIDs returns false if a server of this agent is known to refuse IDs. That only saves calls: safety does not depend on it.
	ServersTakeIDs func() bool

	// sendUncounted is Send without the rate limit, for a write that has passed it. If it is nil, Send is used.
	sendUncounted sendFunc

	mu    sync.Mutex
	marks map[string]cachedMark // by datacenter
}

// Writer returns a Writer that calls the servers of the local datacenter.
func (r *Router) Writer(serversTakeIDs func() bool) *Writer {
	send := func(ctx context.Context, method string, args, reply any) error {
		return r.Call(ctx, method, args, reply, CallOptions{})
	}
	sendUncounted := func(ctx context.Context, method string, args, reply any) error {
		return r.callWithRetries(ctx, r.local, client.NewRequest(ctx, method, args, reply))
	}
	return &Writer{Datacenter: r.local, Send: send, ServersTakeIDs: serversTakeIDs, sendUncounted: sendUncounted}
}

type cachedMark struct {
	wire.WriteMark
	learnedAt time.Time
}

// Call calls Send, with an ID if the method takes one and ctx has none. A write whose ID is refused is sent again, unless a copy may have
// run: with a new ID if its mark was too old, and otherwise without one.
func (w *Writer) Call(ctx context.Context, method string, args, reply any) error {
	req, namesDatacenter := args.(interface{ RequestDatacenter() string })
	if !namesDatacenter || !wire.Methods[method].TakesWriteID || rpc.WriteIDOf(ctx, method) != nil {
		return w.Send(ctx, method, args, reply)
	}
	dc := wire.Fold(cmp.Or(req.RequestDatacenter(), w.Datacenter))
	send := w.Send
	for range maxIDsPerWrite {
		mark, err := w.markOf(ctx, dc, send)
		if err != nil {
			return err
		}
		if !mark.TakesIDs {
			break
		}
		id := newWriteID(dc, mark.Index)
		err = send(rpc.WithWriteID(ctx, method, id), method, args, reply)
		idIsRefused := errors.Is(err, wire.ErrWriteIDRefused) || wire.LacksMethod(err)
		if id.Committed > 0 {
			w.keepMark(dc, wire.WriteMark{TakesIDs: true, Index: id.Committed})
		} else if idIsRefused {
			w.forgetMark(dc)
		}
		if err != nil && id.InDoubt {
			return rpc.InDoubtError(err)
		}
		if !idIsRefused {
			return err
		}
		if w.sendUncounted != nil {
			send = w.sendUncounted
		}
		if !errors.Is(err, wire.ErrWriteMarkTooOld) {
			break
		}
	}
	return send(ctx, method, args, reply)
}

func newWriteID(dc string, after uint64) *rpc.WriteID {
	var random [32]byte
	rand.Read(random[:]) // never fails
	return &rpc.WriteID{Key: [16]byte(random[:16]), Secret: [16]byte(random[16:]), After: after, Datacenter: dc}
}

// markOf returns the mark for the next write to dc. Each response to a write brings a new mark, so only an agent that has been quiet
// must ask for one. markOf fails only if the write would not reach the leader either.
func (w *Writer) markOf(ctx context.Context, dc string, send sendFunc) (mark wire.WriteMark, err error) {
	w.mu.Lock()
	cached, found := w.marks[dc]
	w.mu.Unlock()
	if found && time.Since(cached.learnedAt) < markLifetime {
		return cached.WriteMark, nil
	}
	if w.ServersTakeIDs() {
		err := send(ctx, wire.MethodStatusWriteMark, &wire.WriteMarkRequest{Datacenter: dc}, &mark)
		if err != nil && !wire.LacksMethod(err) {
			return mark, err
		}
	}
	w.keepMark(dc, mark)
	return mark, nil
}

func (w *Writer) keepMark(dc string, mark wire.WriteMark) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.marks == nil || len(w.marks) >= maxMarks {
		w.marks = map[string]cachedMark{}
	}
	w.marks[dc] = cachedMark{mark, time.Now()}
}

func (w *Writer) forgetMark(dc string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.marks, dc)
}

// callForMark calls Status.WriteMark. For the rate limit, that call and the write that follows are one.
func (r *Router) callForMark(ctx context.Context, dc string, req client.Request) error {
	if isAtLimit := r.limit.Limit() != rate.Inf && r.limit.Tokens() < 1; isAtLimit {
		if err := r.checkRateLimit(); err != nil {
			return err
		}
	}
	err := r.callWithRetries(ctx, dc, req)
	if err != nil {
		_ = r.checkRateLimit() // in place of the write, which is not sent
	}
	return err
}
