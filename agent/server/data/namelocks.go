package data

import (
	"context"
	"hash/maphash"
	"maps"
	"slices"

	"golang.org/x/sync/semaphore"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file closes a race between the ACL check of a catalog write and the write itself.
//
// A request names services and checks by ID, but the caller's rights depend on the service name that is registered
// under that ID. If another caller registered the ID between the check and the write, the first caller could take over
// that service. So a caller locks the IDs in its request from the check to the end of the write. The locks on IDs are
// exclusive. Only a caller who may write all services and nodes takes shared locks, because its rights do not depend on what is
// registered. The name of the node is locked too, so that the node is not deleted or renamed meanwhile.

// nameLocks is a table of read-write locks, built from weighted semaphores. Names are hashed to groups, and each group has
// one semaphore.
type nameLocks struct {
	seed   maphash.Seed
	groups [1024]*semaphore.Weighted
}

// lockMode is the weight with which a semaphore is acquired.
type lockMode int64

const (
	sharedLock    lockMode = 1
	exclusiveLock lockMode = 1 << 30
)

// lockRequest asks for the lock of one name.
type lockRequest struct {
	mode lockMode
	kind string // "node", "node ID", "service" or "check"
	node string // the name or the ID of the node
	id   string // the ID of the service or the check
}

func newNameLocks() *nameLocks {
	l := &nameLocks{seed: maphash.MakeSeed()}
	for i := range l.groups {
		l.groups[i] = semaphore.NewWeighted(int64(exclusiveLock))
	}
	return l
}

// groupOf returns the index of the semaphore for the name in r.
func (l *nameLocks) groupOf(r lockRequest) int {
	hash := maphash.Comparable(l.seed, [...]string{r.kind, wire.Fold(r.node), wire.Fold(r.id)})
	return int(hash % uint64(len(l.groups)))
}

// acquire waits for all requested locks. After an error, it holds none.
func (l *nameLocks) acquire(ctx context.Context, requests []lockRequest) (release func(), err error) {
	modes := map[int]lockMode{} // by group
	for _, r := range requests {
		group := l.groupOf(r)
		modes[group] = max(modes[group], r.mode)
	}
	var held []int
	release = func() {
		for _, group := range held {
			l.groups[group].Release(int64(modes[group]))
		}
	}
	for _, group := range slices.Sorted(maps.Keys(modes)) { // a fixed order prevents deadlocks
		if err := l.groups[group].Acquire(ctx, int64(modes[group])); err != nil {
			release()
			return nil, err
		}
		held = append(held, group)
	}
	return release, nil
}

// beginCatalogWrite resolves the token of a request that may change the catalog, and locks the names in the request. The
// calling function then checks the rights, writes, and calls release.
//
// Without access control there is no race, so nothing is locked.
func (e *API) beginCatalogWrite(ctx context.Context, req wire.WithToken) (a *call.Asker, release func(), err error) {
	a, err = e.calls.Asker(ctx, req)
	if err != nil || !e.cfg.Access.Enabled() {
		return a, func() {}, err
	}
	idMode := exclusiveLock
	if mayWriteWholeCatalog(a) {
		idMode = sharedLock
	}
	var requests []lockRequest
	for _, op := range operations(req) {
		requests = append(requests, locksFor(a.State, op, idMode)...)
	}
	release, err = e.nameLocks.acquire(ctx, requests)
	if err != nil {
		return nil, nil, err
	}
	return a, release, nil
}

// mayWriteWholeCatalog reports whether the caller's rights do not depend on what is registered.
func mayWriteWholeCatalog(a *call.Asker) bool {
	if a.Observe != nil { // report mode refuses nothing
		return true
	}
	rules := a.Rules()
	return rules.AllowTree(acl.Service, "", acl.Write) && rules.AllowTree(acl.Node, "", acl.Write)
}

// locksFor returns the locks that an operation needs. idMode is the mode for the IDs of nodes, services and checks.
func locksFor(s *state.Store, op *wire.TxnOp, idMode lockMode) []lockRequest {
	switch {
	case op == nil:
	case op.Node != nil:
		return locksForNode(s, op.Node, idMode)
	case op.Service != nil:
		return []lockRequest{
			{mode: sharedLock, kind: "node", node: op.Service.Node},
			{mode: idMode, kind: "service", node: op.Service.Node, id: op.Service.Service.IDOrName()},
		}
	case op.Check != nil:
		c := &op.Check.Check
		return []lockRequest{
			{mode: sharedLock, kind: "node", node: c.Node},
			{mode: idMode, kind: "check", node: c.Node, id: c.IDOrName()},
			{mode: idMode, kind: "service", node: c.Node, id: c.ServiceID},
		}
	}
	return nil
}

// locksForNode is locksFor for an operation on a node. The lock on the name is shared, unless the operation deletes or renames
// the node.
func locksForNode(s *state.Store, op *wire.TxnNodeOp, idMode lockMode) (locks []lockRequest) {
	nameMode := sharedLock
	if op.Verb == wire.VerbDelete || op.Verb == wire.VerbDeleteCAS {
		nameMode = exclusiveLock
	}
	if op.Node.ID != "" {
		locks = append(locks, lockRequest{mode: idMode, kind: "node ID", node: op.Node.ID})
		stored := s.NodeByID(nil, op.Node.ID)
		if stored != nil && !wire.SameName(stored.Node, op.Node.Node) {
			nameMode = exclusiveLock
			locks = append(locks, lockRequest{mode: exclusiveLock, kind: "node", node: stored.Node})
		}
	}
	return append(locks, lockRequest{mode: nameMode, kind: "node", node: op.Node.Node})
}

// operations returns the operations of a transaction that are equivalent to req.
func operations(req any) []*wire.TxnOp {
	switch r := req.(type) {
	case *wire.TxnRequest:
		return r.Ops
	case *wire.RegisterRequest:
		return registrationOps(r)
	}
	return []*wire.TxnOp{deletion(req)}
}

// registrationOps returns the operations of a transaction that are equivalent to a registration.
func registrationOps(req *wire.RegisterRequest) []*wire.TxnOp {
	ops := []*wire.TxnOp{{Node: &wire.TxnNodeOp{Verb: wire.VerbSet, Node: wire.Node{ID: req.ID, Node: req.Node}}}}
	if req.Service != nil {
		ops = append(ops, &wire.TxnOp{Service: &wire.TxnServiceOp{Verb: wire.VerbSet, Node: req.Node, Service: *req.Service}})
	}
	for _, c := range checksOf(req) {
		ops = append(ops, &wire.TxnOp{Check: &wire.TxnCheckOp{Verb: wire.VerbSet, Check: *completedCheck(c, req.Node)}})
	}
	return ops
}
