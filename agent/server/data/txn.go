package data

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/internal/limit"
	"lictor/rpc/wire"
)

func (e *API) txnMethods() []call.Method {
	reads := call.ReadAs(e.calls, wire.MethodTxnRead, call.InHandler, nil, e.txnRead)
	return []call.Method{
		// The handler checks the rights, because the reply must say which operation is refused.
		call.Routed(e.calls, wire.MethodTxnApply, call.InHandler, checkTxn, e.txnApply),
		call.Wrap(reads, func(
			ctx context.Context, original *wire.TxnReadRequest, reply *wire.TxnReadResponse,
			next call.Func[wire.TxnReadRequest, wire.TxnReadResponse],
		) error {
			if err := checkOps(original.Ops); err != nil {
				return err
			}
			req := *original
			req.MinQueryIndex = 0 // the read watches nothing, so it cannot block
			return next(ctx, &req, reply)
		}),
	}
}

// maxTxnOps limits the number of operations in a transaction. Each may list all keys, and
// a server does nothing else while it applies a transaction.
const maxTxnOps = 128

func checkTxn(req *wire.TxnRequest) error { return checkOps(req.Ops) }

func checkOps(ops []*wire.TxnOp) error {
	if len(ops) > maxTxnOps {
		return limit.TxnOperations.Errorf("Transaction contains too many operations (%d > %d)", len(ops), maxTxnOps)
	}
	if i := slices.IndexFunc(ops, hasSeveralObjects); i >= 0 {
		return fmt.Errorf("operation %d has more than one of KV, Node, Service, Check and Session: send each as an operation of its own", i)
	}
	return nil
}

// hasSeveralObjects reports whether more than one field of op is set. Such an operation must be refused before anything else reads it:
// otherwise the rights could be checked for one object, and another object be written.
func hasSeveralObjects(op *wire.TxnOp) bool {
	if op == nil {
		return false
	}
	objects := 0
	for _, isSet := range []bool{op.KV != nil, op.Node != nil, op.Service != nil, op.Check != nil, op.Session != nil} {
		if isSet {
			objects++
		}
	}
	return objects > 1
}

// txnApply runs a transaction. If the transaction fails, the errors are in the reply.
// Registrations in a transaction are validated like those of Catalog.Register.
func (e *API) txnApply(ctx context.Context, original *wire.TxnRequest, reply *wire.TxnResponse) error {
	ctx, a, release, err := e.beginCatalogWrite(ctx, original)
	if err != nil {
		return err
	}
	defer release()
	toRun, opErrors, err := e.prepareTxn(ctx, a, original.Ops)
	if err != nil {
		return err
	}
	if opErrors != nil || len(toRun.ops) == 0 {
		*reply = wire.TxnResponse{Errors: opErrors}
		return nil
	}
	*reply, err = e.runTxn(ctx, original.Datacenter, toRun.ops)
	if err != nil {
		return err
	}
	toRun.mapErrorsToRequest(reply.Errors)
	hideResults(a, reply)
	return nil
}

// prepareTxn checks the requested operations before anything is written, and returns the operations to run. opErrors has the errors of
// single operations, with their positions in the request. err is an error of the whole request. These are the checks, in order:
//
//  1. the caller's rights;
//  2. if no operation was refused: the size limits, and the locks that other sessions hold;
//  3. the fields of each permitted operation, even after errors of other operations;
//  4. if no operation has an error: the number of keys that the get-tree operations would list, and the size of the results.
func (e *API) prepareTxn(ctx context.Context, a *call.Asker, requested []*wire.TxnOp) (toRun txnOps, opErrors []*wire.TxnError, err error) {
	toRun, opErrors = permittedOps(a, requested)
	if opErrors == nil {
		if err := checkTxnLimits(a.State, requested); err != nil {
			return txnOps{}, nil, err
		}
		taken, err := e.takenLocks(ctx, toRun.ops)
		if err != nil {
			return txnOps{}, nil, err
		}
		opErrors = toRun.mapErrorsToRequest(taken)
	}
	for i, op := range toRun.ops {
		completed, err := e.checkOp(op)
		toRun.ops[i] = completed
		if err != nil {
			e.cfg.OnLimit.Failed(err)
			opErrors = append(opErrors, &wire.TxnError{OpIndex: toRun.positions[i], What: err.Error()})
		}
	}
	if opErrors == nil {
		opErrors = toRun.mapErrorsToRequest(e.checkListedKeys(a.State, toRun.ops))
	}
	if opErrors == nil {
		err = e.checkResultsAhead(a, toRun.ops)
	}
	return toRun, opErrors, err
}

// runTxn runs a transaction as a log entry, unless it changes nothing.
func (e *API) runTxn(ctx context.Context, dc string, ops []*wire.TxnOp) (reply wire.TxnResponse, err error) {
	if results, errs, changesNothing, err := e.runIfNoChange(ctx, ops); changesNothing || err != nil {
		return wire.TxnResponse{Results: results, Errors: errs}, err
	}
	result, err := e.calls.WriteAs(ctx, fsm.Txn, &wire.TxnRequest{Datacenter: dc, Ops: ops}, "raft apply failed")
	if err != nil {
		return reply, err
	}
	resp, ok := result.(*wire.TxnResponse)
	if !ok {
		return reply, fmt.Errorf("unexpected result of a transaction: %T", result)
	}
	return *resp, nil
}

// checkListedKeys returns an error for the operation with which a transaction lists too many keys. See state.Store.FirstOpOverListLimit.
func (e *API) checkListedKeys(s *state.Store, ops []*wire.TxnOp) []*wire.TxnError {
	if i := s.FirstOpOverListLimit(ops); i >= 0 {
		e.cfg.OnLimit.Refused(limit.TxnOperations, nil)
		const text = "the transaction lists the same keys too often (at most %d more than are stored): list them once, or in several transactions"
		return []*wire.TxnError{{OpIndex: i, What: fmt.Sprintf(text, state.MaxRelistedKeys)}}
	}
	return nil
}

// takenLocks returns an error for each lock that another session holds. See lockTaken.
func (e *API) takenLocks(ctx context.Context, ops []*wire.TxnOp) (opErrors []*wire.TxnError, err error) {
	for i, op := range ops {
		if mayReleaseLock(op) {
			break // this operation may release the locks that later operations want
		}
		if op == nil || op.KV == nil || op.KV.Verb != wire.KVLock {
			continue
		}
		taken, err := e.lockTaken(ctx, &op.KV.DirEnt)
		if err != nil {
			return nil, err
		}
		if taken {
			opErrors = append(opErrors, &wire.TxnError{
				OpIndex: i, What: fmt.Sprintf("failed to lock key %q, lock is already held", op.KV.DirEnt.Key),
			})
		}
	}
	return opErrors, nil
}

// mayReleaseLock reports whether an operation may release a lock.
func mayReleaseLock(op *wire.TxnOp) bool {
	if op != nil && op.KV != nil {
		switch op.KV.Verb {
		case wire.KVSet, wire.KVCAS, wire.KVLock:
			return false
		}
	}
	return !state.OnlyReads(op)
}

var errEmptyOp = errors.New("operation is empty")

// checkOp validates an operation, and returns it with the default values of its optional
// fields.
func (e *API) checkOp(op *wire.TxnOp) (*wire.TxnOp, error) {
	switch {
	case op == nil || *op == (wire.TxnOp{}):
		return nil, errEmptyOp
	case peerOf(op) != "":
		return op, wire.ErrNoPeering
	case !hasKnownVerb(op):
		return op, fmt.Errorf("unknown %s verb %.32q", kindOf(op), verbOf(op))
	case op.KV != nil:
		return op, e.checkKVOp(op.KV)
	case op.Node != nil && isSetVerb(op.Node.Verb):
		completed := *op.Node
		completed.Node.Datacenter = e.cfg.Datacenter
		return &wire.TxnOp{Node: &completed}, checkNodeUpdate(completed.Node.ID, completed.Node.Node, completed.Node.Address)
	case op.Service != nil && isSetVerb(op.Service.Verb):
		completed := *op.Service
		completed.Service = *completedService(&completed.Service)
		err := errors.Join(checkPlainName("Node", completed.Node), checkService(&op.Service.Service))
		return &wire.TxnOp{Service: &completed}, cmp.Or(required(completed.Node, errNoNode), err)
	case op.Check != nil && isSetVerb(op.Check.Verb):
		c := &op.Check.Check
		completed := wire.TxnCheckOp{Verb: op.Check.Verb, Check: *completedCheck(c, c.Node), Exact: e.serversTakeExactChecks()}
		err := errors.Join(checkPlainName("Node", c.Node), checkHealthCheck(c, c.Node))
		return &wire.TxnOp{Check: &completed}, cmp.Or(required(c.Node, errNoNode), err)
	}
	return op, nil
}

// hasKnownVerb reports whether the verb of an operation exists for its kind of object. No other verb may reach the log: a server of
// Consul panics when it applies one.
func hasKnownVerb(op *wire.TxnOp) bool {
	switch {
	case op.KV != nil:
		writes := []wire.KVOp{wire.KVSet, wire.KVCAS, wire.KVLock, wire.KVUnlock, wire.KVDelete, wire.KVDeleteCAS, wire.KVDeleteTree}
		return state.OnlyReads(op) || slices.Contains(writes, op.KV.Verb)
	case op.Session != nil:
		return op.Session.Verb == wire.VerbDelete
	}
	return slices.Contains([]string{wire.VerbGet, wire.VerbSet, wire.VerbCAS, wire.VerbDelete, wire.VerbDeleteCAS}, verbOf(op))
}

func isSetVerb(verb string) bool { return verb == wire.VerbSet || verb == wire.VerbCAS }

func (e *API) checkKVOp(op *wire.TxnKVOp) error {
	if op.DirEnt.Key == "" && op.Verb != wire.KVDeleteTree && op.Verb != wire.KVGetTree {
		return errNoKey
	}
	if op.Verb == wire.KVLock && e.lockDelayed(&op.DirEnt) {
		return fmt.Errorf("failed to lock key %q due to lock delay", op.DirEnt.Key)
	}
	return nil
}

// txnRead runs operations that only read. For other operations it puts errors into the
// reply.
func (e *API) txnRead(
	a *call.Asker, s *state.Store, _ state.WatchSet, req *wire.TxnReadRequest, reply *wire.TxnReadResponse,
) (uint64, error) {
	defer metrics.MeasureSince([]string{"txn", "read"}, time.Now())
	toRun, opErrors := permittedOps(a, req.Ops)
	for i, op := range req.Ops {
		if reason := whyNotARead(op); reason != "" {
			opErrors = append(opErrors, &wire.TxnError{OpIndex: i, What: reason})
		}
	}
	if opErrors == nil {
		opErrors = toRun.mapErrorsToRequest(e.checkListedKeys(s, toRun.ops))
	}
	if opErrors != nil {
		reply.Errors = opErrors
		return 0, nil
	}
	idx, results, errs := s.TxnRO(toRun.ops)
	reply.Results, reply.Errors = results, toRun.mapErrorsToRequest(errs)
	hidSome := hideResults(a, &reply.TxnResponse)
	if resultsSize(reply.Results, e.cfg.MaxResponse) > e.cfg.MaxResponse {
		return 0, wire.ResponseTooLarge(e.cfg.MaxResponse)
	}
	// toRun.dropped means that permittedOps has left out reads whose results the caller may not see.
	reply.SeesNothing = len(toRun.ops) == 0 && toRun.dropped
	if !reply.SeesNothing {
		reply.ResultsFilteredByACLs = hidSome || toRun.dropped
	}
	return idx, nil
}

// whyNotARead returns why an operation cannot be part of a transaction that only reads, or
// "" if it can.
func whyNotARead(op *wire.TxnOp) string {
	switch {
	case op == nil || *op == (wire.TxnOp{}):
		return errEmptyOp.Error()
	case peerOf(op) != "":
		return wire.ErrNoPeering.Error()
	case state.OnlyReads(op) || verbOf(op) == wire.VerbGet:
		return ""
	}
	return fmt.Sprintf("unknown verb %q, or one that is not for a transaction that only reads",
		strings.ToValidUTF8(fmt.Sprintf("%.32s", verbOf(op)), "?"))
}

// peerOf returns the name of the peer (of cluster peering) to which the object of an operation belongs, or "".
func peerOf(op *wire.TxnOp) string {
	switch {
	case op.Node != nil:
		return op.Node.Node.PeerName
	case op.Service != nil:
		return op.Service.Service.PeerName
	case op.Check != nil:
		return op.Check.Check.PeerName
	}
	return ""
}

// verbOf returns the verb of an operation that is not empty.
func verbOf(op *wire.TxnOp) string {
	switch {
	case op.KV != nil:
		return string(op.KV.Verb)
	case op.Node != nil:
		return op.Node.Verb
	case op.Service != nil:
		return op.Service.Verb
	case op.Check != nil:
		return op.Check.Verb
	}
	return op.Session.Verb
}

// kindOf returns the name of the field that is set in an operation that is not empty.
func kindOf(op *wire.TxnOp) string {
	switch {
	case op.KV != nil:
		return "KV"
	case op.Node != nil:
		return "Node"
	case op.Service != nil:
		return "Service"
	case op.Check != nil:
		return "Check"
	}
	return "Session"
}
