package fsm_test

import (
	"bytes"
	"testing"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// The types of entries that only Consul writes.
const (
	intentionEntry  fsm.MessageType = 12
	caEntry         fsm.MessageType = 13
	configEntry     fsm.MessageType = 22
	federationEntry fsm.MessageType = 30
)

type object = map[string]any

// A panic would stop all servers, and stop them again at each start.
func TestEntriesWithoutTheirObjectAreRefused(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		kind fsm.MessageType
		body object
	}{
		"federation state": {federationEntry, object{"Op": "upsert"}},
		"CA configuration": {caEntry, object{"Op": "set-config"}},
		"CA roots":         {caEntry, object{"Op": "set-roots-config", "Roots": []object{{"ID": "r", "Active": true}}}},
		"old intention":    {fsm.Txn, object{"Ops": []object{{"Intention": object{"Op": "create"}}}}},
	} {
		t.Run(name, func(t *testing.T) {
			defer failOnPanic(t)
			f := newFSM(t)
			f.Apply(consulEntry(t, 1, caEntry, object{"Op": "set-config", "Config": object{"ClusterID": "c", "Provider": "consul"}}))
			before := snapshot(t, f)
			result := f.Apply(consulEntry(t, 1, c.kind, c.body)) // at the same index, so that the snapshots can be equal
			_, refused := result.(error)
			if txn, ok := result.(*wire.TxnResponse); ok {
				refused = len(txn.Errors) > 0
			}
			if !refused {
				t.Errorf("the result is %v", result)
			}
			if !bytes.Equal(snapshot(t, f), before) {
				t.Error("the state has changed")
			}
		})
	}
}

func TestAnIntentionBesideASourceThatIsNoObject(t *testing.T) {
	t.Parallel()
	defer failOnPanic(t)
	f := newFSM(t)
	encoded := func(v any) []byte { return consulEntry(t, 0, 0, v).Data[1:] }
	upsert := object{"Op": "upsert", "Entry": object{"Name": "db", "Sources": []any{nil}}}
	if result := f.Apply(consulEntry(t, 1, configEntry, append(encoded("service-intentions"), encoded(upsert)...))); result != true {
		t.Fatal(result)
	}
	mutation := object{"Source": object{"Name": "web"}, "Destination": object{"Name": "db"}, "Value": object{"Name": "web"}}
	if result := f.Apply(consulEntry(t, 2, intentionEntry, object{"Op": "upsert", "Mutation": mutation})); result != nil {
		t.Error(result)
	}
}

// failOnPanic must be deferred.
func failOnPanic(t *testing.T) {
	if p := recover(); p != nil {
		t.Errorf("panic: %v", p)
	}
}
