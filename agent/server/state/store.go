// Package state is the state store of a server. It keeps in memory the data that the servers replicate through Raft.
//
// Only the Raft state machine writes to the store, from one goroutine. Each write has the index of its log entry. Its
// result depends only on the store and its arguments, so all servers reach the same state. Only lock delays and the
// expiry of tokens depend on the clock. Each process keeps its own lock delays, and they are never stored. A write that
// returns an error has changed nothing.
//
// Any goroutine may read. A read sees the store as it was between two writes, and returns the index that a blocking
// query compares. This index grows whenever the answer changes. While the requested object exists, other changes do not
// raise the index. If the object does not exist, the index is at least that of its deletion. If nothing was ever
// written, the index is 0. A read that gets a WatchSet adds watches for the data that it has read. A goroutine that
// waits on the set is woken when that data changes, or when a restore replaces the store, and by no other write.
//
// Objects are shared, not copied. Callers must not change an object that a read returned. The maps and slices inside an
// object that a write received belong to the store. The outermost slice or map that a read returns belongs to the
// caller.
//
// The names of nodes and services are compared without regard to case, and so are the IDs of services, checks and
// sessions. Log entries of format 1 follow other rules, which are all in format1.go.
//
// These terms are used in all files of the package:
//
//   - A scope is a part of the store that has its own Raft index for blocking queries, such as a table, a node or a service. To
//     touch a scope is to raise its index, which wakes the queries that watch it. write.go lists the scopes.
//   - Format 2 is the normal format of the log, which is Consul's. Format 1 is that of Lictor's first release. An operation that
//     differs between them is a method of the types format2 and format1, and is called through Write.rules.
//   - To fold a name is to convert it to lower case.
//   - A takeover replaces the servers of a Consul cluster by Lictor's. Until an operator finishes the takeover, the cluster may
//     roll back to Consul (see MayRollBack).
//   - In code, idx is a Raft index. The argument index of a lookup names an index of go-memdb, such as byID. cur is the object
//     that is stored before a write, or nil.
package state

import (
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-memdb"
)

// Store is the state store. Any goroutine may read; only one may write.
type Store struct {
	id        uint64
	db        *memdb.MemDB
	waiters   *waiters
	abandoned chan struct{} // closed when a restore has replaced this store
	abandon   sync.Once
	delays    *lockDelays
	hook      *tombstoneHook
	entryTime time.Time // the time of the log entry that is being applied (see At); only for the goroutine that writes

	// RestoredAt is the highest index from before the restore that has made this store, or 0 (see wire.QueryMeta.RestoredAt). It
	// is set before the store has readers.
	RestoredAt uint64
}

// New returns an empty store.
func New() *Store {
	tables := schema()
	db, err := memdb.NewMemDB(tables)
	if err != nil {
		panic("state: the schema is wrong: " + err.Error())
	}
	return &Store{
		id: rand.Uint64(), db: db, waiters: newWaiters(tables), abandoned: make(chan struct{}),
		delays: new(lockDelays), hook: new(tombstoneHook),
	}
}

// Successor returns an empty store that can replace s after a restore. It shares the lock
// delays and the OnTombstone function of s.
func (s *Store) Successor() *Store {
	n := New()
	n.delays, n.hook = s.delays, s.hook
	return n
}

// ID is a random number. It differs between servers, and changes with a restore. The same index
// may mean different things in different stores.
func (s *Store) ID() uint64 { return s.id }

// At sets the time of the writes that follow. t is when the leader appended their log entry, so it is the same on all
// servers. Only the writing goroutine may call At.
func (s *Store) At(t time.Time) { s.entryTime = t }

// AbandonCh returns a channel that is closed by Abandon. Reads add it to their watch sets.
func (s *Store) AbandonCh() <-chan struct{} { return s.abandoned }

// Abandon wakes everyone who watches the store. The caller has replaced it by another one.
func (s *Store) Abandon() { s.abandon.Do(func() { close(s.abandoned) }) }

// OnTombstone sets the function that is called after each write that has created tombstones,
// the records of deleted KV keys. fn gets the index of the write. It runs on the writing
// goroutine and must not block.
func (s *Store) OnTombstone(fn func(idx uint64)) { s.hook.fn.Store(&fn) }

type tombstoneHook struct {
	fn atomic.Pointer[func(idx uint64)]
}

func (h *tombstoneHook) call(idx uint64) {
	if fn := h.fn.Load(); fn != nil {
		(*fn)(idx)
	}
}

// maxLockDelay caps Session.LockDelay.
const maxLockDelay = time.Minute

// lockDelays remembers the keys that nobody may lock yet, because the session that held
// them was invalidated.
type lockDelays struct {
	mu        sync.Mutex // guards the fields below
	until     map[string]time.Time
	nextSweep time.Time // when add next removes expired entries, at the earliest
}

// isReplaying reports whether the current write replays an old log entry, as when a server applies its log at start. The
// lock delays of such an entry have already ended. The factor 2 allows for clock skew.
func (s *Store) isReplaying() bool {
	return !s.entryTime.IsZero() && time.Since(s.entryTime) > 2*maxLockDelay
}

func (d *lockDelays) add(keys []string, delay time.Duration) {
	now := time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.until == nil {
		d.until = map[string]time.Time{}
	}
	if now.After(d.nextSweep) {
		maps.DeleteFunc(d.until, func(_ string, t time.Time) bool { return !t.After(now) })
		d.nextSweep = now.Add(maxLockDelay)
	}
	until := now.Add(min(delay, maxLockDelay))
	for _, k := range keys {
		if until.After(d.until[k]) {
			d.until[k] = until
		}
	}
}

func (d *lockDelays) get(key string) time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	t, ok := d.until[key]
	if ok && !t.After(time.Now()) {
		delete(d.until, key)
		return time.Time{}
	}
	return t
}

// KVSLockDelay returns the time until which nobody may lock the key, or the zero time if
// it can be locked now. Each process has its own lock delays. The leader checks them
// before it proposes a lock.
func (s *Store) KVSLockDelay(key string) time.Time { return s.delays.get(key) }
