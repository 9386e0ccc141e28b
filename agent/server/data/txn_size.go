package data

import (
	"strings"

	"lictor/agent/server/call"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

// This file applies limits.max_response_size to transactions. Each operation may read the same objects again, so the results can be
// 128 times as large as the store. Only results that the caller may see count, so that a refusal reveals nothing about the others.

// kvResultBytes is the size of a key's result on the wire, without its strings.
const kvResultBytes = 100

func entrySize(e *wire.DirEntry) int {
	return kvResultBytes + len(e.Key) + len(e.Value) + len(e.Session)
}

// resultsSize returns about how many bytes the results have in a response. It stops counting once the sum exceeds limit.
func resultsSize(results []*wire.TxnResult, limit int) (size int) {
	var encoded []byte
	for _, r := range results {
		switch {
		case size > limit:
			return size
		case r.KV != nil:
			size += entrySize(r.KV)
		default:
			encoded = apijson.AppendTxnResult(encoded[:0], r)
			size += len(encoded)
		}
	}
	return size
}

// checkResultsAhead returns an error if the results of a transaction that writes would be too large. Afterwards it would be too late to
// refuse. If the data grows before the transaction is applied, the server sends the results anyway.
func (e *API) checkResultsAhead(a *call.Asker, ops []*wire.TxnOp) error {
	limit, size := e.cfg.MaxResponse, 0
	for i, op := range ops {
		if !returnsStoredData(op) {
			continue
		}
		var stored wire.TxnResponse
		_, stored.Results, _ = a.State.TxnRO(ops[i : i+1]) // an error shows again when the transaction runs
		hideResults(a, &stored)
		size += resultsSize(stored.Results, limit-size) + sizeOfOwnWrites(op, ops[:i])
		if size > limit {
			return wire.ResponseTooLarge(limit)
		}
	}
	return nil
}

func returnsStoredData(op *wire.TxnOp) bool {
	verb := wire.KVOp(verbOf(op)) // nodes, services and checks use the word "get", too
	return verb == wire.KVGet || verb == wire.KVGetOrEmpty || verb == wire.KVGetTree
}

// sizeOfOwnWrites returns the size of the keys that earlier operations write, and that read returns.
func sizeOfOwnWrites(read *wire.TxnOp, earlier []*wire.TxnOp) (size int) {
	if read.KV == nil {
		return 0
	}
	for _, op := range earlier {
		if op.KV == nil || len(op.KV.DirEnt.Value) == 0 {
			continue
		}
		key, wanted := op.KV.DirEnt.Key, read.KV.DirEnt.Key
		if key == wanted || read.KV.Verb == wire.KVGetTree && strings.HasPrefix(key, wanted) {
			size += entrySize(&op.KV.DirEnt)
		}
	}
	return size
}
