package data

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"

	"lictor/agent/config/decode"
	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/reads"
	"lictor/agent/telemetry/audit"
	"lictor/internal/apijson"
	"lictor/internal/limit"
	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// maxTxnOps is the maximum number of operations in a transaction.
const maxTxnOps = 128

// txnWrites are the verbs that change something. Operations on nodes, services, checks and sessions use the same words as those on
// keys. An unknown verb counts as a read, and the servers refuse it.
var txnWrites = []wire.KVOp{wire.KVSet, wire.KVCAS, wire.KVLock, wire.KVUnlock, wire.KVDelete, wire.KVDeleteCAS, wire.KVDeleteTree}

// txnBody is one operation of a transaction, as clients send it. Exactly one of its fields must be set.
type txnBody struct {
	KV *struct {
		Verb, Key, Session string
		Value              []byte
		Flags              uint64
		Index              *uint64 // the index for check-and-set
		// A client may send back a key as it has read it. Such a key has the following fields, and its ModifyIndex is used if
		// Index is missing.
		ModifyIndex            *uint64
		LockIndex, CreateIndex decode.Ignored
	}
	Node *struct {
		Verb string
		Node wire.Node
	}
	Service *struct {
		Verb, Node string
		Service    serviceBody
	}
	Check *struct {
		Verb  string
		Check wire.HealthCheck
	}
	Session *struct {
		Verb    string
		Session struct{ ID string } `keys:"any"` // the tag lets the decoder ignore the other fields of a session
	}
}

// op converts b to the operation that the servers take. It returns an error unless exactly one field of b is set.
func (b *txnBody) op() (*wire.TxnOp, error) {
	op := &wire.TxnOp{}
	fieldsSet := 0
	if kv := b.KV; kv != nil {
		op.KV = &wire.TxnKVOp{Verb: wire.KVOp(kv.Verb), DirEnt: wire.DirEntry{
			Key: kv.Key, Value: kv.Value, Flags: kv.Flags, Session: kv.Session,
			RaftIndex: wire.RaftIndex{ModifyIndex: *cmp.Or(kv.Index, kv.ModifyIndex, new(uint64))},
		}}
		fieldsSet++
	}
	if node := b.Node; node != nil {
		op.Node = &wire.TxnNodeOp{Verb: node.Verb, Node: node.Node}
		fieldsSet++
	}
	if svc := b.Service; svc != nil {
		op.Service = &wire.TxnServiceOp{Verb: svc.Verb, Node: svc.Node, Service: *svc.Service.service()}
		fieldsSet++
	}
	if check := b.Check; check != nil {
		op.Check = &wire.TxnCheckOp{Verb: check.Verb, Check: check.Check}
		fieldsSet++
	}
	if session := b.Session; session != nil {
		op.Session = &wire.TxnSessionOp{Verb: session.Verb, Session: wire.Session{ID: session.Session.ID}}
		fieldsSet++
	}
	if fieldsSet != 1 {
		return nil, fmt.Errorf("it must contain exactly one of KV, Node, Service, Check and Session, but contains %d", fieldsSet)
	}
	return op, nil
}

// parseTxn decodes the operations of a transaction, and refuses a value of more than maxValue bytes. readOnly is true if no operation
// changes anything.
func parseTxn(b []byte, maxValue int64) (ops []*wire.TxnOp, readOnly bool, err error) {
	ops = scanKeyOps(b)
	if ops == nil { // the fast scanner cannot read this body
		ops, err = decodeOps(b)
		if err != nil {
			return nil, false, err
		}
	}
	for _, op := range ops {
		if op.KV != nil && int64(len(op.KV.DirEnt.Value)) > maxValue {
			return nil, false, limit.ValueSize.Mark(handler.Errorf(http.StatusRequestEntityTooLarge, "Value for key %.200q is too large (%d > %d bytes)",
				op.KV.DirEnt.Key, len(op.KV.DirEnt.Value), maxValue))
		}
	}
	return ops, !slices.ContainsFunc(ops, txnOpWrites), nil
}

// txnOpWrites reports whether an operation has one of the verbs of txnWrites.
func txnOpWrites(op *wire.TxnOp) bool {
	var verb string
	switch {
	case op.KV != nil:
		verb = string(op.KV.Verb)
	case op.Node != nil:
		verb = op.Node.Verb
	case op.Service != nil:
		verb = op.Service.Verb
	case op.Check != nil:
		verb = op.Check.Verb
	default:
		verb = op.Session.Verb
	}
	return slices.Contains(txnWrites, wire.KVOp(verb))
}

// decodeOps decodes any body of a transaction.
func decodeOps(b []byte) (ops []*wire.TxnOp, err error) {
	v, err := handler.ParseJSON(b)
	if err != nil {
		return nil, handler.Errorf(http.StatusBadRequest, "Failed to parse body: %.200s", err)
	}
	list, ok := v.([]any)
	if !ok {
		return nil, handler.Errorf(http.StatusBadRequest, "Failed to parse body: it must be a list of operations")
	}
	if len(list) > maxTxnOps {
		return nil, limit.TxnOperations.Mark(handler.Errorf(http.StatusRequestEntityTooLarge,
			"Transaction contains too many operations (%d > %d)", len(list), maxTxnOps))
	}
	for i, v := range list {
		var body txnBody
		var op *wire.TxnOp
		err := handler.DecodeInto(v, &body)
		if err == nil {
			op, err = body.op()
		}
		if err != nil {
			return nil, handler.Errorf(http.StatusBadRequest, "Failed to parse body: operation %d: %.200s", i, err)
		}
		ops = append(ops, op)
	}
	return ops, nil
}

// Txn runs a transaction. A transaction that changes nothing is sent to the servers as a read, with the usual options of a read.
func (a *API) Txn(w http.ResponseWriter, r *handler.Request) error {
	b, err := r.ReadBody(w)
	if err != nil {
		return err
	}
	if len(b) == 0 {
		return handler.Errorf(http.StatusBadRequest, "Failed to parse body: it is empty")
	}
	ops, readOnly, err := parseTxn(b, a.KVMaxValueSize)
	if err != nil {
		return err
	}
	for _, op := range ops {
		auditTxnOp(r.Audit, op)
		if op.Node != nil { // servers of Consul store the node's datacenter as it is sent
			op.Node.Node.Datacenter = cmp.Or(op.Node.Node.Datacenter, r.DC(), a.Servers.Datacenter)
		}
		if op.Check != nil {
			handler.LimitOutputs(a.MaxCheckOutput, &op.Check.Check)
		}
		mayCreateKey := op.KV != nil && slices.Contains([]wire.KVOp{wire.KVSet, wire.KVCAS, wire.KVLock}, op.KV.Verb)
		if mayCreateKey && op.KV.DirEnt.Key != "" { // the servers check an empty key
			if err := a.checkKey(op.KV.DirEnt.Key); err != nil {
				return err
			}
		}
	}
	if readOnly {
		req := &wire.TxnReadRequest{Datacenter: r.DC(), Ops: ops}
		if err := a.readTxn(w, r, req); r.AnswerMemoryError() == nil {
			return err
		}
		if err := r.AwaitMemoryForAnswer(); err != nil {
			return err
		}
		return a.readTxn(w, r, req)
	}
	req := &wire.TxnRequest{Datacenter: r.DC(), Ops: ops, WriteRequest: r.WithToken()}
	var reply wire.TxnResponse
	if err := a.Servers.Call(r, wire.MethodTxnApply, req, &reply); err != nil {
		return err
	}
	answer, err := a.Servers.Encode(apijson.Txn(&reply, nil))
	if err != nil {
		return err
	}
	return writeTxn(w, r, &reply, answer) // the write has happened, and the client needs its result, so it does not wait for memory
}

// readTxn answers a transaction that changes nothing.
func (a *API) readTxn(w http.ResponseWriter, r *handler.Request, req *wire.TxnReadRequest) error {
	req.WantJSON = true
	reply, err := a.Servers.Read[wire.TxnReadResponse](w, r, handler.PlainRead, wire.MethodTxnRead, req)
	if err != nil {
		return err
	}
	answer, err := a.Servers.AnswerOf(wire.MethodTxnRead, req, reply)
	if err != nil {
		return err
	}
	if err := r.ReserveForAnswer(answer.Size()); err != nil {
		return err
	}
	return writeTxn(w, r, &reply.TxnResponse, answer)
}

// writeTxn answers with the results, or with status 409 and the reasons why the transaction failed.
func writeTxn(w http.ResponseWriter, r *handler.Request, reply *wire.TxnResponse, answer *reads.Answer) error {
	if len(reply.Errors) > 0 {
		return r.WriteEncoded(w, http.StatusConflict, answer.Body)
	}
	return r.WriteAnswer(w, answer)
}

// auditTxnOp adds the object of an operation to the audit entry, under each name by which the servers may look it up.
func auditTxnOp(e *audit.Entry, op *wire.TxnOp) {
	switch {
	case op.KV != nil:
		key := cmp.Or(op.KV.DirEnt.Key, "/") // the empty prefix stands for all keys
		if slices.Contains([]wire.KVOp{wire.KVGetTree, wire.KVGetOrEmpty, wire.KVCheckNotExists}, op.KV.Verb) {
			key = redact.Text(key[:min(len(key), audit.MaxName)]) // these verbs succeed for any name, even for a secret
		}
		e.Object("key", key, string(op.KV.Verb))
	case op.Node != nil:
		e.Object("node", op.Node.Node.Node, op.Node.Verb)
		e.Object("node", op.Node.Node.ID, op.Node.Verb) // if name and ID belong to different nodes, the servers use the ID
	case op.Service != nil:
		e.ObjectOn(op.Service.Node, "service", op.Service.Service.IDOrName(), op.Service.Verb)
	case op.Check != nil:
		e.ObjectOn(op.Check.Check.Node, "check", op.Check.Check.IDOrName(), op.Check.Verb)
	case op.Session != nil:
		e.Object("session", op.Session.Session.ID, op.Session.Verb)
	}
}
