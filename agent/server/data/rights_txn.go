package data

import (
	"cmp"
	"fmt"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file says what a token must permit for the operations of a transaction.

// txnOps has the operations of a transaction that a server runs for a caller. The lists have the same length.
type txnOps struct {
	ops        []*wire.TxnOp
	positions  []int    // index of each operation in the request
	errorTexts []string // the error to report if a rewritten operation fails; or ""
	dropped    bool     // some operations are missing: see permittedOps
}

func (t *txnOps) add(op *wire.TxnOp, position int, errorText string) {
	t.ops = append(t.ops, op)
	t.positions = append(t.positions, position)
	t.errorTexts = append(t.errorTexts, errorText)
}

// mapErrorsToRequest rewrites errors so that they refer to the operations of the original request, and returns them.
func (t *txnOps) mapErrorsToRequest(errs []*wire.TxnError) []*wire.TxnError {
	for _, e := range errs {
		if text := t.errorTexts[e.OpIndex]; text != "" {
			e.What = text
		}
		e.OpIndex = t.positions[e.OpIndex]
	}
	return errs
}

// permittedOps applies the caller's rights to the operations of a transaction. It returns the operations to run, and an
// error for each operation that the caller may not perform.
//
// Most reads that lack a right are not refused. They must not reveal whether the object exists:
//
//   - If the request alone shows that the caller may not see the result, as with a forbidden key, the read is dropped. It has
//     neither a result nor an error.
//   - If only the stored object shows that, as with the ID of a forbidden service, the read is replaced by one that fails as if the
//     object did not exist.
//
// permittedOps also normalizes three kinds of operations: a node that is given by both ID and name, the letter case of a
// session ID, and a check of which the caller may set only the result.
func permittedOps(a *call.Asker, requested []*wire.TxnOp) (toRun txnOps, refused []*wire.TxnError) {
	for i, op := range requested {
		switch err := mayRunOp(a, op); {
		case err != nil:
			refused = append(refused, &wire.TxnError{OpIndex: i, What: err.Error()})
		case seesNothing(a, op):
			toRun.dropped = true
		case readsHidden(a, op):
			toRun.add(readOfMissingObject(op), i, state.NotThere(op).Error())
		case findsNodeByIDAndName(op):
			// The ID and the name may identify different nodes, so only one is kept. Consul servers read by the ID and
			// delete by the name.
			nodeOp := *op.Node
			errorText := ""
			if nodeOp.Verb == wire.VerbGet {
				nodeOp.Node.Node = ""
				errorText = state.NotThere(op).Error() // the error for the original operation
			} else {
				nodeOp.Node.ID = ""
			}
			toRun.add(&wire.TxnOp{Node: &nodeOp}, i, errorText)
		case op != nil && op.KV != nil && op.KV.DirEnt.Session != "":
			kv := *op.KV
			kv.DirEnt.Session = canonicalSessionID(a.State, kv.DirEnt.Session)
			toRun.add(&wire.TxnOp{KV: &kv}, i, "")
		case op != nil && op.Check != nil && isSetVerb(op.Check.Verb):
			checkOp, c := *op.Check, &op.Check.Check
			checkOp.Check = *cmp.Or(asResult(a, c.Node, c), c)
			toRun.add(&wire.TxnOp{Check: &checkOp}, i, "")
		default:
			toRun.add(op, i, "")
		}
	}
	return toRun, refused
}

// findsNodeByIDAndName reports whether op reads or deletes a node, and has both an ID and a name for it.
func findsNodeByIDAndName(op *wire.TxnOp) bool {
	if op == nil || op.Node == nil || isSetVerb(op.Node.Verb) {
		return false
	}
	return op.Node.Node.ID != "" && op.Node.Node.Node != ""
}

// mayRunOp returns an error if the caller may not perform op. Most reads are not refused: see permittedOps.
func mayRunOp(a *call.Asker, op *wire.TxnOp) error {
	switch {
	case op == nil:
	case op.KV != nil:
		key := op.KV.DirEnt.Key
		switch op.KV.Verb {
		case wire.KVGet, wire.KVGetOrEmpty:
			return nil
		case wire.KVGetTree:
			return mayList(a, key)
		case wire.KVCheckSession, wire.KVCheckIndex:
			return a.Require(acl.Key, key, acl.Read)
		}
		return mayWriteKey(a, op.KV.Verb, key) // all other verbs, even check-not-exists
	case op.Node != nil && op.Node.Verb != wire.VerbGet:
		return mayWriteNode(a, &op.Node.Node)
	case op.Service != nil && op.Service.Verb != wire.VerbGet:
		s := &op.Service.Service
		if err := mayChangeService(a, op.Service.Node, s.IDOrName()); err != nil {
			return err
		}
		if s.Service == "" {
			return nil
		}
		return a.Require(acl.Service, s.Service, acl.Write)
	case op.Check != nil && op.Check.Verb != wire.VerbGet:
		c := &op.Check.Check
		if !isSetVerb(op.Check.Verb) { // a deletion ignores the ServiceID in the request
			return mayChangeCheck(a, c.Node, c.IDOrName())
		}
		return maySetCheck(a, c.Node, c)
	case op.Session != nil:
		return mayWriteSession(a, op.Session.Session.ID)
	}
	return nil
}

// seesNothing reports whether op only reads, and the caller may read no object that op could find.
func seesNothing(a *call.Asker, op *wire.TxnOp) bool {
	switch {
	case op == nil || !state.OnlyReads(op):
	case op.KV != nil && op.KV.Verb == wire.KVGetTree:
		return !a.MaySome(acl.Key, op.KV.DirEnt.Key, acl.Read)
	case op.KV != nil:
		return !a.May(acl.Key, op.KV.DirEnt.Key, acl.Read)
	case op.Node != nil:
		return op.Node.Node.ID == "" && !a.May(acl.Node, op.Node.Node.Node, acl.Read)
	case op.Service != nil:
		return !a.MaySome(acl.Service, "", acl.Read)
	case op.Check != nil:
		return !a.May(acl.Node, op.Check.Check.Node, acl.Read)
	}
	return false
}

// readsHidden reports whether op reads a node, a service or a check by ID, and the caller may not see the object with that ID.
func readsHidden(a *call.Asker, op *wire.TxnOp) bool {
	if op == nil || op.KV != nil || !state.OnlyReads(op) {
		return false
	}
	_, found, _ := a.State.TxnRO([]*wire.TxnOp{op})
	return hideResults(a, &wire.TxnResponse{Results: found})
}

// readOfMissingObject returns an operation that fails as if the object of op did not exist. It has an empty name and ID,
// which no object has.
func readOfMissingObject(op *wire.TxnOp) *wire.TxnOp {
	switch {
	case op.Node != nil:
		return &wire.TxnOp{Node: &wire.TxnNodeOp{Verb: wire.VerbGet}}
	case op.Service != nil:
		return &wire.TxnOp{Service: &wire.TxnServiceOp{Verb: wire.VerbGet}}
	}
	return &wire.TxnOp{Check: &wire.TxnCheckOp{Verb: wire.VerbGet}}
}

// mayWriteNode requires node:write for the name in n, and for the current name of the node with the ID in n. n may lack the
// name or the ID. If no node has the ID, the caller must be able to write some node.
func mayWriteNode(a *call.Asker, n *wire.Node) error {
	if n.ID == "" {
		return a.Require(acl.Node, n.Node, acl.Write)
	}
	if n.Node != "" {
		if err := a.Require(acl.Node, n.Node, acl.Write); err != nil {
			return err
		}
	}
	stored := a.State.NodeByID(nil, n.ID)
	if stored == nil && a.MaySome(acl.Node, "", acl.Write) {
		return nil
	}
	if stored != nil && a.May(acl.Node, stored.Node, acl.Write) {
		return nil
	}
	return a.DenyWith(fmt.Sprintf("'node:write' on the node with the ID %q", n.ID))
}

// hideResults leaves out results that the caller may not see.
func hideResults(a *call.Asker, r *wire.TxnResponse) (hidSome bool) {
	r.Results, hidSome = call.Keep(a, r.Results, func(a *call.Asker, r *wire.TxnResult) bool {
		switch {
		case r == nil:
			return true
		case r.KV != nil:
			return a.May(acl.Key, r.KV.Key, acl.Read)
		case r.Node != nil:
			return seesNode(a, r.Node)
		case r.Service != nil:
			return seesService(a, r.Service)
		case r.Check != nil:
			return seesCheck(a, r.Check)
		}
		return true
	})
	return hidSome
}
