package data_test

import (
	"math/bits"
	"reflect"
	"testing"
	"time"

	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

func TestTxnHasABoundForItsOperations(t *testing.T) {
	e, r := servertest.Alone(t)
	ops := make([]*wire.TxnOp, 129)
	for i := range ops {
		ops[i] = &wire.TxnOp{KV: &wire.TxnKVOp{Verb: wire.KVGetTree}}
	}
	const want = "Transaction contains too many operations (129 > 128)"
	servertest.Refused(t, e, "Txn.Apply", &wire.TxnRequest{Ops: ops}, want)
	servertest.Refused(t, e, "Txn.Read", &wire.TxnReadRequest{Ops: ops}, want)
	if r.Applies != 0 {
		t.Error("it is in the log")
	}
	servertest.AnswerTo[wire.TxnResponse](t, e, "Txn.Apply", &wire.TxnRequest{Ops: ops[:128]})
}

// A follower that runs Consul would panic at such an entry.
func TestTxnKeepsUnknownVerbsFromTheLog(t *testing.T) {
	e, r := servertest.Alone(t)
	write := &wire.TxnOp{KV: &wire.TxnKVOp{Verb: wire.KVSet, DirEnt: wire.DirEntry{Key: "k"}}}
	for i, op := range []*wire.TxnOp{
		{KV: &wire.TxnKVOp{Verb: "SET", DirEnt: wire.DirEntry{Key: "k"}}},
		{Node: &wire.TxnNodeOp{Node: wire.Node{Node: "n"}}},
		{Service: &wire.TxnServiceOp{Verb: "lock", Node: "n", Service: wire.NodeService{ID: "s"}}},
		{Check: &wire.TxnCheckOp{Verb: "get-tree", Check: wire.HealthCheck{Node: "n", CheckID: "c"}}},
		{Session: &wire.TxnSessionOp{Verb: wire.VerbGet}},
	} {
		reply := servertest.AnswerTo[wire.TxnResponse](t, e, "Txn.Apply", &wire.TxnRequest{Ops: []*wire.TxnOp{write, op}})
		if len(reply.Errors) != 1 || reply.Errors[0].OpIndex != 1 || r.Applies != 0 {
			t.Errorf("operation %d: the errors are %v, and the log has %d entries", i, reply.Errors, r.Applies)
		}
	}
}

// With several objects in one operation, the server could check the rights for one object, and write another.
func TestTxnRefusesAnOperationWithSeveralObjects(t *testing.T) {
	e, r := servertest.Alone(t)
	full := reflect.ValueOf(wire.TxnOp{
		KV:      &wire.TxnKVOp{Verb: wire.KVGetOrEmpty, DirEnt: wire.DirEntry{Key: "k"}},
		Node:    &wire.TxnNodeOp{Verb: wire.VerbDelete, Node: wire.Node{Node: "n", ID: "11111111-2222-3333-4444-555555555555"}},
		Service: &wire.TxnServiceOp{Verb: wire.VerbSet, Node: "n", Service: wire.NodeService{Service: "web"}},
		Check:   &wire.TxnCheckOp{Verb: wire.VerbSet, Check: wire.HealthCheck{Node: "n", Name: "alive"}},
		Session: &wire.TxnSessionOp{Verb: wire.VerbDelete},
	})
	for fields := range uint(1) << full.NumField() {
		if bits.OnesCount(fields) < 2 {
			continue
		}
		op := &wire.TxnOp{}
		for i := range full.NumField() {
			if fields&(1<<i) != 0 {
				reflect.ValueOf(op).Elem().Field(i).Set(full.Field(i))
			}
		}
		const want = "operation 0 has more than one of KV, Node, Service, Check and Session: send each as an operation of its own"
		servertest.Refused(t, e, "Txn.Apply", &wire.TxnRequest{Ops: []*wire.TxnOp{op}}, want)
		servertest.Refused(t, e, "Txn.Read", &wire.TxnReadRequest{Ops: []*wire.TxnOp{op}}, want)
	}
	if r.Applies != 0 {
		t.Errorf("%d transactions are in the log", r.Applies)
	}
}

// A transaction cannot take a lock whose holder is lost just before the write: the lock-delay has begun by
// then. A transaction that releases a lock itself can give it to another session.
func TestTxnCannotTakeALockWithinItsDelay(t *testing.T) {
	e, r := servertest.Alone(t)
	servertest.Register(t, e, "n1", "")
	create := &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{Node: "n1", LockDelay: time.Minute}}
	holder, other := servertest.AnswerTo[string](t, e, "Session.Apply", create), servertest.AnswerTo[string](t, e, "Session.Apply", create)
	op := func(verb wire.KVOp, key, session string) *wire.TxnOp {
		return &wire.TxnOp{KV: &wire.TxnKVOp{Verb: verb, DirEnt: wire.DirEntry{Key: key, Session: session}}}
	}
	run := func(ops ...*wire.TxnOp) []*wire.TxnError {
		t.Helper()
		return servertest.AnswerTo[wire.TxnResponse](t, e, "Txn.Apply", &wire.TxnRequest{Ops: ops}).Errors
	}
	if failed := run(op(wire.KVLock, "handed over", holder), op(wire.KVLock, "lost", holder)); failed != nil {
		t.Fatalf("%+v", failed)
	}
	if failed := run(op(wire.KVUnlock, "handed over", holder), op(wire.KVLock, "handed over", other)); failed != nil {
		t.Errorf("a lock that the transaction has released: %+v", failed[0])
	}
	r.Locked(func() {
		r.BeforeApply = func() {
			r.Locked(func() { r.BeforeApply = nil })
			servertest.AnswerTo[string](t, e, "Session.Apply", &wire.SessionRequest{Op: wire.SessionDestroy, Session: wire.Session{ID: holder}})
		}
	})
	failed := run(op(wire.KVSet, "a", ""), op(wire.KVLock, "lost", other))
	if len(failed) != 1 || failed[0].OpIndex != 1 || failed[0].What != `failed to lock key "lost", lock is already held` {
		t.Errorf("got %+v", failed)
	}
}

func TestTxn(t *testing.T) {
	e, r := servertest.Alone(t)
	kv := func(verb wire.KVOp, key, value string) *wire.TxnOp {
		return &wire.TxnOp{KV: &wire.TxnKVOp{Verb: verb, DirEnt: wire.DirEntry{Key: key, Value: []byte(value)}}}
	}
	got := servertest.AnswerTo[wire.TxnResponse](t, e, "Txn.Apply", &wire.TxnRequest{Ops: []*wire.TxnOp{
		{Node: &wire.TxnNodeOp{Verb: wire.VerbSet, Node: wire.Node{Node: "n1", Address: "10.0.0.1"}}},
		{Service: &wire.TxnServiceOp{Verb: wire.VerbSet, Node: "n1", Service: wire.NodeService{Service: "web"}}},
		{Check: &wire.TxnCheckOp{Verb: wire.VerbSet, Check: wire.HealthCheck{Node: "n1", Name: "alive", ServiceID: "web"}}},
		kv(wire.KVSet, "a", "1"),
	}})
	if got.Errors != nil || len(got.Results) != 4 {
		t.Fatalf("got %+v", got)
	}
	in := servertest.AnswerTo[wire.IndexedCheckServiceNodes](t, e, "Health.ServiceNodes", &wire.ServiceSpecificRequest{ServiceName: "web"}).Nodes
	if len(in) != 1 || in[0].Node.Datacenter != "dc1" || in[0].Service.ID != "web" || len(in[0].Checks) != 1 || in[0].Checks[0].Status != wire.HealthCritical {
		t.Errorf("got %+v", in)
	}
	read := servertest.AnswerTo[wire.TxnReadResponse](t, e, "Txn.Read", &wire.TxnReadRequest{Ops: []*wire.TxnOp{kv(wire.KVGet, "a", "")}})
	if read.Errors != nil || len(read.Results) != 1 || string(read.Results[0].KV.Value) != "1" || read.Index == 0 {
		t.Errorf("got %+v", read)
	}
	r.Locked(func() { r.Applies = 0 })

	// If Catalog.Register would refuse a registration, a transaction with it fails and
	// changes nothing.
	for name, row := range map[string]struct {
		op   *wire.TxnOp
		want string
	}{
		"nothing":        {nil, "operation is empty"},
		"empty":          {&wire.TxnOp{}, "operation is empty"},
		"no key":         {kv(wire.KVSet, "", ""), "Must provide key"},
		"no node":        {&wire.TxnOp{Node: &wire.TxnNodeOp{Verb: wire.VerbSet}}, "Must provide node"},
		"no address":     {&wire.TxnOp{Node: &wire.TxnNodeOp{Verb: wire.VerbCAS, Node: wire.Node{Node: "x"}}}, "Must provide address if SkipNodeUpdate is not set"},
		"node ID":        {&wire.TxnOp{Node: &wire.TxnNodeOp{Verb: wire.VerbSet, Node: wire.Node{Node: "x", Address: "x", ID: "1"}}}, "Bad node ID: uuid string is wrong length"},
		"NUL":            {&wire.TxnOp{Node: &wire.TxnNodeOp{Verb: wire.VerbSet, Node: wire.Node{Node: "x\x00", Address: "x"}}}, "Invalid Node: it must not contain control characters"},
		"service name":   {&wire.TxnOp{Service: &wire.TxnServiceOp{Verb: wire.VerbSet, Node: "n1", Service: wire.NodeService{ID: "x"}}}, "Must provide service name (Service.Service) when service ID is provided"},
		"service's node": {&wire.TxnOp{Service: &wire.TxnServiceOp{Verb: wire.VerbSet, Service: wire.NodeService{Service: "x"}}}, "Must provide node"},
		"check":          {&wire.TxnOp{Check: &wire.TxnCheckOp{Verb: wire.VerbSet, Check: wire.HealthCheck{Node: "n1"}}}, "Must provide check name or ID (Check.CheckID)"},
		"check's node":   {&wire.TxnOp{Check: &wire.TxnCheckOp{Verb: wire.VerbSet, Check: wire.HealthCheck{CheckID: "x"}}}, "Must provide node"},
	} {
		t.Run(name, func(t *testing.T) {
			req := &wire.TxnRequest{Ops: []*wire.TxnOp{kv(wire.KVSet, "b", "1"), row.op}}
			got := servertest.AnswerTo[wire.TxnResponse](t, e, "Txn.Apply", req)
			if got.Results != nil || len(got.Errors) != 1 || got.Errors[0].OpIndex != 1 || got.Errors[0].What != row.want {
				t.Errorf("got %+v, want %q", got.Errors, row.want)
			}
		})
	}
	r.Locked(func() {
		if r.Applies != 0 {
			t.Errorf("%d entries were written", r.Applies)
		}
	})
	if got := servertest.Get(t, e, wire.KeyRequest{Key: "b"}); len(got.Entries) != 0 {
		t.Error("half of a transaction was done")
	}

	// An unknown verb is refused.
	unknown := servertest.AnswerTo[wire.TxnResponse](t, e, "Txn.Apply", &wire.TxnRequest{Ops: []*wire.TxnOp{kv("steal", "a", "")}})
	if len(unknown.Errors) != 1 {
		t.Errorf("got %+v", unknown)
	}
	for name, op := range map[string]*wire.TxnOp{
		"set": kv(wire.KVSet, "a", ""), "delete a node": {Node: &wire.TxnNodeOp{Verb: wire.VerbDelete, Node: wire.Node{Node: "n1"}}},
		"end a session": {Session: &wire.TxnSessionOp{Verb: wire.VerbDelete}}, "empty": {}, "nothing": nil, "unknown": kv("steal", "a", ""),
	} {
		got := servertest.AnswerTo[wire.TxnReadResponse](t, e, "Txn.Read", &wire.TxnReadRequest{Ops: []*wire.TxnOp{op}})
		if len(got.Errors) != 1 || got.Results != nil {
			t.Errorf("read that would %s: %+v", name, got)
		}
	}
}

// If the name and the ID of a node do not agree, get goes by the ID, and delete by the name.
func TestTxnWithTheIDOfAnotherNode(t *testing.T) {
	const id, unknown = "11111111-2222-3333-4444-555555555555", "99999999-2222-3333-4444-555555555555"
	e, _ := servertest.Alone(t)
	run := func(verb, name, id string) wire.TxnResponse {
		op := &wire.TxnOp{Node: &wire.TxnNodeOp{Verb: verb, Node: wire.Node{Node: name, ID: id, Address: "10.0.0.1"}}}
		return servertest.AnswerTo[wire.TxnResponse](t, e, "Txn.Apply", &wire.TxnRequest{Ops: []*wire.TxnOp{op}})
	}
	run(wire.VerbSet, "a", id)
	run(wire.VerbSet, "b", "")
	if got := run(wire.VerbGet, "b", unknown); len(got.Errors) != 1 || got.Errors[0].What != `node "b" doesn't exist` {
		t.Errorf("get with an unknown ID: %+v", got)
	}
	run(wire.VerbDelete, "b", id)
	if got := run(wire.VerbGet, "b", id); len(got.Results) != 1 || got.Results[0].Node.Node != "a" {
		t.Errorf("the node with the ID is gone: %+v", got)
	}
	if got := run(wire.VerbGet, "b", ""); got.Errors == nil {
		t.Errorf("the node with the name is still there: %+v", got)
	}
}
