package state

import (
	"errors"
	"fmt"
	"iter"

	"time"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// Errors of writes. Clients match the texts, so they must not change.
var (
	// ErrMissingNode means that a service, check or session names an unknown node.
	ErrMissingNode = errors.New("Missing node registration")
	// ErrMissingKey means that an operation on a key has an empty key.
	ErrMissingKey = errors.New("Missing key name")
	// ErrInvalidSession means that there is no session with the given ID.
	ErrInvalidSession = errors.New("invalid session")
	// ErrMissingSession means that a lock or unlock operation has no session.
	ErrMissingSession = errors.New("missing session")
)

// Keys of scopes. A key that ends in "/" is a prefix; the name of a node or service in lower
// case follows it. When the node or service is deleted, so are its scopes. The scope
// nodes.gone or services.gone then has the index of the last such deletion.
const (
	scopeNodes        = "nodes"
	scopeServices     = "services"
	scopeChecks       = "checks"
	scopeKVS          = "kvs"
	scopeTombstones   = "tombstones"
	scopeSessions     = "sessions"
	scopeCoordinates  = "coordinates"
	scopeCARoots      = "ca-roots"
	scopeJoinTokens   = "join-tokens"
	scopeRevocations  = "revocations"
	scopeSecurePlan   = "secure-plan"
	scopeAreas        = "areas"
	scopeQueries      = "prepared-queries"
	scopeNames        = "names"         // names and tags of services
	scopeNodesGone    = "nodes.gone"    // deletions of nodes, and changes of their IDs
	scopeServicesGone = "services.gone" // deletions of the last instance of a service

	scopeNode         = "node/"        // a node and its services
	scopeNodeChecks   = "node-checks/" // all checks of a node
	scopeNodeSessions = "node-sessions/"
	scopeCatalog      = "catalog/" // instances of a service and their nodes
	scopeHealth       = "health/"  // the same, and the checks of both
	scopeSvcChecks    = "service-checks/"
	scopeStatus       = "status/" // checks that have, or had, a status
)

// Write is a transaction of one or more operations. Commit makes all of them visible at
// once; Abort discards them. Only one goroutine may use a Write, and Begin blocks while
// another Write is open. An operation that returns an error or false has changed nothing,
// and the Write can still be used.
type Write struct {
	*memdb.Txn
	store   *Store
	touched map[string]uint64 // new indexes of scopes, for Commit to write; 0 deletes the scope
	delays  []heldKeys
	changes []change
	format1 bool // see FirstFormat

	lastTombstone uint64     // index of the last tombstone of this write, or 0
	tombstones    *tombstone // all of them, for Commit to write
	buried        bool       // tombstones is set
}

// change is an object that was written or deleted.
type change struct {
	table string
	obj   any
}

// heldKeys are the keys of a session that has ended, and its lock delay.
type heldKeys struct {
	keys  []string
	delay time.Duration
}

// Begin starts a write. The caller ends it with Commit or Abort.
func (s *Store) Begin() *Write {
	return &Write{Txn: s.db.Txn(true), store: s, touched: map[string]uint64{}}
}

// FirstFormat says whether the next operations follow the rules of format 1 (see docs/development.md). Log
// entries of that format have the same effect at each replay, whichever program applies them.
func (w *Write) FirstFormat(yes bool) { w.format1 = yes }

// Commit makes the operations visible, and wakes the readers that watch what they changed.
func (w *Write) Commit() {
	for k, idx := range w.touched {
		if idx > 0 {
			w.insert(tableIndex, &scope{Key: k, Index: idx})
		} else if old := get[scope](w.Txn, tableIndex, byID, k); old != nil {
			w.remove(tableIndex, old)
		}
	}
	w.writeTombstones()
	for _, h := range w.delays {
		w.store.delays.add(h.keys, h.delay)
	}
	w.Txn.Commit()
	for _, c := range w.changes {
		w.store.waiters.wake(c.table, c.obj)
	}
	if w.lastTombstone > 0 {
		w.store.hook.call(w.lastTombstone)
	}
}

// Write runs one operation as a transaction of its own.
func (s *Store) Write(op func(*Write) error) error {
	w := s.Begin()
	defer w.Abort()
	if err := op(w); err != nil {
		return err
	}
	w.Commit()
	return nil
}

// writeIf is like write, for operations that have a condition. It returns false if the
// condition did not hold.
func (s *Store) writeIf(op func(*Write) (bool, error)) (ok bool, err error) {
	err = s.Write(func(w *Write) error {
		ok, err = op(w)
		return err
	})
	return ok, err
}

// insert and remove can only fail if the schema is wrong.
func (w *Write) insert(table string, obj any) {
	if err := w.Insert(table, obj); err != nil {
		panic(fmt.Sprintf("state: insert into %s: %v", table, err))
	}
	w.changes = append(w.changes, change{table, obj})
}

func (w *Write) remove(table string, obj any) {
	if err := w.Delete(table, obj); err != nil {
		panic(fmt.Sprintf("state: delete from %s: %v", table, err))
	}
	w.changes = append(w.changes, change{table, obj})
}

// touch sets the index of the scopes to idx.
func (w *Write) touch(idx uint64, scopes ...string) {
	for _, k := range scopes {
		w.touched[k] = idx
	}
}

// forget deletes the scopes.
func (w *Write) forget(scopes ...string) {
	for _, k := range scopes {
		w.touched[k] = 0
	}
}

// stamp sets the indexes of an object that is written at idx. Created is the CreateIndex of
// the object that it replaces, or 0 if there is none.
func stamp(i *wire.RaftIndex, created, idx uint64) {
	if created == 0 {
		created = idx
	}
	i.CreateIndex, i.ModifyIndex = created, idx
}

// get returns the first object in the index with these arguments, or nil.
func get[T any](tx *memdb.Txn, table, index string, args ...any) *T {
	return watch[T](tx, nil, table, index, args...)
}

// watch is like get, and adds the object to ws, whether it exists or not. The index must be unique.
func watch[T any](tx *memdb.Txn, ws WatchSet, table, index string, args ...any) *T {
	ch, raw, err := tx.FirstWatch(table, index, args...)
	if err != nil {
		panic(fmt.Sprintf("state: read %s by %s: %v", table, index, err))
	}
	if raw == nil {
		ws.want(ch, table, index, args)
		return nil
	}
	ws.Add(ch)
	return raw.(*T)
}

// list returns the objects in the index with these arguments, as they are at the time of
// the call. The loop over its result may change the store.
func list[T any](tx *memdb.Txn, table, index string, args ...any) iter.Seq[*T] {
	return watchList[T](tx, nil, table, index, args...)
}

// watchList is like list, and adds the result to ws. The index must be unique if there are arguments.
func watchList[T any](tx *memdb.Txn, ws WatchSet, table, index string, args ...any) iter.Seq[*T] {
	it, err := tx.Get(table, index, args...)
	if err != nil {
		panic(fmt.Sprintf("state: read %s by %s: %v", table, index, err))
	}
	if len(args) == 0 {
		ws.Add(it.WatchCh()) // that of the whole index
	} else {
		ws.want(it.WatchCh(), table, index, args)
	}
	return func(yield func(*T) bool) {
		for raw := it.Next(); raw != nil; raw = it.Next() {
			if !yield(raw.(*T)) {
				return
			}
		}
	}
}

// read starts a read-only transaction, and adds AbandonCh to ws.
func (s *Store) read(ws WatchSet) *memdb.Txn {
	if ws != nil {
		ws.Add(s.abandoned)
		ws.from = s.waiters
	}
	return s.db.Txn(false)
}

// lastIndex returns the highest index of the scopes, and adds them to ws.
func lastIndex(tx *memdb.Txn, ws WatchSet, scopes ...string) (idx uint64) {
	for _, k := range scopes {
		if sc := watch[scope](tx, ws, tableIndex, byID, k); sc != nil {
			idx = max(idx, sc.Index)
		}
	}
	return idx
}

// lastIndexOr returns the scope k and its index, and adds k to ws. If there is no such scope, it
// returns nil and the index of the scope gone. It does not add gone to ws: only the creation of k
// changes the answer.
func lastIndexOr(tx *memdb.Txn, ws WatchSet, k, gone string) (*scope, uint64) {
	if sc := watch[scope](tx, ws, tableIndex, byID, k); sc != nil {
		return sc, sc.Index
	}
	return nil, lastIndex(tx, nil, gone)
}
