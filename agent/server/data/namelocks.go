package data

import (
	"context"
	"fmt"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/rpc/wire"
)

// This file closes a race between the ACL check of a catalog write and the write itself.
//
// A request names services and checks by ID, but the caller's rights depend on the service name that is registered
// under that ID. If another caller registered the ID between the check and the write, the first caller could take over
// that service. So a caller locks the IDs in its request from the check to the end of the write. The name of the node is
// locked too, so that the node is not deleted or renamed meanwhile.
//
// Writes that wait for each other cannot share an fsync. So callers share the lock of an ID if none of them can register
// anything under it that another may not overwrite. They then make the same claim:
//
//   - For a service: its name after the write. Each of the callers may write that name.
//   - For a check: its service after the write. Each of the callers needs the right for that service, and locks it.
//   - For the ID of a node: all data of the node, because a caller without node:write may send only unchanged data.
//   - For any ID: that the caller may write all services and nodes.

const (
	keepsNode    claim = "keeps the node"
	wholeCatalog claim = "may write the whole catalog"
)

// beginCatalogWrite resolves the token of a request that may change the catalog, and locks the names in the request. The
// calling function then checks the rights, writes with writeCtx, and calls release.
//
// Raft applies an entry even if its caller hangs up, and the locks must last until then. So writeCtx does not end with ctx if
// anything is locked. The write still ends when this server stops, or loses the leadership.
//
// Without access control there is no race, so nothing is locked.
func (e *API) beginCatalogWrite(
	ctx context.Context, req wire.WithToken,
) (writeCtx context.Context, a *call.Asker, release func(), err error) {
	a, err = e.calls.Asker(ctx, req)
	if err != nil || !e.cfg.Access.Enabled() {
		return ctx, a, func() {}, err
	}
	claims := claimsFor(a, operations(req))
	if len(claims) == 0 {
		return ctx, a, func() {}, nil
	}
	release, err = e.nameLocks.acquire(ctx, claims)
	return context.WithoutCancel(ctx), a, release, err
}

// mayWriteWholeCatalog reports whether the caller's rights do not depend on what is registered.
func mayWriteWholeCatalog(a *call.Asker) bool {
	if a.Observe != nil { // report mode refuses nothing
		return true
	}
	rules := a.Rules()
	return rules.AllowTree(acl.Service, "", acl.Write) && rules.AllowTree(acl.Node, "", acl.Write)
}

// claimSet collects the locks that one request needs.
type claimSet struct {
	asker       *call.Asker
	mayWriteAll bool
	claims      map[lockName]claim
}

// claimsFor returns the locks that the operations need. The state may change until the caller has the locks. A claim
// for an ID stays safe then, because it depends only on what the caller may write and will write.
func claimsFor(a *call.Asker, ops []*wire.TxnOp) map[lockName]claim {
	s := claimSet{a, mayWriteWholeCatalog(a), map[lockName]claim{}}
	for _, op := range ops {
		switch {
		case op == nil:
		case op.Node != nil:
			s.addNode(op.Node)
		case op.Service != nil:
			s.addService(op.Service)
		case op.Check != nil:
			s.addCheck(op.Check)
		}
	}
	return s.claims
}

func lockOf(kind, node, id string) lockName { return lockName{kind, wire.Fold(node), wire.Fold(id)} }

// add adds a lock. A request with two different claims for one lock does not share it.
func (s claimSet) add(name lockName, c claim) {
	if earlier, ok := s.claims[name]; ok && earlier != c {
		c = exclusive
	}
	s.claims[name] = c
}

// addID is like add, for the lock of an ID.
func (s claimSet) addID(name lockName, c claim) {
	if s.mayWriteAll {
		c = wholeCatalog
	}
	s.add(name, c)
}

// addNode shares the lock of the node's name, unless op deletes or renames the node.
func (s claimSet) addNode(op *wire.TxnNodeOp) {
	n := &op.Node
	nameClaim := keepsNode
	if op.Verb == wire.VerbDelete || op.Verb == wire.VerbDeleteCAS {
		nameClaim = exclusive
	}
	if n.ID != "" {
		idClaim := exclusive
		if isSetVerb(op.Verb) {
			idClaim = claim(fmt.Sprintf("%q %q %q %q %#v", n.Node, n.Address, n.TaggedAddresses, n.Meta, n.Locality))
		}
		s.addID(lockOf("node ID", n.ID, ""), idClaim)
		if stored := s.asker.State.NodeByID(nil, n.ID); stored != nil && !wire.SameName(stored.Node, n.Node) {
			nameClaim = exclusive
			s.add(lockOf("node", stored.Node, ""), exclusive)
		}
	}
	s.add(lockOf("node", n.Node, ""), nameClaim)
}

func (s claimSet) addService(op *wire.TxnServiceOp) {
	s.add(lockOf("node", op.Node, ""), keepsNode)
	if id := op.Service.IDOrName(); isSetVerb(op.Verb) {
		s.addID(lockOf("service", op.Node, id), s.serviceClaim(op.Service.Service))
	} else {
		s.addStoredService(op.Node, id)
	}
}

func (s claimSet) addCheck(op *wire.TxnCheckOp) {
	check := &op.Check
	s.add(lockOf("node", check.Node, ""), keepsNode)
	c := exclusive
	if isSetVerb(op.Verb) {
		c = claim("check of " + check.ServiceID)
	}
	s.addID(lockOf("check", check.Node, check.IDOrName()), c)
	if check.ServiceID != "" {
		s.addStoredService(check.Node, check.ServiceID)
	}
}

// addStoredService locks the ID of a service for an operation that gives the service no name.
func (s claimSet) addStoredService(node, id string) {
	name := lockOf("service", node, id)
	if _, isLocked := s.claims[name]; isLocked {
		return
	}
	c := exclusive
	if stored := s.asker.State.ServicesWithID(node, id); len(stored) == 1 {
		c = s.serviceClaim(stored[0].Service)
	}
	s.addID(name, c)
}

func (s claimSet) serviceClaim(serviceName string) claim {
	if s.mayWriteAll || s.asker.Rules().Allow(acl.Service, serviceName, acl.Write) {
		return claim("service " + serviceName)
	}
	return exclusive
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
	node := wire.Node{
		ID: req.ID, Node: req.Node, Address: req.Address, TaggedAddresses: req.TaggedAddresses, Meta: req.NodeMeta, Locality: req.Locality,
	}
	ops := []*wire.TxnOp{{Node: &wire.TxnNodeOp{Verb: wire.VerbSet, Node: node}}}
	if req.Service != nil {
		ops = append(ops, &wire.TxnOp{Service: &wire.TxnServiceOp{Verb: wire.VerbSet, Node: req.Node, Service: *req.Service}})
	}
	for _, c := range checksOf(req) {
		ops = append(ops, &wire.TxnOp{Check: &wire.TxnCheckOp{Verb: wire.VerbSet, Check: *completedCheck(c, req.Node)}})
	}
	return ops
}
