package state

import (
	"errors"
	"fmt"

	"lictor/rpc/wire"
)

// TxnRW runs all operations in order, as one write. If any of them fails, the store stays
// as it was, and TxnRW returns an error for each operation that failed.
func (s *Store) TxnRW(idx uint64, ops []*wire.TxnOp) ([]*wire.TxnResult, []*wire.TxnError) {
	return s.Begin().commitOps(idx, ops)
}

// commitOps runs the operations of a transaction, and commits w. If an operation fails, it aborts w.
func (w *Write) commitOps(idx uint64, ops []*wire.TxnOp) ([]*wire.TxnResult, []*wire.TxnError) {
	defer w.Abort()
	results, errs := runOps(idx, ops, w.runOp)
	if len(errs) == 0 {
		w.Commit()
	}
	return results, errs
}

// TxnRO is like TxnRW, but refuses operations that write. It returns the highest index of
// the tables that a transaction can read.
func (s *Store) TxnRO(ops []*wire.TxnOp) (uint64, []*wire.TxnResult, []*wire.TxnError) {
	w := s.beginWith(s.read(nil))
	idx := lastIndex(w.Txn, nil, scopeKVS, scopeTombstones, scopeNodes, scopeServices, scopeChecks)
	results, errs := runOps(0, ops, w.runReadOp)
	return idx, results, errs
}

// TxnIfNoChange runs a transaction that changes nothing: each operation only reads, or deletes an object that does not exist.
// If any other operation is among them, nothing runs, and ran is false.
func (s *Store) TxnIfNoChange(ops []*wire.TxnOp) (results []*wire.TxnResult, errs []*wire.TxnError, ran bool) {
	w := s.beginWith(s.read(nil))
	for _, op := range ops {
		if !OnlyReads(op) && !w.deletesNothing(op) {
			return nil, nil, false
		}
	}
	results, errs = runOps(0, ops, w.runOp) // the deletions find nothing to delete, so they need no index
	return results, errs, true
}

// deletesNothing reports whether op deletes an object that does not exist.
func (w *Write) deletesNothing(op *wire.TxnOp) bool {
	switch {
	case op.KV != nil && op.KV.Verb == wire.KVDelete:
		return w.entry(op.KV.DirEnt.Key) == nil
	case op.KV != nil && op.KV.Verb == wire.KVDeleteTree:
		return w.keys().entriesBelow(op.KV.DirEnt.Key).count == 0
	case op.Node != nil && op.Node.Verb == wire.VerbDelete:
		return w.nodeOf(&op.Node.Node) == nil
	case op.Service != nil && op.Service.Verb == wire.VerbDelete:
		return w.service(op.Service.Node, op.Service.Service.IDOrName()) == nil
	case op.Check != nil && op.Check.Verb == wire.VerbDelete:
		return w.check(op.Check.Check.Node, op.Check.Check.IDOrName()) == nil
	case op.Session != nil && op.Session.Verb == wire.VerbDelete:
		return w.session(op.Session.Session.ID) == nil
	}
	return false
}

// MaxRelistedKeys limits the results of a transaction in which several get-tree operations list the same keys. The transaction
// may list as many keys as the store has, plus this number.
const MaxRelistedKeys = 1 << 16

// FirstOpOverListLimit adds up the keys that the get-tree operations in ops would list. It returns the position of the operation with
// which the sum exceeds the limit (see MaxRelistedKeys), or -1. A transaction must pass this check before it runs or goes into the log,
// because every server that applies it builds all its results in memory.
func (s *Store) FirstOpOverListLimit(ops []*wire.TxnOp) int {
	budget := s.KVSCount("") + MaxRelistedKeys // how many keys the remaining operations may still list
	for i, op := range ops {
		if op == nil || op.KV == nil || op.KV.Verb != wire.KVGetTree {
			continue
		}
		budget -= s.KVSCount(op.KV.DirEnt.Key)
		if budget < 0 {
			return i
		}
	}
	return -1
}

// maxTxnResults limits the number of results of a transaction. A log entry with more fails on every server,
// so this limit must not change.
const maxTxnResults = 1 << 20

var errTooManyResults = fmt.Errorf("the results of the transaction are more than %d", maxTxnResults)

var errReadOnly = errors.New("a transaction that only reads cannot write")

// runReadOp is like runOp, and refuses an operation that writes.
func (w *Write) runReadOp(idx uint64, op *wire.TxnOp) ([]*wire.TxnResult, error) {
	if !OnlyReads(op) {
		return nil, errReadOnly
	}
	return w.runOp(idx, op)
}

// runOps returns the results of the operations, or the errors of those that failed.
func runOps(idx uint64, ops []*wire.TxnOp, run func(uint64, *wire.TxnOp) ([]*wire.TxnResult, error)) ([]*wire.TxnResult, []*wire.TxnError) {
	results := make([]*wire.TxnResult, 0, len(ops))
	var errs []*wire.TxnError
	for i, op := range ops {
		opResults, err := run(idx, op)
		if err != nil {
			errs = append(errs, &wire.TxnError{OpIndex: i, What: err.Error()})
			continue
		}
		if len(results)+len(opResults) > maxTxnResults {
			return nil, append(errs, &wire.TxnError{OpIndex: i, What: errTooManyResults.Error()})
		}
		results = append(results, opResults...)
	}
	if len(errs) > 0 {
		return nil, errs
	}
	return results, nil
}

// OnlyReads reports whether an operation changes nothing.
func OnlyReads(op *wire.TxnOp) bool {
	switch {
	case op == nil:
		return true
	case op.KV != nil:
		switch op.KV.Verb {
		case wire.KVGet, wire.KVGetOrEmpty, wire.KVGetTree, wire.KVCheckIndex, wire.KVCheckSession, wire.KVCheckNotExists:
			return true
		}
		return false
	case op.Node != nil:
		return op.Node.Verb == wire.VerbGet
	case op.Service != nil:
		return op.Service.Verb == wire.VerbGet
	case op.Check != nil:
		return op.Check.Verb == wire.VerbGet
	}
	return op.Session == nil // a session can only be deleted; an empty operation changes nothing
}

func (w *Write) runOp(idx uint64, op *wire.TxnOp) ([]*wire.TxnResult, error) {
	var r wire.TxnResult
	var err error
	switch {
	case op == nil:
		return nil, errors.New("no operation given")
	case op.KV != nil:
		return w.kvOp(idx, op.KV)
	case op.Node != nil:
		r.Node, err = w.nodeOp(idx, op)
	case op.Service != nil:
		r.Service, err = w.serviceOp(idx, op)
	case op.Check != nil:
		r.Check, err = w.checkOp(idx, op)
	case op.Session != nil:
		if op.Session.Verb != wire.VerbDelete {
			return nil, fmt.Errorf("unknown session verb %q", op.Session.Verb)
		}
		if sess := w.session(op.Session.Session.ID); sess != nil {
			w.rules.deleteSessionInTxn(idx, sess)
		}
	default:
		return nil, errors.New("no operation given")
	}
	if r == (wire.TxnResult{}) { // the operation has failed, or is a deletion, which has no result
		return nil, err
	}
	return []*wire.TxnResult{&r}, nil
}

// withoutValue returns the entry as the result of a write, which does not repeat the value.
func withoutValue(e *wire.DirEntry) []*wire.TxnResult {
	n := *e
	n.Value = nil
	return []*wire.TxnResult{{KV: &n}}
}

// failedConditions are the errors of the operations on keys whose condition does not hold.
var failedConditions = map[wire.KVOp]string{
	wire.KVCAS:       "failed to set key %q, index is stale",
	wire.KVLock:      "failed to lock key %q, lock is already held",
	wire.KVUnlock:    "failed to unlock key %q, lock isn't held, or is held by another session",
	wire.KVDeleteCAS: "failed to delete key %q, index is stale",
}

func (w *Write) kvOp(idx uint64, op *wire.TxnKVOp) ([]*wire.TxnResult, error) {
	if !ChangesKeys(op.Verb) {
		return w.kvRead(op)
	}
	written, succeeded, err := w.rules.changeKey(idx, op.Verb, &op.DirEnt)
	switch {
	case written != nil:
		return withoutValue(written), nil
	case err == nil && !succeeded:
		err = fmt.Errorf(failedConditions[op.Verb], op.DirEnt.Key)
	}
	return nil, err
}

func (w *Write) kvRead(op *wire.TxnKVOp) ([]*wire.TxnResult, error) {
	e := &op.DirEnt
	cur := w.entry(e.Key)
	switch op.Verb {
	case wire.KVGetTree:
		results := []*wire.TxnResult{}
		for e := range w.keys().entries.valuesWithPrefix(e.Key) {
			results = append(results, &wire.TxnResult{KV: e})
		}
		return results, nil
	case wire.KVGetOrEmpty:
		if cur == nil {
			return withoutValue(e), nil
		}
		return []*wire.TxnResult{{KV: cur}}, nil
	case wire.KVCheckNotExists:
		if cur != nil {
			return nil, fmt.Errorf("key %q exists", e.Key)
		}
		return nil, nil
	case wire.KVGet, wire.KVCheckSession, wire.KVCheckIndex: // these need an existing key, and are handled below
	default:
		return nil, fmt.Errorf("unknown KV verb %q", op.Verb)
	}
	switch {
	case cur == nil && op.Verb == wire.KVCheckSession:
		return nil, fmt.Errorf("failed to check session, key %q doesn't exist", e.Key)
	case cur == nil && op.Verb == wire.KVCheckIndex:
		return nil, fmt.Errorf("failed to check index, key %q doesn't exist", e.Key)
	case cur == nil:
		return nil, fmt.Errorf("key %q doesn't exist", e.Key)
	case op.Verb == wire.KVGet:
		return []*wire.TxnResult{{KV: cur}}, nil
	case op.Verb == wire.KVCheckSession && cur.Session != e.Session:
		return nil, fmt.Errorf("failed session check for key %q, current session %q != %q", e.Key, cur.Session, e.Session)
	case op.Verb == wire.KVCheckIndex && cur.ModifyIndex != e.ModifyIndex:
		return nil, fmt.Errorf("failed index check for key %q, current modify index %d != %d", e.Key, cur.ModifyIndex, e.ModifyIndex)
	}
	return withoutValue(cur), nil
}

// NotThere returns the error of an operation that reads a node, a service or a check that does not exist.
func NotThere(op *wire.TxnOp) error { return fmt.Errorf("%s doesn't exist", objectName(op)) }

// objectName returns how errors name the object of an operation.
func objectName(op *wire.TxnOp) string {
	switch {
	case op.Node != nil:
		return fmt.Sprintf("node %q", op.Node.Node.Node)
	case op.Service != nil:
		return fmt.Sprintf("service %q on node %q", op.Service.Service.IDOrName(), op.Service.Node)
	}
	return fmt.Sprintf("check %q on node %q", op.Check.Check.IDOrName(), op.Check.Check.Node)
}

// runVerb applies the verb of an operation to a node, a service or a check. cur is the stored object, or nil. The verbs
// cas and delete-cas compare expectedIndex with the ModifyIndex of cur. runVerb returns the resulting object, if the verb has a
// result.
func runVerb[T any](op *wire.TxnOp, verb string, cur *T, expectedIndex uint64, set func() (*T, error), remove func()) (*T, error) {
	switch verb {
	case wire.VerbGet:
		if cur == nil {
			return nil, NotThere(op)
		}
		return cur, nil
	case wire.VerbSet, wire.VerbCAS:
		if verb == wire.VerbCAS && indexesOf(cur).ModifyIndex != expectedIndex {
			return nil, fmt.Errorf("failed to set %s, %w", objectName(op), errStaleIndex)
		}
		return set()
	case wire.VerbDelete, wire.VerbDeleteCAS:
		indexIsStale := expectedIndex == 0 || !isCurrent(cur, expectedIndex)
		if verb == wire.VerbDeleteCAS && indexIsStale {
			return nil, fmt.Errorf("failed to delete %s, %w", objectName(op), errStaleIndex)
		}
		if cur != nil {
			remove()
		}
		return nil, nil
	}
	return nil, fmt.Errorf("unknown verb %q for %s", verb, objectName(op))
}

// nodeOf returns the node that an operation means, or nil. It looks for the ID first, and then for the name.
func (w *Write) nodeOf(n *wire.Node) *wire.Node {
	if n.ID != "" {
		if known := w.nodeByID(n.ID); known != nil || n.Node == "" {
			return known
		}
	}
	return w.node(n.Node)
}

func (w *Write) nodeOp(idx uint64, op *wire.TxnOp) (*wire.Node, error) {
	n := op.Node.Node
	cur := w.nodeOf(&n)
	set := func() (*wire.Node, error) {
		if n.Node == "" {
			return nil, errors.New("Must provide node")
		}
		if err := w.rules.checkNodeName(w.node(n.Node), n.ID); err != nil {
			return nil, err
		}
		return w.rules.ensureNode(idx, &n), nil
	}
	return runVerb(op, op.Node.Verb, cur, n.ModifyIndex, set, func() { w.deleteNode(idx, cur) })
}

func (w *Write) serviceOp(idx uint64, op *wire.TxnOp) (*wire.NodeService, error) {
	svc, name := op.Service.Service, op.Service.Node
	cur := w.service(name, svc.IDOrName())
	set := func() (*wire.NodeService, error) {
		node := w.node(name)
		if node == nil {
			return nil, ErrMissingNode
		}
		if err := w.rules.completeService(&svc); err != nil {
			return nil, err
		}
		return w.rules.ensureService(idx, node, &svc), nil
	}
	return runVerb(op, op.Service.Verb, cur, svc.ModifyIndex, set, func() { w.deleteService(idx, name, cur) })
}

func (w *Write) checkOp(idx uint64, op *wire.TxnOp) (*wire.HealthCheck, error) {
	c := op.Check.Check
	cur := w.check(c.Node, c.IDOrName())
	set := func() (*wire.HealthCheck, error) {
		node := w.node(c.Node)
		if node == nil {
			return nil, ErrMissingNode
		}
		if err := completeCheck(&c); err != nil {
			return nil, err
		}
		if c.ServiceID != "" && w.service(c.Node, c.ServiceID) == nil {
			return nil, wire.ErrMissingService
		}
		return w.rules.ensureCheck(idx, node, &c, op.Check.Exact), nil
	}
	return runVerb(op, op.Check.Verb, cur, c.ModifyIndex, set, func() { w.deleteCheck(idx, cur) })
}
