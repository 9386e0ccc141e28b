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

// Callers name services and checks by their IDs, and their rights depend on the names behind them. If somebody else
// registered an ID between the decision about a caller and its write, the caller could take the service over. So a caller who may
// not write all services and nodes locks the IDs in its request, from the decision to the end of the write.

// claims has a semaphore for each group of names.
type claims struct {
	seed   maphash.Seed
	groups [1024]*semaphore.Weighted
}

// A caller claims a name with one of these weights.
const (
	shared = 1
	alone  = 1 << 30
)

func newClaims() *claims {
	c := &claims{seed: maphash.MakeSeed()}
	for i := range c.groups {
		c.groups[i] = semaphore.NewWeighted(alone)
	}
	return c
}

// decide returns the caller of a request that may change the catalog. The caller of decide checks the rights, writes, and
// then calls release.
func (e *API) decide(ctx context.Context, req wire.WithToken) (a *call.Asker, release func(), err error) {
	if a, err = e.calls.Asker(ctx, req); err != nil || !e.cfg.Access.Enabled() {
		return a, func() {}, err
	}
	ids := int64(alone)
	if all := a.Rules(); a.Observe != nil || all.AllowTree(acl.Service, "", acl.Write) && all.AllowTree(acl.Node, "", acl.Write) {
		ids = shared
	}
	wanted := map[int]int64{} // weights by group
	for _, op := range operations(req) {
		claimed(a.State, op, ids, func(weight int64, kind string, names ...string) {
			var h maphash.Hash
			h.SetSeed(e.claims.seed)
			h.WriteString(kind)
			for _, name := range names {
				h.WriteByte(0)
				h.WriteString(wire.Fold(name))
			}
			group := int(h.Sum64() % uint64(len(e.claims.groups)))
			wanted[group] = max(wanted[group], weight)
		})
	}
	var held []int
	release = func() {
		for _, group := range held {
			e.claims.groups[group].Release(wanted[group])
		}
	}
	for _, group := range slices.Sorted(maps.Keys(wanted)) { // everybody takes them in the same order, so nobody waits for ever
		if err := e.claims.groups[group].Acquire(ctx, wanted[group]); err != nil {
			release()
			return nil, nil, err
		}
		held = append(held, group)
	}
	return a, release, nil
}

// claimed calls claim for everything that an operation names. ids is the weight for IDs. Nodes are shared, unless the
// operation deletes one or gives it another name.
func claimed(s *state.Store, op *wire.TxnOp, ids int64, claim func(weight int64, kind string, names ...string)) {
	switch {
	case op == nil:
	case op.Node != nil:
		n, weight := &op.Node.Node, int64(shared)
		if op.Node.Verb == wire.VerbDelete || op.Node.Verb == wire.VerbDeleteCAS {
			weight = alone
		}
		if n.ID != "" {
			claim(ids, "node ID", n.ID)
			if now := s.NodeByID(nil, n.ID); now != nil && !wire.SameName(now.Node, n.Node) {
				weight = alone
				claim(weight, "node", now.Node)
			}
		}
		claim(weight, "node", n.Node)
	case op.Service != nil:
		claim(shared, "node", op.Service.Node)
		claim(ids, "service", op.Service.Node, op.Service.Service.IDOrName())
	case op.Check != nil:
		c := &op.Check.Check
		claim(shared, "node", c.Node)
		claim(ids, "check", c.Node, c.IDOrName())
		claim(ids, "service", c.Node, c.ServiceID)
	}
}

// operations returns what a request does, as the operations of a transaction.
func operations(req any) []*wire.TxnOp {
	switch r := req.(type) {
	case *wire.TxnRequest:
		return r.Ops
	case *wire.RegisterRequest:
		return registered(r)
	}
	return []*wire.TxnOp{deletion(req)}
}

// registered returns what a registration writes, as the operations of a transaction.
func registered(req *wire.RegisterRequest) []*wire.TxnOp {
	ops := []*wire.TxnOp{{Node: &wire.TxnNodeOp{Verb: wire.VerbSet, Node: wire.Node{ID: req.ID, Node: req.Node}}}}
	if req.Service != nil {
		ops = append(ops, &wire.TxnOp{Service: &wire.TxnServiceOp{Verb: wire.VerbSet, Node: req.Node, Service: *req.Service}})
	}
	for _, c := range checksOf(req) {
		ops = append(ops, &wire.TxnOp{Check: &wire.TxnCheckOp{Verb: wire.VerbSet, Check: *completedCheck(c, req.Node)}})
	}
	return ops
}
