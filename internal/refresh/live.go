package refresh

import (
	"context"
	"errors"
	"time"

	"lictor/rpc/wire"
)

// This file decides when an entry that is not refreshed may be served: after a live read has found no server.
//
// Servers that hang, or that have no leader, take longer to fail than a resolver waits. So a caller waits only for Patience, and the
// read goes on without it. The destination is then silent until a server answers. For a silent destination, one read at a time tests
// whether the servers are back, and the other callers do not wait. Servers that stay too busy for all of Patience count as silent too.

const (
	// HeadStart is how long a live read should wait for one server before it asks the others, too: see wire.QueryOptions.
	HeadStart = time.Second
	// Patience is how long a caller waits for a live read. It lets a second server answer, unless a large cluster makes the agent
	// ping before it dials, and is less than a resolver's timeout.
	Patience = HeadStart + 250*time.Millisecond
	// silentPatience replaces Patience while the destination is silent.
	silentPatience = 100 * time.Millisecond
	// silentFor is how long a destination stays silent after its last read has failed.
	silentFor = 2 * time.Second
	// maxUnattended is how many reads may go on without a caller. Further ones end when their caller leaves.
	maxUnattended = 64
)

// ErrNoServer means that no server has answered a live read in time, so the caller serves what it has kept.
var ErrNoServer = errors.New("no server has answered")

// Refused reports whether err means that the servers will not give this answer to this caller. The owner of an entry drops it then.
// A prepared query that the caller may not see is reported as not found.
func Refused(err error) bool {
	return wire.RefusedByACLs(err) || errors.Is(err, wire.ErrQueryNotFound) || errors.Is(err, wire.ErrResponseTooLarge)
}

// liveReads has what a cache knows about its running and failed reads. Cache.mu guards it.
type liveReads struct {
	destinations map[string]*destination // an answer removes its destination
	unattended   int
}

// destination has the reads that were sent to the same servers since these last answered.
type destination struct {
	running              int
	isSilent             bool // a read has failed, or has taken longer than Patience
	lastBegun, lastEnded time.Time
}

// isQuiet reports whether the last read ended so long ago that it says nothing about the servers.
func (d *destination) isQuiet() bool { return d.running == 0 && time.Since(d.lastEnded) > silentFor }

func (l *liveReads) forgetQuiet() {
	for name, d := range l.destinations {
		if d.isQuiet() {
			delete(l.destinations, name)
		}
	}
}

// liveRead is one call of TryLive.
type liveRead struct {
	to     *destination
	done   chan struct{} // closed when err is set
	err    error
	cancel context.CancelFunc

	hasEnded, isUnattended bool // guarded by Cache.mu
}

// TryLive calls read for a caller that has an older answer to fall back on. It returns nil if read has succeeded, and its error if the
// servers have refused it. If no server answers in time, it returns ErrNoServer. read may then still be running, or may not have been
// called, so it has to store its result in the cache itself.
//
// Reads with the same destination, such as a datacenter, are expected to fail together. A read that can hang for reasons of its own
// needs a destination of its own.
func (c *Cache[K, V]) TryLive(ctx context.Context, destination string, read func(context.Context) error) error {
	c.mu.Lock()
	r, patience := c.beginReadLocked(destination, read)
	c.mu.Unlock()
	if r == nil {
		return ErrNoServer
	}
	timeout := time.NewTimer(patience)
	defer timeout.Stop()
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
		r.cancel()
		return ctx.Err()
	case <-timeout.C:
		c.mu.Lock()
		defer c.mu.Unlock()
		c.leaveReadLocked(r)
		return ErrNoServer
	}
}

// TryLiveIfSilent is TryLive for a caller that must not wait at all. If it returns true, the caller serves what it has kept, and read
// may be running. If the destination is not silent, it does nothing and returns false.
func (c *Cache[K, V]) TryLiveIfSilent(destination string, read func(context.Context) error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.live.destinations[destination]; d == nil || !d.isSilent || d.isQuiet() {
		return false
	}
	if r, _ := c.beginReadLocked(destination, read); r != nil {
		c.leaveReadLocked(r)
	}
	return true
}

// beginReadLocked starts a read, and returns how long to wait for it. It returns nil if another read is testing a silent destination.
func (c *Cache[K, V]) beginReadLocked(name string, read func(context.Context) error) (_ *liveRead, patience time.Duration) {
	d := c.live.destinations[name]
	if d == nil || d.isQuiet() {
		d = &destination{}
		c.live.destinations[name] = d
	}
	patience = Patience
	if d.isSilent {
		if d.running > 0 && time.Since(d.lastBegun) < Pause { // after Pause, another read may reach a server that does not hang
			return nil, 0
		}
		patience = silentPatience
	}
	d.running, d.lastBegun = d.running+1, time.Now()
	r := &liveRead{to: d, done: make(chan struct{})}
	parent, run := c.ctx, c.tasks.Go
	if c.users == 0 { // leaveReadLocked ends the read
		parent, run = context.Background(), func(f func()) { go f() }
	}
	ctx, cancel := context.WithCancel(parent)
	r.cancel = cancel
	run(func() {
		defer cancel()
		err := read(ctx)
		c.endRead(name, r, err, ctx.Err() != nil)
	})
	return r, patience
}

// endRead records the result of a read.
func (c *Cache[K, V]) endRead(name string, r *liveRead, err error, wasCanceled bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer close(r.done)
	r.to.running, r.to.lastEnded, r.hasEnded = r.to.running-1, time.Now(), true
	if r.isUnattended {
		c.live.unattended--
	}
	switch {
	case err == nil || Refused(err):
		r.err = err
		delete(c.live.destinations, name)
	case wire.RefusedByLoad(err) && !r.to.isSilent: // a refusal within Patience is no outage
		r.err = err
	default:
		r.err = ErrNoServer
		r.to.isSilent = r.to.isSilent || !wasCanceled
	}
}

// leaveReadLocked records that a read takes too long for its caller. The read goes on, so that slow servers still update the cache.
func (c *Cache[K, V]) leaveReadLocked(r *liveRead) {
	if r.hasEnded {
		return
	}
	r.to.isSilent = true
	if c.users == 0 || c.live.unattended >= maxUnattended {
		r.cancel()
		return
	}
	r.isUnattended = true
	c.live.unattended++
}
