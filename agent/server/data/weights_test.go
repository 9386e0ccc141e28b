package data_test

import (
	"testing"

	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

// As in Consul, the catalog replaces weights that are out of range.
func TestWeightsInTheCatalog(t *testing.T) {
	e, _ := servertest.Alone(t)
	for sent, want := range map[[2]int][2]int{
		{5, 0}: {5, 0}, {65535, 65535}: {65535, 65535},
		{0, 0}: {1, 1}, {0, 3}: {1, 1}, {5, -1}: {1, 1}, {65536, 0}: {1, 1}, {5, 65536}: {1, 1},
	} {
		weights := &wire.Weights{Passing: sent[0], Warning: sent[1]}
		servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", &wire.RegisterRequest{
			Node: "n1", Address: "10.0.0.1", Service: &wire.NodeService{Service: "register", Weights: weights},
		})
		servertest.AnswerTo[wire.TxnResponse](t, e, "Txn.Apply", &wire.TxnRequest{Ops: []*wire.TxnOp{
			{Service: &wire.TxnServiceOp{Verb: "set", Node: "n1", Service: wire.NodeService{ID: "txn", Service: "txn", Weights: weights}}},
		}})
		stored := servertest.AnswerTo[wire.IndexedNodeServices](t, e, "Catalog.NodeServices", &wire.NodeSpecificRequest{Node: "n1"})
		for _, way := range []string{"register", "txn"} {
			if got := stored.NodeServices.Services[way].Weights; [2]int{got.Passing, got.Warning} != want {
				t.Errorf("%s with %v: got %v, want %v", way, sent, *got, want)
			}
		}
	}
}
