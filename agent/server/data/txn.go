package data

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc"
	"lictor/rpc/wire"
)

func (e *API) txnMethods() []call.Method {
	reads := call.ReadAs(e.calls, wire.MethodTxnRead, call.InHandler, nil, e.txnRead)
	return []call.Method{
		// The handler checks the rights, because the reply must say which operation is refused.
		call.Routed(e.calls, wire.MethodTxnApply, call.InHandler, checkTxn, e.txnApply).WithBody(rpc.AnyBody),
		call.Instead(reads, func(
			ctx context.Context, in *wire.TxnReadRequest, reply *wire.TxnReadResponse,
			next call.Func[wire.TxnReadRequest, wire.TxnReadResponse],
		) error {
			if err := checkOps(in.Ops); err != nil {
				return err
			}
			req := *in
			req.MinQueryIndex = 0 // the read watches nothing, so it cannot block
			return next(ctx, &req, reply)
		}).WithBody(rpc.AnyBody),
	}
}

// maxTxnOps limits the number of operations in a transaction. Each may list all keys, and
// a server does nothing else while it applies a transaction.
const maxTxnOps = 128

func checkTxn(req *wire.TxnRequest) error { return checkOps(req.Ops) }

func checkOps(ops []*wire.TxnOp) error {
	if len(ops) > maxTxnOps {
		return fmt.Errorf("Transaction contains too many operations (%d > %d)", len(ops), maxTxnOps)
	}
	return nil
}

// txnApply runs a transaction. If the transaction fails, the errors are in the reply.
// Registrations in a transaction are validated like those of Catalog.Register.
func (e *API) txnApply(ctx context.Context, in *wire.TxnRequest, reply *wire.TxnResponse) error {
	a, release, err := e.beginCatalogWrite(ctx, in)
	if err != nil {
		return err
	}
	defer release()
	// Before anything is written, the operations are checked for rights, size limits, locks that other sessions hold, valid
	// fields, and the number of listed keys. failed collects the errors, with the positions that the operations have in the
	// request.
	run, failed := permittedOps(a, in.Ops)
	if failed == nil {
		if err := checkTxnLimits(a.State, in.Ops); err != nil {
			return err
		}
		taken, err := e.takenLocks(ctx, run.ops)
		if err != nil {
			return err
		}
		failed = run.inRequest(taken)
	}
	for i, op := range run.ops {
		var err error
		if run.ops[i], err = e.checkOp(op); err != nil {
			failed = append(failed, &wire.TxnError{OpIndex: run.positions[i], What: err.Error()})
		}
	}
	if failed == nil {
		failed = run.inRequest(tooLong(a.State, run.ops))
	}
	if failed != nil || len(run.ops) == 0 {
		*reply = wire.TxnResponse{Errors: failed}
		return nil
	}
	if *reply, err = e.runTxn(ctx, in.Datacenter, run.ops); err != nil {
		return err
	}
	run.inRequest(reply.Errors)
	hideResults(a, reply)
	return nil
}

// runTxn runs a transaction as a log entry, unless it changes nothing.
func (e *API) runTxn(ctx context.Context, dc string, ops []*wire.TxnOp) (reply wire.TxnResponse, err error) {
	if results, errs, changesNothing, err := e.runIdle(ctx, ops); changesNothing || err != nil {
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

// tooLong returns an error for the operation with which a transaction lists too many keys. See state.Store.TooLong.
func tooLong(s *state.Store, ops []*wire.TxnOp) []*wire.TxnError {
	if i := s.TooLong(ops); i >= 0 {
		return []*wire.TxnError{{
			OpIndex: i, What: "the transaction lists the same keys too often: list them once, or in several transactions",
		}}
	}
	return nil
}

// takenLocks returns an error for each lock that another session holds. See lockTaken.
func (e *API) takenLocks(ctx context.Context, ops []*wire.TxnOp) (failed []*wire.TxnError, err error) {
	for i, op := range ops {
		if mayRelease(op) {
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
			failed = append(failed, &wire.TxnError{
				OpIndex: i, What: fmt.Sprintf("failed to lock key %q, lock is already held", op.KV.DirEnt.Key),
			})
		}
	}
	return failed, nil
}

// mayRelease reports whether an operation may release a lock.
func mayRelease(op *wire.TxnOp) bool {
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
// fields. The state store checks the verb.
func (e *API) checkOp(op *wire.TxnOp) (*wire.TxnOp, error) {
	switch {
	case op == nil || *op == (wire.TxnOp{}):
		return nil, errEmptyOp
	case peerOf(op) != "":
		return op, wire.ErrNoPeering
	case op.KV != nil:
		return op, e.checkKVOp(op.KV)
	case op.Node != nil && isSetVerb(op.Node.Verb):
		set := *op.Node
		set.Node.Datacenter = e.cfg.Datacenter
		return &wire.TxnOp{Node: &set}, checkNode(set.Node.ID, set.Node.Node, set.Node.Address, true)
	case op.Service != nil && isSetVerb(op.Service.Verb):
		set := *op.Service
		set.Service = *completedService(&set.Service)
		err := errors.Join(checkPlainName("Node", set.Node), checkService(&op.Service.Service))
		return &wire.TxnOp{Service: &set}, cmp.Or(required(set.Node, errNoNode), err)
	case op.Check != nil && isSetVerb(op.Check.Verb):
		c := &op.Check.Check
		set := wire.TxnCheckOp{Verb: op.Check.Verb, Check: *completedCheck(c, c.Node)}
		err := errors.Join(checkPlainName("Node", c.Node), checkCheck(c, c.Node))
		return &wire.TxnOp{Check: &set}, cmp.Or(required(c.Node, errNoNode), err)
	}
	return op, nil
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
	run, failed := permittedOps(a, req.Ops)
	for i, op := range req.Ops {
		if what := whyNotARead(op); what != "" {
			failed = append(failed, &wire.TxnError{OpIndex: i, What: what})
		}
	}
	if failed == nil {
		failed = run.inRequest(tooLong(s, run.ops))
	}
	if failed != nil {
		reply.Errors = failed
		return 0, nil
	}
	idx, results, errs := s.TxnRO(run.ops)
	reply.Results, reply.Errors = results, run.inRequest(errs)
	hid := hideResults(a, &reply.TxnResponse)
	reply.SeesNothing = len(run.ops) == 0 && run.dropped
	if !reply.SeesNothing {
		reply.ResultsFilteredByACLs = hid || run.dropped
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

// peerOf returns the name of the peer whose object an operation means, or "".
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
