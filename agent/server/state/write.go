package state

import (
	"errors"
	"fmt"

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

// Keys of scopes. A key that ends in "/" is a prefix; a status, or the name of a node or service in
// lower case, follows it. When the node or service is deleted, so are its scopes. The scope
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
	scopeAreas        = "areas"
	scopeConsul       = "consul-objects"
	scopeQueries      = "prepared-queries"
	scopeNames        = "names"         // names and tags of services
	scopeNodesGone    = "nodes.gone"    // deletions of nodes, also of the old name of a renamed node
	scopeServicesGone = "services.gone" // deletions of the last instance of a service

	scopeNode         = "node/"        // a node and its services
	scopeNodeChecks   = "node-checks/" // all checks of a node
	scopeNodeSessions = "node-sessions/"
	scopeCatalog      = "catalog/" // instances of a service and their nodes
	scopeHealth       = "health/"  // instances of a service, their nodes, and the checks of both
	scopeSvcChecks    = "service-checks/"
	scopeStatus       = "status/" // checks that have, or had, a status
)

// SecurePlanScope is the scope of the plan for encryption.
const SecurePlanScope = "secure-plan"

// Write is a transaction of one or more operations. Commit makes all of them visible at
// once; Abort discards them. Only one goroutine may use a Write, and Begin blocks while
// another Write is open. An operation that returns an error or false has changed nothing,
// and the Write can still be used.
type Write struct {
	*memdb.Txn
	store   *Store
	touched map[string]uint64 // new indexes of scopes, for Commit to write; 0 deletes the scope
	delays  []func()          // start and end lock delays; Commit calls them in order
	changes []change          // the objects whose watchers Commit wakes
	rules   rules             // format2, or format1 for a log entry of the old format

	changedKeys       *keyTree         // this write's copy of the key-value store, or nil until it changes a key
	changedEntries    []*wire.DirEntry // the KV entries that were written or deleted
	changedTombstones *tombstoneTree   // like changedKeys
}

// change is an object that was written, replaced or deleted.
type change struct {
	table string
	obj   any
}

// Begin starts a write. The caller ends it with Commit or Abort.
func (s *Store) Begin() *Write { return s.beginWith(s.db.Txn(true)) }

// beginWith is like Begin, with a given transaction. If tx is read-only, so is the Write, and it needs neither Commit nor Abort.
func (s *Store) beginWith(tx *memdb.Txn) *Write {
	w := &Write{Txn: tx, store: s, touched: map[string]uint64{}}
	w.rules = format2{w}
	return w
}

// Commit makes the operations visible, and wakes the readers that watch what they changed.
func (w *Write) Commit() {
	for k, idx := range w.touched {
		if idx > 0 {
			tableIndex.insert(w, &scope{Key: k, Index: idx})
		} else if old := tableIndex.get(w.Txn, byID, k); old != nil {
			tableIndex.remove(w, old)
		}
	}
	for _, change := range w.delays {
		change()
	}
	w.Txn.Commit()
	for _, c := range w.changes {
		w.store.waiters.wake(c.table, c.obj)
	}
	w.store.waiters.wakeKeys(w.changedEntries)
}

// Write runs op as a transaction of its own, and commits it unless op returns an error.
func (s *Store) Write(op func(*Write) error) error {
	w := s.Begin()
	defer w.Abort()
	if err := op(w); err != nil {
		return err
	}
	w.Commit()
	return nil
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

// deleteScopes marks the scopes for deletion by Commit.
func (w *Write) deleteScopes(scopes ...string) {
	for _, k := range scopes {
		// If this write has also created the scope, Commit finds nothing to delete, and would wake nobody. But a reader may have seen the
		// scope on another server, which applied the creation and the deletion separately. So record a change for every touched scope.
		if w.touched[k] > 0 {
			w.changes = append(w.changes, change{string(tableIndex), &scope{Key: k}})
		}
		w.touched[k] = 0
	}
}

// read starts a read-only transaction. If ws is not nil, read ties it to this store: ws fires when the store is abandoned, and
// registers its watches of paths with the store's waiters.
func (s *Store) read(ws WatchSet) *memdb.Txn {
	if ws != nil {
		ws.Add(s.abandoned)
		ws.registry = s.waiters
	}
	return s.db.Txn(false)
}

// lastIndex returns the highest index of the scopes, and adds them to ws.
func lastIndex(tx *memdb.Txn, ws WatchSet, scopes ...string) (idx uint64) {
	for _, k := range scopes {
		if sc := tableIndex.watch(tx, ws, byID, k); sc != nil {
			idx = max(idx, sc.Index)
		}
	}
	return idx
}

// scopeAndIndex returns a scope and its index, and adds the scope to ws. If the scope does not exist, it returns nil and the
// index of deletionScope. deletionScope is not added to ws: only the creation of the missing scope changes the answer.
func scopeAndIndex(tx *memdb.Txn, ws WatchSet, scopeKey, deletionScope string) (*scope, uint64) {
	if sc := tableIndex.watch(tx, ws, byID, scopeKey); sc != nil {
		return sc, sc.Index
	}
	return nil, lastIndex(tx, nil, deletionScope)
}
