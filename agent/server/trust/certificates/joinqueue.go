package certificates

import (
	"context"
	"slices"
	"sync"
	"time"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/internal/sleep"
)

// This file writes the uses of join tokens to Raft, in batches. Thousands of agents may join with one token at the same time.
// All uses of a token are in one record, so each write contains the whole record. To bound the bytes per second in the log, waiting
// agents share one write, and the pause between two writes grows with the record.
//
// There is no goroutine: a waiting caller takes writeLock, and writes the batch for all callers.

const (
	// pausePerUse sets the pause after a write: it is multiplied by the highest number of uses that a token in the batch has.
	pausePerUse = 500 * time.Microsecond
	// useTimeout limits a write. The write continues if its caller disconnects, because other callers wait for the result.
	useTimeout = 30 * time.Second
)

// joinQueue holds the uses that are not written yet.
type joinQueue struct {
	writeLock chan struct{} // holds a value while a caller writes a batch
	nextWrite time.Time     // earliest time of the next write; guarded by writeLock

	mu      sync.Mutex // guards waiting
	waiting []*queuedUse
}

type queuedUse struct {
	attempt *state.JoinAttempt
	result  chan error // gets one value
}

// recordUse counts a use of a join token. It returns one of the errors wire.ErrToken... if the agent may not join.
func (iss *Issuer) recordUse(ctx context.Context, attempt *state.JoinAttempt) error {
	q, use := &iss.joins, &queuedUse{attempt, make(chan error, 1)}
	q.mu.Lock()
	q.waiting = append(q.waiting, use)
	q.mu.Unlock()
	select {
	case err := <-use.result:
		return err
	case <-ctx.Done():
	case q.writeLock <- struct{}{}:
		// The previous holder of the lock may have written this use already. Otherwise this caller writes the next batch.
		if len(use.result) == 0 && sleep.For(ctx, time.Until(q.nextWrite)) {
			iss.writeUses(ctx)
		}
		<-q.writeLock
	}
	if len(use.result) > 0 {
		return <-use.result
	}
	// ctx has ended before the use was written.
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = slices.DeleteFunc(q.waiting, func(u *queuedUse) bool { return u == use })
	return ctx.Err()
}

// writeUses writes all queued uses as one batch, and sends each use its result. The caller must hold writeLock.
func (iss *Issuer) writeUses(ctx context.Context) {
	q := &iss.joins
	q.mu.Lock()
	batch := q.waiting
	q.waiting = nil
	q.mu.Unlock()
	req, maxUses := &fsm.JoinTokenRequest{}, 0
	for _, use := range batch {
		req.Uses = append(req.Uses, use.attempt)
		maxUses = max(maxUses, iss.cfg.State().JoinTokenUses(use.attempt.TokenID))
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), useTimeout)
	defer cancel()
	answer, err := iss.calls.Write(ctx, fsm.JoinToken, req)
	q.nextWrite = time.Now().Add(time.Duration(maxUses) * pausePerUse)
	for i, use := range batch {
		if err != nil {
			use.result <- err
		} else {
			use.result <- answer.([]error)[i]
		}
	}
}
