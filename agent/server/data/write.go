package data

import (
	"context"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// write commits a log entry, and returns its result. errorPrefix begins the text of an error from the write. A request that only
// deletes a missing object gets no entry, so such requests cannot fill the disk.
func (e *API) write(ctx context.Context, t fsm.MessageType, msg any, errorPrefix string) (any, error) {
	if op := deletion(msg); op != nil {
		if _, _, changesNothing, err := e.runIfNoChange(ctx, []*wire.TxnOp{op}); changesNothing || err != nil {
			return nil, err
		}
	}
	return e.calls.WriteAs(ctx, t, msg, errorPrefix)
}

// runIfNoChange runs a transaction that changes nothing, without a log entry. changesNothing is false if the transaction would change
// something. A quorum must confirm that this server is still the leader, and therefore has the newest state.
func (e *API) runIfNoChange(
	ctx context.Context, ops []*wire.TxnOp,
) (results []*wire.TxnResult, errs []*wire.TxnError, changesNothing bool, err error) {
	// TxnIfNoChange never writes. It reports whether the transaction would leave the state as it is, and if so, returns its results.
	_, _, changesNothing = e.cfg.State().TxnIfNoChange(ops)
	if !changesNothing {
		return nil, nil, false, nil
	}
	if err := e.cfg.Consensus.VerifyLeader(ctx); err != nil {
		return nil, nil, false, err
	}
	results, errs, changesNothing = e.cfg.State().TxnIfNoChange(ops) // again, because the state may have changed during VerifyLeader
	return results, errs, changesNothing, nil
}

// deletion returns the operation of a transaction that is equivalent to a delete request, or nil for other requests.
func deletion(msg any) *wire.TxnOp {
	switch r := msg.(type) {
	case *wire.KVSRequest:
		if r.Op == wire.KVDelete || r.Op == wire.KVDeleteTree {
			return &wire.TxnOp{KV: &wire.TxnKVOp{Verb: r.Op, DirEnt: wire.DirEntry{Key: r.DirEnt.Key}}}
		}
	case *wire.SessionRequest:
		if r.Op == wire.SessionDestroy {
			return &wire.TxnOp{Session: &wire.TxnSessionOp{Verb: wire.VerbDelete, Session: wire.Session{ID: r.Session.ID}}}
		}
	case *wire.DeregisterRequest:
		switch {
		case r.ServiceID != "":
			return &wire.TxnOp{Service: &wire.TxnServiceOp{Verb: wire.VerbDelete, Node: r.Node, Service: wire.NodeService{ID: r.ServiceID}}}
		case r.CheckID != "":
			return &wire.TxnOp{Check: &wire.TxnCheckOp{Verb: wire.VerbDelete, Check: wire.HealthCheck{Node: r.Node, CheckID: r.CheckID}}}
		}
		return &wire.TxnOp{Node: &wire.TxnNodeOp{Verb: wire.VerbDelete, Node: wire.Node{Node: r.Node}}}
	}
	return nil
}
