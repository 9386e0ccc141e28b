package state

import (
	"errors"
	"fmt"
	"math"

	"lictor/rpc/wire"
)

// TxnRW runs all operations in order, as one write. If any of them fails, the store stays
// as it was, and TxnRW returns an error for each operation that failed.
func (s *Store) TxnRW(idx uint64, ops []*wire.TxnOp) ([]*wire.TxnResult, []*wire.TxnError) {
	return s.txn(idx, ops, false)
}

// TxnFirstFormat is like TxnRW, by the rules of format 1.
func (s *Store) TxnFirstFormat(idx uint64, ops []*wire.TxnOp) ([]*wire.TxnResult, []*wire.TxnError) {
	return s.txn(idx, ops, true)
}

func (s *Store) txn(idx uint64, ops []*wire.TxnOp, first bool) ([]*wire.TxnResult, []*wire.TxnError) {
	w := s.Begin()
	defer w.Abort()
	w.FirstFormat(first)
	results, errs := w.runOps(idx, ops, false)
	if len(errs) > 0 {
		return nil, errs
	}
	w.Commit()
	return results, nil
}

// TxnRO is like TxnRW, but refuses operations that write. It returns the highest index of
// the tables that a transaction can read.
func (s *Store) TxnRO(ops []*wire.TxnOp) (uint64, []*wire.TxnResult, []*wire.TxnError) {
	w := &Write{Txn: s.read(nil), store: s} // only reads, and is never committed
	idx := lastIndex(w.Txn, nil, scopeKVS, scopeTombstones, scopeNodes, scopeServices, scopeChecks)
	results, errs := w.runOps(0, ops, true)
	if len(errs) > 0 {
		return idx, nil, errs
	}
	return idx, results, nil
}

// TxnIdle runs a transaction that changes nothing: it only reads, or deletes what is not there. It returns false if an
// operation would change something.
func (s *Store) TxnIdle(ops []*wire.TxnOp) (results []*wire.TxnResult, errs []*wire.TxnError, idle bool) {
	w := &Write{Txn: s.read(nil), store: s} // see TxnRO
	for _, op := range ops {
		if !OnlyReads(op) && !w.deletesNothing(op) {
			return nil, nil, false
		}
	}
	results, errs = w.runOps(0, ops, false)
	if len(errs) > 0 {
		return nil, errs, true
	}
	return results, nil, true
}

// deletesNothing reports whether an operation deletes what is not there.
func (w *Write) deletesNothing(op *wire.TxnOp) bool {
	switch {
	case op.KV != nil && op.KV.Verb == wire.KVDelete:
		return w.entry(op.KV.DirEnt.Key) == nil
	case op.KV != nil && op.KV.Verb == wire.KVDeleteTree:
		return get[wire.DirEntry](w.Txn, tableKVS, byPrefix, op.KV.DirEnt.Key) == nil
	case op.Node != nil && op.Node.Verb == wire.VerbDelete:
		return w.nodeOf(&op.Node.Node) == nil
	case op.Service != nil && op.Service.Verb == wire.VerbDelete:
		return w.instance(op.Service.Node, op.Service.Service.IDOrName()) == nil
	case op.Check != nil && op.Check.Verb == wire.VerbDelete:
		return w.check(op.Check.Check.Node, op.Check.Check.IDOrName()) == nil
	case op.Session != nil && op.Session.Verb == wire.VerbDelete:
		return w.session(op.Session.Session.ID) == nil
	}
	return false
}

// overlap is how many keys a transaction may list a second time.
const overlap = 1 << 16

// TooLong returns the index of the first operation with which a transaction would list more keys than there
// are, and overlap more. It returns -1 if there is none. The leader asks this before it collects results, or
// writes the transaction to the log, where every server would collect them.
func (s *Store) TooLong(ops []*wire.TxnOp) int {
	left, counted := overlap, false
	for i, op := range ops {
		if op == nil || op.KV == nil || op.KV.Verb != wire.KVGetTree {
			continue
		}
		n := s.KVSCount(op.KV.DirEnt.Key, left)
		if n > left && !counted {
			left, counted = left+s.KVSCount("", math.MaxInt), true
			n = s.KVSCount(op.KV.DirEnt.Key, left)
		}
		if left -= n; left < 0 {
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

func (w *Write) runOps(idx uint64, ops []*wire.TxnOp, readOnly bool) ([]*wire.TxnResult, []*wire.TxnError) {
	results := make([]*wire.TxnResult, 0, len(ops))
	var errs []*wire.TxnError
	for i, op := range ops {
		var got []*wire.TxnResult
		err := errReadOnly
		if !readOnly || OnlyReads(op) {
			got, err = w.runOp(idx, op)
		}
		if err != nil {
			errs = append(errs, &wire.TxnError{OpIndex: i, What: err.Error()})
			continue
		}
		if len(results)+len(got) > maxTxnResults {
			return nil, append(errs, &wire.TxnError{OpIndex: i, What: errTooManyResults.Error()})
		}
		results = append(results, got...)
	}
	return results, errs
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
	return op.Session == nil
}

func (w *Write) runOp(idx uint64, op *wire.TxnOp) ([]*wire.TxnResult, error) {
	var r *wire.TxnResult
	var err error
	switch {
	case op == nil:
		return nil, errors.New("no operation given")
	case op.KV != nil:
		return w.kvOp(idx, op.KV)
	case op.Node != nil:
		r, err = w.nodeOp(idx, op.Node)
	case op.Service != nil:
		r, err = w.serviceOp(idx, op.Service)
	case op.Check != nil:
		r, err = w.checkOp(idx, op.Check)
	case op.Session != nil:
		if op.Session.Verb != wire.VerbDelete {
			return nil, fmt.Errorf("unknown session verb %q", op.Session.Verb)
		}
		return nil, w.dropSession(idx, op.Session.Session.ID)
	default:
		return nil, errors.New("no operation given")
	}
	if r == nil {
		return nil, err
	}
	return []*wire.TxnResult{r}, err
}

// withoutValue returns the entry as the result of a write, which does not repeat the value.
func withoutValue(e *wire.DirEntry) []*wire.TxnResult {
	n := *e
	n.Value = nil
	return []*wire.TxnResult{{KV: &n}}
}

func (w *Write) kvOp(idx uint64, op *wire.TxnKVOp) ([]*wire.TxnResult, error) {
	e := &op.DirEnt
	var n *wire.DirEntry
	var err error
	failed := ""
	switch op.Verb {
	case wire.KVSet:
		n, err = w.kvsSet(idx, e)
	case wire.KVCAS:
		n, err = w.kvsSetCAS(idx, e)
		failed = "failed to set key %q, index is stale"
	case wire.KVLock:
		n, err = w.kvsLock(idx, e)
		failed = "failed to lock key %q, lock is already held"
	case wire.KVUnlock:
		n, err = w.kvsUnlock(idx, e)
		failed = "failed to unlock key %q, lock isn't held, or is held by another session"
	case wire.KVDelete:
		return nil, w.KVSDelete(idx, e.Key)
	case wire.KVDeleteTree:
		return nil, w.KVSDeleteTree(idx, e.Key)
	case wire.KVDeleteCAS:
		ok, err := w.KVSDeleteCAS(idx, e.ModifyIndex, e.Key)
		if err == nil && !ok {
			err = fmt.Errorf("failed to delete key %q, index is stale", e.Key)
		}
		return nil, err
	default:
		return w.kvRead(op)
	}
	if err != nil {
		return nil, err
	}
	if n == nil {
		return nil, fmt.Errorf(failed, e.Key)
	}
	return withoutValue(n), nil
}

// dropSession removes a session. By the rules of format 1, it also releases the keys that the session
// holds.
func (w *Write) dropSession(idx uint64, id string) error {
	if w.format1 {
		return w.SessionDestroy(idx, id)
	}
	if sess := w.session(id); sess != nil {
		w.remove(tableSessions, sess)
		w.touch(idx, scopeSessions, scopeNodeSessions+fold(sess.Node))
	}
	return nil
}

func (w *Write) kvRead(op *wire.TxnKVOp) ([]*wire.TxnResult, error) {
	e := &op.DirEnt
	cur := w.entry(e.Key)
	switch op.Verb {
	case wire.KVGetTree:
		results := []*wire.TxnResult{}
		for e := range list[wire.DirEntry](w.Txn, tableKVS, byPrefix, e.Key) {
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
	case wire.KVGet, wire.KVCheckSession, wire.KVCheckIndex:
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

func notThere(name string) error { return fmt.Errorf("%s doesn't exist", name) }

// NotThere returns the error of an operation that reads a node, a service or a check that does not exist.
func NotThere(op *wire.TxnOp) error { return notThere(objectName(op)) }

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

// object is the node, service or check that an operation of a transaction reads or changes.
type object struct {
	name   string
	exists bool
	index  uint64 // ModifyIndex of the object, if it exists
	get    func() *wire.TxnResult
	set    func() (*wire.TxnResult, error)
	delete func()
}

// apply runs the operation that verb names. The verbs cas and delete-cas compare want with
// the index of the object.
func (o object) apply(verb string, want uint64) (*wire.TxnResult, error) {
	fresh := o.exists && o.index == want
	switch verb {
	case wire.VerbGet:
		if !o.exists {
			return nil, notThere(o.name)
		}
		return o.get(), nil
	case wire.VerbSet:
		return o.set()
	case wire.VerbCAS:
		if !fresh && (o.exists || want != 0) {
			return nil, fmt.Errorf("failed to set %s, index is stale", o.name)
		}
		return o.set()
	case wire.VerbDelete:
		if o.exists {
			o.delete()
		}
		return nil, nil
	case wire.VerbDeleteCAS:
		if !fresh || want == 0 {
			return nil, fmt.Errorf("failed to delete %s, index is stale", o.name)
		}
		o.delete()
		return nil, nil
	}
	return nil, fmt.Errorf("unknown verb %q for %s", verb, o.name)
}

// nodeOf returns the node that an operation means, by its ID or its name, or nil.
func (w *Write) nodeOf(n *wire.Node) *wire.Node {
	if n.ID != "" {
		if known := w.nodeByID(n.ID); known != nil || n.Node == "" {
			return known
		}
	}
	return w.node(n.Node)
}

func (w *Write) nodeOp(idx uint64, op *wire.TxnNodeOp) (*wire.TxnResult, error) {
	n := op.Node
	cur := w.nodeOf(&n)
	o := object{
		name: objectName(&wire.TxnOp{Node: op}), exists: cur != nil,
		get: func() *wire.TxnResult { return &wire.TxnResult{Node: cur} },
		set: func() (*wire.TxnResult, error) {
			if n.Node == "" {
				return nil, errors.New("Must provide node")
			}
			if err := w.nameIsFree(w.node(n.Node), n.ID); err != nil {
				return nil, err
			}
			return &wire.TxnResult{Node: w.ensureNode(idx, &n)}, nil
		},
		delete: func() { w.deleteNode(idx, cur) },
	}
	if cur != nil {
		o.index = cur.ModifyIndex
	}
	return o.apply(op.Verb, n.ModifyIndex)
}

func (w *Write) serviceOp(idx uint64, op *wire.TxnServiceOp) (*wire.TxnResult, error) {
	svc := op.Service
	id := svc.IDOrName()
	cur := w.instance(op.Node, id)
	o := object{
		name: objectName(&wire.TxnOp{Service: op}), exists: cur != nil,
		get: func() *wire.TxnResult { return &wire.TxnResult{Service: cur.svc} },
		set: func() (*wire.TxnResult, error) {
			node := w.node(op.Node)
			if node == nil {
				return nil, ErrMissingNode
			}
			if err := w.complete(&svc); err != nil {
				return nil, err
			}
			return &wire.TxnResult{Service: w.ensureService(idx, node, &svc)}, nil
		},
		delete: func() { w.deleteService(idx, cur) },
	}
	if cur != nil {
		o.index = cur.svc.ModifyIndex
	}
	return o.apply(op.Verb, svc.ModifyIndex)
}

func (w *Write) checkOp(idx uint64, op *wire.TxnCheckOp) (*wire.TxnResult, error) {
	c := op.Check
	id := c.IDOrName()
	cur := w.check(c.Node, id)
	o := object{
		name: objectName(&wire.TxnOp{Check: op}), exists: cur != nil,
		get: func() *wire.TxnResult { return &wire.TxnResult{Check: cur} },
		set: func() (*wire.TxnResult, error) {
			node := w.node(c.Node)
			if node == nil {
				return nil, ErrMissingNode
			}
			if err := completeCheck(&c); err != nil {
				return nil, err
			}
			if c.ServiceID != "" && w.instance(c.Node, c.ServiceID) == nil {
				return nil, wire.ErrMissingService
			}
			return &wire.TxnResult{Check: w.ensureCheck(idx, node, &c)}, nil
		},
		delete: func() { w.deleteCheck(idx, cur) },
	}
	if cur != nil {
		o.index = cur.ModifyIndex
	}
	return o.apply(op.Verb, c.ModifyIndex)
}
