package reads

import (
	"context"
	"hash/maphash"
	"sync/atomic"
	"time"

	"lictor/internal/flight"
	"lictor/rpc/wire"
)

// Many programs may ask for the same large list at the same time, because one change wakes all blocking queries for that list.
// This file lets these requests share one call to the servers, and one encoded answer.

// LargeAnswer is the size in bytes from which requests share answers. For smaller answers, finding the identical requests costs as
// much as it saves.
const LargeAnswer = 32 << 10

// Sharer lets identical reads share one call. The zero value is ready to use, and is safe for concurrent use.
type Sharer struct {
	large largePaths
	calls flight.Group[string, *Answer]
}

// IsLarge reports whether the last answer for a path was so large that sharing pays.
func (s *Sharer) IsLarge(path string) bool { return s.large.has(path) }

// RecordSize remembers the size of an answer for IsLarge.
func (s *Sharer) RecordSize(path string, size int) { s.large.record(path, size) }

var hashSeed = maphash.MakeSeed()

// largePaths remembers for which paths the last answer was large. If two paths have the same slot, it forgets one,
// whose next request then does not share its answer. It is safe for concurrent use.
type largePaths [256]atomic.Uint64 // hashes of paths

func (p *largePaths) slot(path string) (*atomic.Uint64, uint64) {
	hash := maphash.String(hashSeed, path) | 1 // never 0, which is an empty slot
	return &p[hash>>1%uint64(len(p))], hash
}

func (p *largePaths) has(path string) bool {
	slot, hash := p.slot(path)
	return slot.Load() == hash
}

// record remembers the size of an answer.
func (p *largePaths) record(path string, size int) {
	slot, hash := p.slot(path)
	if size >= LargeAnswer {
		slot.Store(hash)
	} else if slot.Load() == hash {
		slot.CompareAndSwap(hash, 0)
	}
}

// Fetch fetches a read, or takes the result of an identical read of another caller. A non-blocking read and a consistent
// read get only the result of a call that began after they arrived, so their answer is as fresh as that of a call of their own.
func (s *Sharer) Fetch(ctx context.Context, read Read) (*Answer, error) {
	o := read.Req.Options()
	minIndex, deadline := o.MinQueryIndex, time.Now().Add(o.MaxQueryTime)
	key, err := read.key(func(o *wire.QueryOptions) { o.MaxQueryTime = 0 }) // callers with different wait times share an answer too
	if err != nil {
		return nil, err
	}
	waitCtx := ctx // limits the wait for another caller's answer
	if minIndex > 0 {
		var cancel context.CancelFunc
		waitCtx, cancel = context.WithTimeout(ctx, WithJitter(o.MaxQueryTime))
		defer cancel()
	}
	madeOwnCall := false
	fetch := func() (*Answer, error) {
		madeOwnCall = true
		WaitUntil(o, deadline) // does not wait: it shortens o.MaxQueryTime to the remaining time
		return read.Fetch(ctx, read.Req)
	}
	for {
		var got *Answer
		if minIndex > 0 {
			got, err = s.calls.Do(waitCtx, key, fetch)
		} else { // a read that does not block must not join a call that has already begun
			got, err = s.calls.DoFresh(waitCtx, key, fetch)
		}
		switch {
		case madeOwnCall:
			return got, err
		case waitCtx.Err() != nil: // this caller's wait time is over, or the agent stops: ask for the current state
			return fetch()
		case err != nil || minIndex == 0:
			return got, err
		case got.Meta.Index == minIndex && !got.Meta.RightsChanged: // the other caller's wait time ended first: keep waiting
		case o.RequireConsistent: // the shared call may have read the state before this request came: read it again
			o.MinQueryIndex, o.MaxQueryTime = 0, 0
			return s.Fetch(ctx, read)
		default:
			return got, nil
		}
	}
}
