package state

import (
	"errors"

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
	tx      *revision
	store   *Store
	touched map[string]uint64 // new indexes of scopes, for Commit to write; 0 deletes the scope
	delays  []func()          // start and end lock delays; Commit calls them in order
	rules   rules             // format2, or format1 for a log entry of the old format

	changes        []change         // the objects that were written or deleted, for MetadataChanges
	changedEntries []*wire.DirEntry // the KV entries that were written or deleted
}

// change is an object that was written or deleted.
type change struct {
	table string
	obj   any
}

// Begin starts a write. The caller ends it with Commit or Abort.
func (s *Store) Begin() *Write { return s.beginWith(s.beginDraft()) }

// beginWith is like Begin, on a given revision. If tx is committed, the Write is read-only, and needs neither Commit nor Abort.
func (s *Store) beginWith(tx *revision) *Write {
	w := &Write{tx: tx, store: s, touched: map[string]uint64{}}
	w.rules = format2{w}
	return w
}

// beginDraft returns a draft of the next revision. It blocks while there is another draft.
func (s *Store) beginDraft() *revision {
	s.writing.Lock()
	return s.current.Load().newDraft()
}

// commitDraft makes tx the current revision, and wakes the readers of the objects that it has changed.
func (s *Store) commitDraft(tx *revision) {
	changes := tx.draft
	tx.draft = nil
	s.current.Store(tx)
	s.writing.Unlock()
	for _, changed := range changes.signals {
		changed.fire()
	}
	s.waiters.wakeAdded(changes.added)
}

// abortDraft discards tx, unless it is committed or discarded already.
func (s *Store) abortDraft(tx *revision) {
	if tx.draft != nil {
		tx.draft = nil
		s.writing.Unlock()
	}
}

// Commit makes the operations visible, and wakes the readers that watch what they changed.
func (w *Write) Commit() {
	for k, idx := range w.touched {
		if idx > 0 {
			w.tx.insert(string(tableIndex), &scope{Key: k, Index: idx})
		} else if old := tableIndex.get(w.tx, byID, k); old != nil {
			w.tx.remove(string(tableIndex), old)
		}
	}
	for _, change := range w.delays {
		change()
	}
	w.store.commitDraft(w.tx)
	w.store.waiters.wakeKeys(w.changedEntries)
}

// Abort discards the operations. After Commit it does nothing.
func (w *Write) Abort() { w.store.abortDraft(w.tx) }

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

func (w *Write) insert(table string, obj any) {
	w.tx.insert(table, obj)
	w.changes = append(w.changes, change{table, obj})
}

func (w *Write) remove(table string, obj any) {
	w.tx.remove(table, obj)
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
			w.tx.recordAddition(schema.index(string(tableIndex), byID), k)
		}
		w.touched[k] = 0
	}
}

// read returns the current revision. If ws is not nil, read ties it to this store: ws fires when the store is abandoned, and
// registers its watches of paths with the store's waiters.
func (s *Store) read(ws WatchSet) *revision {
	if ws != nil {
		ws.Add(s.abandoned)
		ws.registry = s.waiters
	}
	return s.current.Load()
}

// lastIndex returns the highest index of the scopes, and adds them to ws.
func lastIndex(tx *revision, ws WatchSet, scopes ...string) (idx uint64) {
	for _, k := range scopes {
		if sc := tableIndex.watch(tx, ws, byID, k); sc != nil {
			idx = max(idx, sc.Index)
		}
	}
	return idx
}

// scopeAndIndex returns a scope and its index, and adds the scope to ws. If the scope does not exist, it returns nil and the
// index of deletionScope. deletionScope is not added to ws: only the creation of the missing scope changes the answer.
func scopeAndIndex(tx *revision, ws WatchSet, scopeKey, deletionScope string) (*scope, uint64) {
	if sc := tableIndex.watch(tx, ws, byID, scopeKey); sc != nil {
		return sc, sc.Index
	}
	return nil, lastIndex(tx, nil, deletionScope)
}
