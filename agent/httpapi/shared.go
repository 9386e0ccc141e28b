package httpapi

import (
	"context"
	"hash/maphash"
	"sync/atomic"
	"time"

	"lictor/rpc/wire"
)

// Many programs may ask for the same large list at the same time: everybody who waits for it is woken by
// the same change. This file lets them share one call to the servers, and one encoded answer.

// largeAnswer is the size from which callers share answers, in bytes. For smaller ones, finding out who asks
// for the same costs as much as it saves.
const largeAnswer = 32 << 10

// largePaths remembers for which paths the last answer was large. It may forget one, which costs an
// encoding. It is safe for concurrent use.
type largePaths [256]atomic.Uint64 // hashes of paths

func (p *largePaths) slot(path string) (*atomic.Uint64, uint64) {
	hash := maphash.String(hashSeed, path) | 1 // never 0, which is an empty slot
	return &p[hash>>1%uint64(len(p))], hash
}

func (p *largePaths) has(path string) bool {
	slot, hash := p.slot(path)
	return slot.Load() == hash
}

// note remembers the size of an answer.
func (p *largePaths) note(path string, size int) {
	slot, hash := p.slot(path)
	if size >= largeAnswer {
		slot.Store(hash)
	} else if slot.Load() == hash {
		slot.CompareAndSwap(hash, 0)
	}
}

// fetchShared returns what read fetches, or what another caller with the same read fetches. A read that does not wait,
// and a consistent one, gets the result of a call that began after it, so it is as fresh as one of its own.
func (a *API) fetchShared(ctx context.Context, read read) (*answer, error) {
	o := read.req.Options()
	after, end := o.MinQueryIndex, time.Now().Add(o.MaxQueryTime)
	key, err := read.key(func(o *wire.QueryOptions) { o.MaxQueryTime = 0 }) // callers with other waits share an answer, too
	if err != nil {
		return nil, err
	}
	wait := ctx // for the answer of others
	if after > 0 {
		var cancel context.CancelFunc
		wait, cancel = context.WithTimeout(ctx, withJitter(o.MaxQueryTime))
		defer cancel()
	}
	mine := false
	fetch := func() (*answer, error) {
		mine = true
		waitUntil(o, end)
		return read.fetch(ctx, read.req)
	}
	for {
		got, err := a.shared.Do(wait, key, after == 0, fetch)
		switch {
		case mine:
			return got, err
		case wait.Err() != nil: // this wait is over, or the agent stops: answer at once
			return fetch()
		case err != nil || after == 0:
			return got, err
		case got.meta.Index == after: // somebody who began to wait earlier also ends earlier: go on
		case o.RequireConsistent: // the state may have been read before this request came
			o.MinQueryIndex, o.MaxQueryTime = 0, 0
			return a.fetchShared(ctx, read)
		default:
			return got, nil
		}
	}
}
