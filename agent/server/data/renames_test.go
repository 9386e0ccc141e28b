package data_test

import (
	"testing"
	"testing/synctest"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

// A query for a node returns when the node loses the name or the ID that the query has asked for.
func TestQueryForAnOldNameOrID(t *testing.T) {
	t.Parallel()
	const oldID, newID = "11111111-1111-1111-1111-111111111111", "22222222-2222-2222-2222-222222222222"
	for name, row := range map[string]struct {
		asked, newName, newID string
		wantNode              bool
	}{
		"the old name":               {"old", "new", oldID, false},
		"the new name":               {"new", "new", oldID, true},
		"the ID of a renamed node":   {oldID, "new", oldID, true},
		"the old ID":                 {oldID, "old", newID, false},
		"an ID that the node clears": {oldID, "old", "", false},
		"the new ID":                 {newID, "old", newID, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e, r := servertest.Alone(t)
				register := func(node, id string) {
					if _, err := r.Apply(t.Context(), fsm.Register, &wire.RegisterRequest{Node: node, ID: id, Address: "10.0.0.1"}); err != nil {
						t.Fatal(err)
					}
				}
				register("other", "")
				register("old", oldID)
				req := &wire.NodeSpecificRequest{Node: row.asked}
				req.MinQueryIndex = servertest.AnswerTo[wire.IndexedNodeServices](t, e, wire.MethodCatalogNodeServices, req).Index
				waits := servertest.Ask[wire.IndexedNodeServices](t.Context(), e, wire.MethodCatalogNodeServices, req)
				synctest.Wait()
				register("another", "")
				servertest.Still(t, waits, "only another node has changed")
				register(row.newName, row.newID)
				got := servertest.Now(t, waits, "the node has another name or ID")
				if got.Err != nil || (got.Reply.NodeServices != nil) != row.wantNode {
					t.Errorf("got %+v, want a node: %t", got, row.wantNode)
				}
			})
		})
	}
}
