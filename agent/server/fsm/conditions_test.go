package fsm_test

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// catalogOps has an operation on each kind of object in the catalog. The operation sets the object to a value that depends on text.
var catalogOps = map[string]func(verb, text string, index uint64) *wire.TxnOp{
	"Node": func(verb, text string, index uint64) *wire.TxnOp {
		return &wire.TxnOp{Node: &wire.TxnNodeOp{Verb: verb, Node: wire.Node{Node: "n", Address: text, RaftIndex: wire.RaftIndex{ModifyIndex: index}}}}
	},
	"Service": func(verb, text string, index uint64) *wire.TxnOp {
		svc := wire.NodeService{ID: "s", Service: "s", Address: text, RaftIndex: wire.RaftIndex{ModifyIndex: index}}
		return &wire.TxnOp{Service: &wire.TxnServiceOp{Verb: verb, Node: "n", Service: svc}}
	},
	"Check": func(verb, text string, index uint64) *wire.TxnOp {
		c := wire.HealthCheck{Node: "n", CheckID: "c", Output: text, RaftIndex: wire.RaftIndex{ModifyIndex: index}}
		return &wire.TxnOp{Check: &wire.TxnCheckOp{Verb: verb, Check: c}}
	},
}

// withCatalogAt returns a server whose node, service and check have this index.
func withCatalogAt(t *testing.T, index uint64) *fsm.FSM {
	f := newFSM(t)
	applyRaw(t, f, index, byte(fsm.Register), &wire.RegisterRequest{
		Node: "n", Address: "old", Service: &wire.NodeService{Service: "s", Address: "old"}, Check: &wire.HealthCheck{CheckID: "c", Output: "old"},
	})
	return f
}

// Consul before 1.10 renumbers the catalog when it restores a snapshot, and releases disagree about which writes are changes.
func TestConditionsMeanTheSameWithOtherIndexes(t *testing.T) {
	t.Parallel()
	const onLeader, onFollower = 5, 7
	key := &wire.TxnOp{KV: &wire.TxnKVOp{Verb: wire.KVSet, DirEnt: wire.DirEntry{Key: "k"}}}
	for kind, op := range catalogOps {
		for _, verb := range []string{wire.VerbCAS, wire.VerbDeleteCAS} {
			for name, c := range map[string]struct {
				ops   []*wire.TxnOp
				holds bool
			}{
				"the leader's index":   {[]*wire.TxnOp{op(verb, "new", onLeader)}, true},
				"the follower's index": {[]*wire.TxnOp{op(verb, "new", onFollower)}, false},
				"no index":             {[]*wire.TxnOp{op(verb, "new", 0)}, false},
				"after no change":      {[]*wire.TxnOp{op(wire.VerbSet, "old", 0), op(verb, "new", onLeader)}, true},
				"after a change":       {[]*wire.TxnOp{op(wire.VerbSet, "other", 0), op(verb, "new", onLeader)}, false},
				"after a deletion":     {[]*wire.TxnOp{op(wire.VerbDelete, "", 0), op(verb, "new", onLeader)}, false},
			} {
				t.Run(fmt.Sprint(kind, " ", verb, " ", name), func(t *testing.T) {
					leader, follower := withCatalogAt(t, onLeader), withCatalogAt(t, onFollower)
					req := &wire.TxnRequest{Ops: append([]*wire.TxnOp{key}, c.ops...)}
					want := applyRaw(t, withCatalogAt(t, onLeader), 10, byte(fsm.Txn), req).(*wire.TxnResponse)
					if held := len(want.Errors) == 0; held != c.holds || !held && !strings.Contains(want.Errors[0].What, "index is stale") {
						t.Fatalf("the request as it was sent: %+v", want)
					}
					p, err := leader.Encode(fsm.Txn, req)
					if err != nil {
						t.Fatal(err)
					}
					entry := &raft.Log{Index: 10, Data: p.Entries[0]}
					if got := leader.Apply(entry); !reflect.DeepEqual(got, want) {
						t.Errorf("the leader answers %+v, want %+v", got, want)
					}
					if got := follower.Apply(entry).(*wire.TxnResponse); !reflect.DeepEqual(got.Errors, want.Errors) {
						t.Errorf("the follower has %d errors, and the leader %d", len(got.Errors), len(want.Errors))
					}
					if last := req.Ops[len(req.Ops)-1]; last != c.ops[len(c.ops)-1] || strings.Count(fmt.Sprint(last.Node, last.Service, last.Check), verb) != 1 {
						t.Error("the caller's request has changed")
					}
				})
			}
		}
	}
}
