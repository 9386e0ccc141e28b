package data

import (
	"errors"
	"slices"

	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// ReplayTxn makes the reply to a transaction that has run before, from the result of its log entry. The caller sees what its token
// permits now.
func ReplayTxn(a *call.Asker, req *wire.TxnRequest, result, reply *wire.TxnResponse) error {
	response := fsm.CopyTxnResponse(result)
	if len(response.Errors) > 0 {
		toRun, refused := permittedOps(a, req.Ops)
		isUnknownOp := func(e *wire.TxnError) bool { return e.OpIndex >= len(toRun.ops) }
		if refused != nil || slices.ContainsFunc(response.Errors, isUnknownOp) {
			return errors.New("the transaction has failed, and the rights of its token have changed since")
		}
		toRun.mapErrorsToRequest(response.Errors)
	}
	hideResults(a, response)
	*reply = *response
	return nil
}
