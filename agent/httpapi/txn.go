package httpapi

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"

	"lictor/agent/config/decode"
	"lictor/rpc/wire"
	"lictor/rpc/wire/answers"
)

const txnPath = "/v1/txn"

// maxTxnOps is the maximum number of operations in a transaction.
const maxTxnOps = 128

// txnWrites are the verbs that change something. An unknown verb is not one of them: the servers refuse it without an entry
// in their log.
var txnWrites = []wire.KVOp{wire.KVSet, wire.KVCAS, wire.KVLock, wire.KVUnlock, wire.KVDelete, wire.KVDeleteCAS, wire.KVDeleteTree}

// txnBody is an operation as clients send it. It has one of the fields.
type txnBody struct {
	KV *struct {
		Verb, Key, Session     string
		Value                  []byte
		Flags                  uint64
		Index, ModifyIndex     *uint64 // a key that the client has read has ModifyIndex
		LockIndex, CreateIndex ignored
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
		Session struct{ ID string } `keys:"any"`
	}
}

// op returns the operation and its verb.
func (b *txnBody) op() (op *wire.TxnOp, verb string, err error) {
	op = &wire.TxnOp{}
	n := 0
	if kv := b.KV; kv != nil {
		op.KV, verb = &wire.TxnKVOp{Verb: wire.KVOp(kv.Verb), DirEnt: wire.DirEntry{
			Key: kv.Key, Value: kv.Value, Flags: kv.Flags, Session: kv.Session, RaftIndex: wire.RaftIndex{ModifyIndex: *cmp.Or(kv.Index, kv.ModifyIndex, new(uint64))},
		}}, kv.Verb
		n++
	}
	if node := b.Node; node != nil {
		op.Node, verb = &wire.TxnNodeOp{Verb: node.Verb, Node: node.Node}, node.Verb
		n++
	}
	if svc := b.Service; svc != nil {
		op.Service, verb = &wire.TxnServiceOp{Verb: svc.Verb, Node: svc.Node, Service: *svc.Service.service()}, svc.Verb
		n++
	}
	if check := b.Check; check != nil {
		op.Check, verb = &wire.TxnCheckOp{Verb: check.Verb, Check: check.Check}, check.Verb
		n++
	}
	if session := b.Session; session != nil {
		op.Session, verb = &wire.TxnSessionOp{Verb: session.Verb, Session: wire.Session{ID: session.Session.ID}}, session.Verb
		n++
	}
	if n != 1 {
		return nil, "", fmt.Errorf("it must have one of KV, Node, Service, Check and Session, it has %d", n)
	}
	return op, verb, nil
}

// parseTxn decodes the operations of a transaction. reads is true if none of them changes
// anything.
func parseTxn(b []byte, maxValue int64) (ops []*wire.TxnOp, reads bool, err error) {
	v, err := parseJSON(b)
	if err != nil {
		return nil, false, failure(http.StatusBadRequest, "Failed to parse body: %.200s", err)
	}
	list, ok := v.([]any)
	if !ok {
		return nil, false, failure(http.StatusBadRequest, "Failed to parse body: it must be a list of operations")
	}
	if len(list) > maxTxnOps {
		return nil, false, failure(http.StatusRequestEntityTooLarge, "Transaction contains too many operations (%d > %d)", len(list), maxTxnOps)
	}
	reads = true
	for i, v := range list {
		var body txnBody
		op, verb := (*wire.TxnOp)(nil), ""
		err := forClients(decode.Into(v, &body))
		if err == nil {
			op, verb, err = body.op()
		}
		if err != nil {
			return nil, false, failure(http.StatusBadRequest, "Failed to parse body: operation %d: %.200s", i, err)
		}
		if op.KV != nil && int64(len(op.KV.DirEnt.Value)) > maxValue {
			return nil, false, failure(http.StatusRequestEntityTooLarge, "Value for key %.200q is too large (%d > %d bytes)",
				op.KV.DirEnt.Key, len(op.KV.DirEnt.Value), maxValue)
		}
		reads = reads && !slices.Contains(txnWrites, wire.KVOp(verb))
		ops = append(ops, op)
	}
	return ops, reads, nil
}

func (a *API) txn(w http.ResponseWriter, r *request) error {
	b, err := readBody(w, r)
	if err != nil {
		return err
	}
	if len(b) == 0 {
		return failure(http.StatusBadRequest, "Failed to parse body: it is empty")
	}
	ops, reads, err := parseTxn(b, a.cfg.Data.KVMaxValueSize)
	if err != nil {
		return err
	}
	for _, op := range ops {
		if op.Node != nil { // servers of Consul store what they get
			op.Node.Node.Datacenter = cmp.Or(op.Node.Node.Datacenter, r.dc(), a.cfg.Data.Datacenter)
		}
		if op.KV != nil && op.KV.DirEnt.Key != "" && slices.Contains([]wire.KVOp{wire.KVSet, wire.KVCAS, wire.KVLock}, op.KV.Verb) {
			if err := a.checkKey(op.KV.DirEnt.Key); err != nil {
				return err
			}
		}
	}
	if reads {
		reply, err := ask[wire.TxnReadResponse](a, w, r, plain, wire.MethodTxnRead, &wire.TxnReadRequest{Datacenter: r.dc(), Ops: ops})
		if err != nil {
			return err
		}
		reply.ConsistencyLevel = "" // as Consul answers
		return a.writeTxn(w, r, &reply.TxnResponse, &reply.QueryMeta)
	}
	req := &wire.TxnRequest{Datacenter: r.dc(), Ops: ops, WriteRequest: r.withToken()}
	var reply wire.TxnResponse
	if err := a.callServers(r, wire.MethodTxnApply, req, &reply); err != nil {
		return err
	}
	return a.writeTxn(w, r, &reply, nil)
}

// writeTxn answers with the results, or with status 409 and the reasons why the
// transaction failed.
func (a *API) writeTxn(w http.ResponseWriter, r *request, reply *wire.TxnResponse, meta *wire.QueryMeta) error {
	code := http.StatusOK
	b := append([]byte(nil), `{"Results":`...)
	if len(reply.Errors) > 0 {
		code = http.StatusConflict
		b = answers.AppendJSON(append(b, `null,"Errors":`...), reply.Errors)
	} else {
		b = answers.AppendList(b, reply.Results, appendTxnResult)
		b = append(b, `,"Errors":null`...)
	}
	if meta != nil { // a read; the result of a write is always sent
		b = appendMeta(b, meta)
		if err := r.holdAnswer(len(b)); err != nil {
			return err
		}
	}
	return a.writeEncoded(w, r, code, append(b, '}'))
}

func appendTxnResult(b []byte, t *wire.TxnResult) []byte {
	switch {
	case t.KV != nil:
		b = answers.AppendDirEntry(append(b, `{"KV":`...), t.KV)
	case t.Node != nil:
		b = answers.AppendNode(append(b, `{"Node":`...), t.Node)
	case t.Service != nil:
		b = answers.AppendNodeService(append(b, `{"Service":`...), t.Service)
	case t.Check != nil:
		b = answers.AppendTxnCheck(append(b, `{"Check":`...), t.Check)
	default:
		b = append(b, '{')
	}
	return append(b, '}')
}

// appendMeta appends the fields of a reply's metadata to an object, for answers that include them.
func appendMeta(b []byte, m *wire.QueryMeta) []byte {
	object := answers.AppendJSON(nil, m)
	return append(append(b, ','), object[1:len(object)-1]...)
}
