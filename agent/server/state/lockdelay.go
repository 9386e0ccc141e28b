package state

import (
	"maps"
	"sync"
	"time"
)

// A lock delay keeps everybody from locking a key after the session that held it was invalidated. Each process counts the delay on its
// monotonic clock, from the moment when it applies the log entry. So a delay holds across a change of leader, whatever the wall clocks say.
//
// A server that starts or catches up applies old entries, and cannot tell their age. It begins their delays again, and ends each one when
// a later entry proves that it is over: the key is locked again, or the leader reaps the tombstones of that index, which takes longer than
// any delay. Without such an entry, the delay runs once more, for as long as the session asked.

// maxLockDelay caps Session.LockDelay.
const maxLockDelay = time.Minute

// lockDelays remembers the keys that nobody may lock yet.
type lockDelays struct {
	mu        sync.Mutex // guards the fields below
	byKey     map[string]lockDelay
	nextSweep time.Time // when start next removes expired entries, at the earliest
	newest    uint64    // the index of the last entry that has started a delay
	reaped    uint64    // the highest index up to which tombstones were reaped
}

type lockDelay struct {
	until time.Time
	index uint64 // of the entry that has started the delay
}

func (d *lockDelays) start(idx uint64, keys []string, delay time.Duration) {
	now := time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.byKey == nil {
		d.byKey = map[string]lockDelay{}
	}
	if now.After(d.nextSweep) {
		maps.DeleteFunc(d.byKey, func(_ string, l lockDelay) bool { return !l.until.After(now) })
		d.nextSweep = now.Add(maxLockDelay)
	}
	d.newest = idx
	for _, k := range keys {
		d.byKey[k] = lockDelay{now.Add(min(delay, maxLockDelay)), idx}
	}
}

// end ends the delay of a key.
func (d *lockDelays) end(key string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.byKey, key)
}

// endUpTo ends the delays that the entries up to and including an index have started.
func (d *lockDelays) endUpTo(idx uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if idx > d.reaped {
		d.reaped = idx
		maps.DeleteFunc(d.byKey, func(_ string, l lockDelay) bool { return l.index <= idx })
	}
}

func (d *lockDelays) indexes() (newest, reaped uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.newest, d.reaped
}

// KVSLockDelay returns the time until which nobody may lock the key, or the zero time if
// it can be locked now. Each process has its own lock delays. The leader checks them
// before it proposes a lock.
func (s *Store) KVSLockDelay(key string) time.Time {
	s.delays.mu.Lock()
	defer s.delays.mu.Unlock()
	if until := s.delays.byKey[key].until; until.After(time.Now()) {
		return until
	}
	return time.Time{}
}
