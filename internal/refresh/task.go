package refresh

import (
	"context"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file starts and stops the tasks that keep entries up to date.

// Refresh runs task in the background, with a context that ends when the entry is dropped or is not to be refreshed any more. It
// reports whether it has started the task. It does not if the entry has one, if there is no room for one, or if the cache is not in use.
// There is always room for the task of an entry that is held, or not empty.
func (c *Cache[K, V]) Refresh(e *Entry[K, V], task func(context.Context)) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.users == 0 || e.Err() != nil || e.IsRefreshed() {
		return false
	}
	if e.holders == 0 && !c.admitTaskLocked(e) {
		return false
	}
	ctx, stop := context.WithCancel(e.ctx)
	e.stopTask = stop
	e.isRefreshed.Store(true)
	c.tasks.Go(func() { task(ctx) })
	return true
}

// admitTaskLocked reports whether an entry that nobody holds may have a task. It counts the task of an empty entry. At the limit, it stops
// the task of the least recently used one, unless that entry is still in use.
func (c *Cache[K, V]) admitTaskLocked(e *Entry[K, V]) bool {
	if !e.size.Empty {
		return true
	}
	if c.emptyTasks.Len() >= c.taskLimit {
		other := leastRecent(&c.emptyTasks, e)
		if other == nil || time.Since(other.lastUsed) <= protectedFor {
			return false
		}
		c.stopTaskLocked(other)
	}
	e.inTasks = c.emptyTasks.PushFront(e)
	return true
}

// countTaskLocked admits the running task of an entry again, or stops it. The entry has just been released, or has become empty or filled.
func (c *Cache[K, V]) countTaskLocked(e *Entry[K, V]) {
	c.uncountTaskLocked(e)
	if e.IsRefreshed() && !c.admitTaskLocked(e) {
		c.stopTaskLocked(e)
	}
}

func (c *Cache[K, V]) uncountTaskLocked(e *Entry[K, V]) {
	if e.inTasks != nil {
		c.emptyTasks.Remove(e.inTasks)
		e.inTasks = nil
	}
}

func (c *Cache[K, V]) stopTaskLocked(e *Entry[K, V]) {
	c.uncountTaskLocked(e)
	e.stopTask()
	e.isRefreshed.Store(false)
	e.stopTask, e.stoppedAt = nil, time.Now()
}

// StoppedAt returns when the last task of an entry was stopped, or the zero time.
func (c *Cache[K, V]) StoppedAt(e *Entry[K, V]) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return e.stoppedAt
}

// Pause is the pause after a response without changes, in case the server does not block. It is also the first pause after an error.
const Pause = time.Second

// longestPoll is the longest pause after a refusal for load. The servers are up, so callers expect to see changes.
const longestPoll = 15 * time.Second

// Repeat is the usual task: it calls query, which sends one blocking query and stores the response, until ctx ends. hasChanged is false
// if the response has brought nothing new. After errors, Repeat backs off for up to maxPause.
//
// The query that follows an error does not block, so a server that is too full for blocking queries still answers it. The task then polls,
// and the backoff after such a refusal ends only with a second success.
func Repeat(ctx context.Context, maxPause time.Duration, query func() (hasChanged bool, err error)) {
	backoff, failures := sleep.Backoff{First: Pause, Limit: maxPause}, 0
	for wasRefused := false; ctx.Err() == nil; {
		hasChanged, err := query()
		if err != nil {
			failures, wasRefused = failures+1, wire.RefusedByLoad(err)
			pause := backoff.Nth(failures)
			if wasRefused {
				pause = min(pause, longestPoll)
			}
			sleep.For(ctx, sleep.Jitter(pause, 0.5, 1))
			continue
		}
		if !wasRefused {
			failures = 0
		}
		wasRefused = false
		if !hasChanged {
			sleep.For(ctx, Pause)
		}
	}
}
