package state

import (
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// Snapshot is a read-only view of the store at one moment. Later writes do not change it.
// Any goroutine may use it until Close. Equal stores return their objects in the same
// order.
type Snapshot struct{ tx *memdb.Txn }

// Snapshot returns a view of the whole store. The caller closes it.
func (s *Store) Snapshot() *Snapshot { return &Snapshot{s.db.Txn(false)} }

// Close releases the memory of the view.
func (s *Snapshot) Close() { s.tx = nil }

// LastIndex returns the index of the last write that changed something.
func (s *Snapshot) LastIndex() (idx uint64) {
	for c := range tableIndex.list(s.tx, byID) {
		idx = max(idx, c.Index)
	}
	return idx
}

// ScopeIndex is the Raft index of the last change in a scope. A scope is a part of the state that has an index of its own for
// blocking queries: a table, a node or a service, for example.
//
// The ScopeIndex with an empty Name is special: it has the index of the last change in the whole store. A restore gives that index to
// each scope that the snapshot lacks. For such a scope the index may be too high, which costs a blocking query one needless wake-up,
// but it is never too low.
type ScopeIndex struct {
	Name  string
	Index uint64
}

// Tombstone is the name of a deleted key, and the index of its deletion.
type Tombstone ScopeIndex

// Groups of tables, each in the order of a snapshot.
var (
	dataTables = []string{
		string(tableIndex), scopeNodes, scopeServices, scopeChecks, scopeKVS, scopeTombstones, scopeSessions, scopeQueries,
	}
	membershipTables = []string{scopeAreas, scopeCARoots, scopeJoinTokens, scopeRevocations, SecurePlanScope}
	aclTables        = []string{
		string(tableTokens), string(tablePolicies), string(tableRoles), string(tableMethods), string(tableRules), string(tableUses),
	}
	otherTables = []string{scopeCoordinates, string(tableAutopilot), scopeConsul}
)

// IsMembershipScope reports whether a scope is that of the CA certificates, the join tokens, the revocations or the plan
// for encryption. These decide which agents belong to the cluster, and how its members recognize each other.
// The result is false for the network areas, although membershipTables has them: a restore may add areas to a cluster whose
// membership it leaves as it is.
func IsMembershipScope(scope string) bool {
	return scope != scopeAreas && slices.Contains(membershipTables, scope)
}

// IsACLScope reports whether a scope is one of access control.
func IsACLScope(scope string) bool {
	return scope == ACLBootstrapScope || slices.Contains(aclTables, scope)
}

// All returns all objects, as Restore.Put takes them. Nodes come before their services, and services before their checks.
func (s *Snapshot) All() iter.Seq[any] {
	return s.objects(slices.Concat(dataTables, membershipTables, aclTables, otherTables))
}

// Membership returns the objects that decide which agents belong to the cluster, and the network areas.
func (s *Snapshot) Membership() iter.Seq[any] { return s.objects(membershipTables) }

// AccessControl returns the objects of access control.
func (s *Snapshot) AccessControl() iter.Seq[any] { return s.objects(aclTables) }

// objects returns the objects of these tables, in the form for a snapshot. The trees of KV entries and of tombstones, which are
// one object each in their tables, are returned element by element.
func (s *Snapshot) objects(tables []string) iter.Seq[any] {
	return func(yield func(any) bool) {
		more := true
		for _, table := range tables {
			it := lookUp(s.tx, table, byID)
			for obj := it.Next(); obj != nil && more; obj = it.Next() {
				switch o := obj.(type) {
				case *scope:
					more = yield(&ScopeIndex{o.Key, o.Index})
				case *keyTree:
					for e := range o.entries.valuesWithPrefix("") {
						if !yield(e) {
							return
						}
					}
				case *tombstoneTree:
					for key, idx := range o.withPrefix("") {
						if !yield(&Tombstone{key, idx}) {
							return
						}
					}
				case *wire.PreparedQuery:
					more = yield(withSecret(s.tx, o))
				case *ConsulObject:
					more = yield(withConsulsIndex(s.tx, o))
				default:
					more = yield(obj)
				}
			}
		}
	}
}

// withSecret returns q with the secret of its token in place of the accessor ID. Consul knows only that form. A
// snapshot contains the secrets of all tokens anyway.
func withSecret(tx *memdb.Txn, q *wire.PreparedQuery) *wire.PreparedQuery {
	t := tableTokens.get(tx, byID, fold(q.TokenAccessor))
	if t == nil {
		return q
	}
	copied := *q
	copied.Token, copied.TokenAccessor = t.SecretID, ""
	return &copied
}

// Indexes returns the names and indexes of all scopes.
func (s *Snapshot) Indexes() iter.Seq2[string, uint64] {
	return func(yield func(string, uint64) bool) {
		tableIndex.list(s.tx, byID)(func(c *scope) bool { return yield(c.Key, c.Index) })
	}
}

// Nodes returns all nodes.
func (s *Snapshot) Nodes() iter.Seq[*wire.Node] { return tableNodes.list(s.tx, byID) }

// Services returns all services with the names of their nodes.
func (s *Snapshot) Services() iter.Seq[*Instance] { return tableServices.list(s.tx, byID) }

// Checks returns all checks.
func (s *Snapshot) Checks() iter.Seq[*wire.HealthCheck] { return tableChecks.list(s.tx, byID) }

// Entries returns all entries of the key-value store.
func (s *Snapshot) Entries() iter.Seq[*wire.DirEntry] {
	return keysIn(s.tx).entries.valuesWithPrefix("")
}

// Sessions returns all sessions.
func (s *Snapshot) Sessions() iter.Seq[*wire.Session] { return tableSessions.list(s.tx, byID) }

// PreparedQueries returns all prepared queries.
func (s *Snapshot) PreparedQueries() iter.Seq[*wire.PreparedQuery] {
	return tableQueries.list(s.tx, byID)
}

// ACLTokens returns all tokens, also those that have expired.
func (s *Snapshot) ACLTokens() iter.Seq[*wire.ACLToken] { return tableTokens.list(s.tx, byID) }

// ACLPolicies returns all policies.
func (s *Snapshot) ACLPolicies() iter.Seq[*wire.ACLPolicy] { return tablePolicies.list(s.tx, byID) }

// ConsulObjects returns all of Consul's objects, ordered by kind and key.
func (s *Snapshot) ConsulObjects() iter.Seq[*ConsulObject] { return tableConsul.list(s.tx, byID) }

// Restore fills an empty store with the objects of a Snapshot, in any order. Readers see
// nothing of it before Commit.
type Restore struct {
	// Check, if set, is called regularly while Commit adds objects. Its error ends Commit.
	Check func() error

	tx         *memdb.Txn
	keys       *keyTree      // the restored KV entries, which Commit writes
	tombstones tombstoneTree // likewise
	lastIndex  uint64        // the index of the last change in the whole snapshot, from the ScopeIndex without a name
}

// Restore begins to fill s, which must not have watchers yet. The caller ends the restore with Commit or Abort.
func (s *Store) Restore() *Restore {
	return &Restore{tx: s.db.Txn(true), keys: noKeys.writable()}
}

// Abort discards everything that was restored. After Commit it does nothing.
func (r *Restore) Abort() { r.tx.Abort() }

// Put restores an object. The store takes ownership of it.
func (r *Restore) Put(obj any) error {
	switch o := obj.(type) {
	case *ScopeIndex:
		if o.Name == "" {
			r.lastIndex = o.Index
			return nil
		}
		return tableIndex.restore(r, &scope{Key: o.Name, Index: o.Index})
	case *wire.Node:
		return tableNodes.restoreIf(r, o, o.Node != "", "a node without a name")
	case *Instance:
		return tableServices.restoreIf(r, o, o.Service != nil && o.Service.ID != "" && o.Service.Service != "", "a service without a name")
	case *wire.HealthCheck:
		return tableChecks.restoreIf(r, o, o.CheckID != "", "a check without an ID")
	case *wire.DirEntry:
		if o.Key == "" {
			return errors.New("an entry without a key")
		}
		r.keys.put(o)
		return nil
	case *Tombstone:
		if o.Name == "" {
			return errors.New("a tombstone without a key")
		}
		r.tombstones.put(o.Name, o.Index)
		return nil
	case *wire.Session:
		return tableSessions.restoreIf(r, o, o.ID != "", "a session without an ID")
	case *wire.PreparedQuery:
		return tableQueries.restoreIf(r, o, o.ID != "", "a prepared query without an ID")
	case *wire.Area:
		return tableAreas.restoreIf(r, o, o.ID != "" && o.PeerDatacenter != "", "a network area without an ID or a datacenter")
	case *wire.CARoot:
		return tableCARoots.restoreIf(r, o, o.ID != "", "a CA certificate without an ID")
	case *wire.JoinToken:
		return tableJoinTokens.restoreIf(r, o, o.ID != "" && len(o.Hash) > 0, "a join token without an ID or a hash")
	case *wire.Revocation:
		return tableRevocations.restoreIf(r, o, o.Node != "", "a revocation without a node")
	case *wire.SecurePlan:
		return tableSecurePlan.restore(r, o)
	case *wire.ACLToken:
		if o.AccessorID == "" && o.Type != "" { // a legacy token of Consul (see provisionalPrefix)
			o.AccessorID = provisionalAccessor(o.SecretID, o.CreateIndex)
		}
		o.ACLIdentities = withoutNil(o.ACLIdentities)
		return tableTokens.restoreIf(r, o, o.AccessorID != "" && o.SecretID != "", "a token without an AccessorID or a SecretID")
	case *wire.ACLPolicy:
		return tablePolicies.restoreIf(r, o, o.ID != "" && o.Name != "", "a policy without an ID or a name")
	case *wire.ACLRole:
		o.ACLIdentities = withoutNil(o.ACLIdentities)
		return tableRoles.restoreIf(r, o, o.ID != "" && o.Name != "", "a role without an ID or a name")
	case *wire.ACLAuthMethod:
		return tableMethods.restoreIf(r, o, o.Name != "", "an auth method without a name")
	case *wire.ACLBindingRule:
		return tableRules.restoreIf(r, o, o.ID != "", "a binding rule without an ID")
	case *ACLTokenUse:
		return tableUses.restoreIf(r, o, !o.Time.IsZero(), "a use of a token without a time")
	case *NodeCoordinate:
		o.Index = max(o.Index, r.lastIndex) // a snapshot of format 2 has no index for a coordinate
		return tableCoordinates.restoreIf(r, o, o.Coordinate != nil && o.Coordinate.Coord != nil, "a coordinate that is none")
	case *wire.AutopilotConfig:
		return tableAutopilot.restore(r, o)
	case *ConsulObject:
		return tableConsul.restore(r, o)
	}
	return fmt.Errorf("the store has no table for a %T", obj)
}

func (t table[T]) restore(r *Restore, obj *T) error { return r.tx.Insert(string(t), obj) }

// restoreIf restores an object if it is valid. Otherwise it returns errorText as an error.
func (t table[T]) restoreIf(r *Restore, obj *T, valid bool, errorText string) error {
	if !valid {
		return errors.New(errorText)
	}
	return t.restore(r, obj)
}

// Commit makes the restored objects visible. It returns an error if the node of a service,
// check or session is missing, or the service of a check.
func (r *Restore) Commit() error {
	for i := range tableServices.list(r.tx, byID) {
		if tableNodes.get(r.tx, byID, fold(i.Node)) == nil {
			return ErrMissingNode
		}
	}
	for c := range tableChecks.list(r.tx, byID) {
		if tableNodes.get(r.tx, byID, fold(c.Node)) == nil {
			return ErrMissingNode
		}
		if c.ServiceID != "" && tableServices.get(r.tx, byPrefix, fold(c.Node), fold(c.ServiceID)) == nil {
			return wire.ErrMissingService
		}
	}
	for sess := range tableSessions.list(r.tx, byID) {
		if tableNodes.get(r.tx, byID, fold(sess.Node)) == nil {
			return ErrMissingNode
		}
	}
	if err := r.fillScopes(); err != nil {
		return err
	}
	if err := errors.Join(tableKVS.restore(r, r.keys), tableTombstones.restore(r, new(r.tombstones))); err != nil {
		return err
	}
	r.tx.Commit()
	return nil
}

// checkEvery is how many scopes fillScopes adds between two calls of Restore.Check.
const checkEvery = 256

// fillScopes gives the index of the last change to each scope that the snapshot does not have.
func (r *Restore) fillScopes() (err error) {
	if r.lastIndex == 0 {
		return nil
	}
	seen := map[string]bool{}
	fill := func(names ...string) {
		for _, name := range names {
			if seen[name] {
				continue
			}
			if err == nil && tableIndex.get(r.tx, byID, name) == nil {
				err = tableIndex.restore(r, &scope{Key: name, Index: r.lastIndex})
			}
			seen[name] = true
			if err == nil && r.Check != nil && len(seen)%checkEvery == 0 {
				err = r.Check()
			}
		}
	}
	// The scopes of KV entries, sessions, prepared queries and ACLs are not filled: a snapshot has them if they ever changed.
	fill(scopeNodes, scopeServices, scopeChecks, scopeNames, scopeNodesGone, scopeServicesGone, scopeConsul)
	fill(membershipTables...)
	for n := range tableNodes.list(r.tx, byID) {
		name := fold(n.Node)
		fill(scopeNode+name, scopeNodeChecks+name, scopeNodeSessions+name)
	}
	for i := range tableServices.list(r.tx, byID) {
		name := fold(i.Service.Service)
		fill(scopeCatalog+name, scopeHealth+name, scopeSvcChecks+name)
	}
	for c := range tableChecks.list(r.tx, byID) {
		if namesService(c) {
			fill(scopeSvcChecks + fold(c.ServiceName))
		}
		if statusHasScope(c.Status) {
			fill(scopeStatus + c.Status)
		}
	}
	return err
}
