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
	"math/rand/v2"
	"sync"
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
		delays: new(lockDelays),
	}
}

// Successor returns an empty store that can replace s after a restore. It shares the lock
// delays of s.
func (s *Store) Successor() *Store {
	n := New()
	n.delays = s.delays
	return n
}

// ID is a random number. It differs between servers, and changes with a restore. The same index
// may mean different things in different stores.
//
// A cache or a loop that must notice a restore remembers the ID. A pointer to the store would keep all replaced data in memory.
func (s *Store) ID() uint64 { return s.id }

// At sets the time of the writes that follow. t is when the leader appended their log entry, so it is the same on all
// servers. Only the writing goroutine may call At.
func (s *Store) At(t time.Time) { s.entryTime = t }

// AbandonCh returns a channel that is closed by Abandon. Reads add it to their watch sets.
func (s *Store) AbandonCh() <-chan struct{} { return s.abandoned }

// Abandon wakes everyone who watches the store. The caller has replaced it by another one.
func (s *Store) Abandon() { s.abandon.Do(func() { close(s.abandoned) }) }
