package state

import (
	"errors"
	"iter"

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
	for _, i := range s.Indexes() {
		idx = max(idx, i)
	}
	return idx
}

// SaysWhoBelongs reports whether a scope is that of the CA certificates, the join tokens, the
// revocations or the plan for encryption. These say who belongs to the cluster, and how its members
// recognize each other.
func SaysWhoBelongs(scope string) bool {
	return scope == scopeCARoots || scope == scopeJoinTokens || scope == scopeRevocations || scope == scopeSecurePlan
}

// Indexes returns the keys and indexes of all scopes: of tables, nodes and services.
func (s *Snapshot) Indexes() iter.Seq2[string, uint64] {
	return pairs(list[scope](s.tx, tableIndex, byID), func(c *scope) (string, uint64) { return c.Key, c.Index })
}

// Nodes returns all nodes.
func (s *Snapshot) Nodes() iter.Seq[*wire.Node] { return list[wire.Node](s.tx, tableNodes, byID) }

// Services returns all services with the names of their nodes.
func (s *Snapshot) Services() iter.Seq2[string, *wire.NodeService] {
	return pairs(list[instance](s.tx, tableServices, byID), func(i *instance) (string, *wire.NodeService) { return i.node, i.svc })
}

// Checks returns all checks.
func (s *Snapshot) Checks() iter.Seq[*wire.HealthCheck] {
	return list[wire.HealthCheck](s.tx, tableChecks, byID)
}

// Entries returns all entries of the key-value store.
func (s *Snapshot) Entries() iter.Seq[*wire.DirEntry] {
	return list[wire.DirEntry](s.tx, tableKVS, byID)
}

// Tombstones returns the deleted keys with the indexes of their deletion.
func (s *Snapshot) Tombstones() iter.Seq2[string, uint64] {
	return pairs(tombstones(s.tx).all(), func(t *tombstone) (string, uint64) { return t.Key, t.Index })
}

// Sessions returns all sessions.
func (s *Snapshot) Sessions() iter.Seq[*wire.Session] {
	return list[wire.Session](s.tx, tableSessions, byID)
}

// PreparedQueries returns all prepared queries.
func (s *Snapshot) PreparedQueries() iter.Seq[*wire.PreparedQuery] {
	return list[wire.PreparedQuery](s.tx, tableQueries, byID)
}

// CARoots returns all CA certificates that the cluster trusts.
func (s *Snapshot) CARoots() iter.Seq[*wire.CARoot] {
	return list[wire.CARoot](s.tx, tableCARoots, byID)
}

// JoinTokens returns all join tokens.
func (s *Snapshot) JoinTokens() iter.Seq[*wire.JoinToken] {
	return list[wire.JoinToken](s.tx, tableJoinTokens, byID)
}

// Revocations returns all revocations.
func (s *Snapshot) Revocations() iter.Seq[*wire.Revocation] {
	return list[wire.Revocation](s.tx, tableRevocations, byID)
}

// SecurePlan returns the plan for encryption, or nil if there is none.
func (s *Snapshot) SecurePlan() *wire.SecurePlan {
	return get[wire.SecurePlan](s.tx, tableSecurePlan, byID, "")
}

// Areas returns all network areas.
func (s *Snapshot) Areas() iter.Seq[*wire.Area] { return list[wire.Area](s.tx, tableAreas, byID) }

// Coordinates returns all coordinates with the indexes of their last change.
func (s *Snapshot) Coordinates() iter.Seq2[*wire.Coordinate, uint64] {
	return pairs(list[nodeCoordinate](s.tx, tableCoordinates, byID), func(c *nodeCoordinate) (*wire.Coordinate, uint64) {
		return c.Coordinate, c.modified
	})
}

// Autopilot returns autopilot's configuration, or nil if none was ever set.
func (s *Snapshot) Autopilot() *wire.AutopilotConfig {
	return get[wire.AutopilotConfig](s.tx, tableAutopilot, byID, "")
}

func pairs[T, K, V any](seq iter.Seq[*T], split func(*T) (K, V)) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		for v := range seq {
			if !yield(split(v)) {
				return
			}
		}
	}
}

// Restore fills an empty store with the contents of a Snapshot, in any order. Readers see
// nothing of it before Commit. The store takes ownership of the objects.
type Restore struct {
	tx   *memdb.Txn
	hook *tombstoneHook
	last uint64 // index of the last tombstone
	all  uint64 // see Index
}

// Restore begins to fill s, for whose changes nobody may wait yet. The caller ends it with Commit or
// Abort.
func (s *Store) Restore() *Restore { return &Restore{tx: s.db.Txn(true), hook: s.hook} }

// Abort discards everything that was restored. After Commit it does nothing.
func (r *Restore) Abort() { r.tx.Abort() }

// Commit makes the restored objects visible. It returns an error if the node of a service,
// check or session is missing, or the service of a check.
func (r *Restore) Commit() error {
	for i := range list[instance](r.tx, tableServices, byID) {
		if get[wire.Node](r.tx, tableNodes, byID, fold(i.node)) == nil {
			return ErrMissingNode
		}
	}
	for c := range list[wire.HealthCheck](r.tx, tableChecks, byID) {
		if get[wire.Node](r.tx, tableNodes, byID, fold(c.Node)) == nil {
			return ErrMissingNode
		}
		if c.ServiceID != "" && get[instance](r.tx, tableServices, byPrefix, fold(c.Node), fold(c.ServiceID)) == nil {
			return wire.ErrMissingService
		}
	}
	for sess := range list[wire.Session](r.tx, tableSessions, byID) {
		if get[wire.Node](r.tx, tableNodes, byID, fold(sess.Node)) == nil {
			return ErrMissingNode
		}
	}
	if err := r.fillScopes(); err != nil {
		return err
	}
	r.tx.Commit()
	if r.last > 0 {
		r.hook.call(r.last)
	}
	return nil
}

// fillScopes gives each scope that has no index the one of the last change.
func (r *Restore) fillScopes() error {
	if r.all == 0 {
		return nil
	}
	scopes := map[string]bool{}
	add := func(names ...string) {
		for _, n := range names {
			scopes[n] = true
		}
	}
	// Those of keys, sessions, queries and access control are in every snapshot in which they ever changed.
	add(scopeNodes, scopeServices, scopeChecks, scopeNames, scopeNodesGone, scopeServicesGone,
		scopeCARoots, scopeJoinTokens, scopeRevocations, scopeSecurePlan, scopeAreas, tableConsul)
	for n := range list[wire.Node](r.tx, tableNodes, byID) {
		name := fold(n.Node)
		add(scopeNode+name, scopeNodeChecks+name, scopeNodeSessions+name)
	}
	for i := range list[instance](r.tx, tableServices, byID) {
		name := fold(i.svc.Service)
		add(scopeCatalog+name, scopeHealth+name, scopeSvcChecks+name)
	}
	for c := range list[wire.HealthCheck](r.tx, tableChecks, byID) {
		if c.ServiceID != "" {
			add(scopeSvcChecks + fold(c.ServiceName))
		}
		if hasScope(c.Status) {
			add(scopeStatus + c.Status)
		}
	}
	for name := range scopes {
		if get[scope](r.tx, tableIndex, byID, name) == nil {
			if err := r.tx.Insert(tableIndex, &scope{Key: name, Index: r.all}); err != nil {
				return err
			}
		}
	}
	return nil
}

// Index restores one pair that Snapshot.Indexes returned. With the name "", idx is that of the last change
// of anything. Scopes without an index of their own then get this one: it may be too high, which costs a
// waiting client one more look, but never too low.
func (r *Restore) Index(name string, idx uint64) error {
	if name == "" {
		r.all = idx
		return nil
	}
	return r.tx.Insert(tableIndex, &scope{Key: name, Index: idx})
}

// Node restores a node.
func (r *Restore) Node(n *wire.Node) error {
	if n.Node == "" {
		return errors.New("a node without a name")
	}
	return r.tx.Insert(tableNodes, n)
}

// Service restores a service of a node.
func (r *Restore) Service(node string, svc *wire.NodeService) error {
	if svc == nil || svc.ID == "" || svc.Service == "" {
		return errors.New("a service without a name")
	}
	return r.tx.Insert(tableServices, &instance{node, svc})
}

// Check restores a check.
func (r *Restore) Check(c *wire.HealthCheck) error {
	if c.CheckID == "" {
		return errors.New("a check without an ID")
	}
	return r.tx.Insert(tableChecks, c)
}

// Entry restores a key.
func (r *Restore) Entry(e *wire.DirEntry) error {
	if e.Key == "" {
		return errors.New("an entry without a key")
	}
	return r.tx.Insert(tableKVS, e)
}

// Tombstone restores the index at which a key was deleted.
func (r *Restore) Tombstone(key string, idx uint64) error {
	if key == "" {
		return errors.New("a tombstone without a key")
	}
	r.last = max(r.last, idx)
	return r.tx.Insert(tableTombstones, tombstones(r.tx).put(key, idx))
}

// Session restores a session.
func (r *Restore) Session(s *wire.Session) error {
	if s.ID == "" {
		return errors.New("a session without an ID")
	}
	return r.tx.Insert(tableSessions, s)
}

// PreparedQuery restores a prepared query.
func (r *Restore) PreparedQuery(q *wire.PreparedQuery) error {
	if q.ID == "" {
		return errors.New("a prepared query without an ID")
	}
	return r.tx.Insert(tableQueries, q)
}

// CARoot restores a CA certificate.
func (r *Restore) CARoot(root *wire.CARoot) error {
	if root.ID == "" {
		return errors.New("a CA certificate without an ID")
	}
	return r.tx.Insert(tableCARoots, root)
}

// JoinToken restores a join token.
func (r *Restore) JoinToken(t *wire.JoinToken) error {
	if t.ID == "" || len(t.Hash) == 0 {
		return errors.New("a join token without an ID or a hash")
	}
	return r.tx.Insert(tableJoinTokens, t)
}

// Revocation restores a revocation.
func (r *Restore) Revocation(v *wire.Revocation) error {
	if v.Node == "" {
		return errors.New("a revocation without a node")
	}
	return r.tx.Insert(tableRevocations, v)
}

// Area restores a network area.
func (r *Restore) Area(a *wire.Area) error {
	if a.ID == "" || a.PeerDatacenter == "" {
		return errors.New("a network area without an ID or a datacenter")
	}
	return r.tx.Insert(tableAreas, a)
}

// SecurePlan restores the plan for encryption.
func (r *Restore) SecurePlan(p *wire.SecurePlan) error {
	return r.tx.Insert(tableSecurePlan, p)
}

// Coordinate restores a coordinate.
func (r *Restore) Coordinate(c *wire.Coordinate, modified uint64) error {
	if c == nil || c.Coord == nil {
		return errors.New("a coordinate that is none")
	}
	return r.tx.Insert(tableCoordinates, &nodeCoordinate{c, max(modified, r.all)})
}

// Autopilot restores autopilot's configuration.
func (r *Restore) Autopilot(c *wire.AutopilotConfig) error { return r.tx.Insert(tableAutopilot, c) }
