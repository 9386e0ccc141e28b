package server_test

import (
	"errors"
	"testing"

	"lictor/agent/server/consensus/storage"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

// While the servers have little disk space, deletes are still accepted, and so are updates of the
// status of checks.
func TestWritesUnderDiskPressure(t *testing.T) {
	e, r := servertest.Alone(t)
	servertest.Register(t, e, "n1", "web")
	servertest.Set(t, e, "a", "1")
	servertest.Set(t, e, "b", "1")
	session := servertest.AnswerTo[string](t, e, "Session.Apply", &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{Node: "n1"}})
	servertest.ApplyKey(t, e, wire.KVLock, wire.DirEntry{Key: "l", Session: session})
	status := func(skip bool, id string) *wire.RegisterRequest {
		return &wire.RegisterRequest{Node: "n1", Address: "10.0.0.9", SkipNodeUpdate: skip, Checks: []*wire.HealthCheck{{CheckID: id, Name: "c", ServiceID: "web", Status: wire.HealthCritical}}}
	}
	kv := func(verb wire.KVOp, key string) *wire.TxnOp {
		return &wire.TxnOp{KV: &wire.TxnKVOp{Verb: verb, DirEnt: wire.DirEntry{Key: key}}}
	}
	rows := []struct {
		method string
		req    any
		grows  bool
	}{
		{"KVS.Apply", &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "a"}}, true},
		{"KVS.Apply", &wire.KVSRequest{Op: wire.KVCAS, DirEnt: wire.DirEntry{Key: "c"}}, true},
		{"KVS.Apply", &wire.KVSRequest{Op: wire.KVUnlock, DirEnt: wire.DirEntry{Key: "l", Session: session}}, false},
		{"KVS.Apply", &wire.KVSRequest{Op: wire.KVDelete, DirEnt: wire.DirEntry{Key: "a"}}, false},
		{"Txn.Apply", &wire.TxnRequest{Ops: []*wire.TxnOp{kv(wire.KVGet, "b"), kv(wire.KVSet, "b")}}, true},
		{"Txn.Apply", &wire.TxnRequest{Ops: []*wire.TxnOp{kv(wire.KVGet, "b"), kv(wire.KVDelete, "b")}}, false},
		{"Session.Apply", &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{Node: "n1"}}, true},
		{"Session.Apply", &wire.SessionRequest{Op: wire.SessionDestroy, Session: wire.Session{ID: session}}, false},
		{"Catalog.Register", &wire.RegisterRequest{Node: "n2", Address: "10.0.0.8"}, true},
		{"Catalog.Register", status(true, "another"), true},
		{"Catalog.Register", status(false, "c-web"), true},
		{"Catalog.Register", status(true, "c-web"), false},
		{"Catalog.Deregister", &wire.DeregisterRequest{Node: "n1", ServiceID: "web"}, false},
	}
	for _, pressure := range []storage.DiskPressure{storage.PressureCritical, storage.PressureHigh, storage.PressureNone} {
		r.Locked(func() { r.Pressure = pressure })
		for i, row := range rows {
			want := pressure == storage.PressureCritical || pressure == storage.PressureHigh && row.grows
			err := e.Call(servertest.Context(t), row.method, row.req, nil)
			if refused := errors.Is(err, servertest.ErrDiskFull); refused != want {
				t.Errorf("pressure %d, row %d, %s: %v, want it to be refused: %t", pressure, i, row.method, err, want)
			}
		}
	}
}
