package data_test

import (
	"testing"

	"lictor/agent/server"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

// An agent that has the instances of a service learns from the index and the epoch whether they are still right.
func TestIndexOnly(t *testing.T) {
	const sees = `service "web" { policy = "read" } node "a" { policy = "read" } `
	e, r := servertest.Bootstrapped(t)
	for _, node := range []string{"a", "b"} {
		if _, err := r.Apply(t.Context(), fsm.Register, &wire.RegisterRequest{Node: node, Address: "10.0.0.1", Service: &wire.NodeService{ID: "web", Service: "web"}}); err != nil {
			t.Fatal(err)
		}
	}
	ask := func(e *server.Methods, token string, indexOnly bool) wire.IndexedCheckServiceNodes {
		req := &wire.ServiceSpecificRequest{ServiceName: "web", IndexOnly: indexOnly, QueryOptions: wire.QueryOptions{Token: token}}
		return servertest.AnswerTo[wire.IndexedCheckServiceNodes](t, e, "Health.ServiceNodes", req)
	}
	token := servertest.GiveToken(t, r, "dns", sees+`node "b" { policy = "read" }`)
	whole := ask(e, token, false)
	if got := ask(e, token, true); len(whole.Nodes) != 2 || len(got.Nodes) > 0 || got.Epoch == 0 || got.Epoch != whole.Epoch || got.Index != whole.Index {
		t.Errorf("%+v, with the instances %+v", got, whole)
	}
	if got := ask(e, servertest.GiveToken(t, r, "less", sees), true); got.Epoch == whole.Epoch {
		t.Error("other rights have the same epoch")
	}
	if got := ask(e, "", true); got.Epoch != 0 || got.Index != 1 || !got.SeesNothing {
		t.Errorf("without rights: %+v", got)
	}
	one, _ := servertest.Alone(t)
	other, _ := servertest.Alone(t)
	if ask(one, "", true).Epoch == ask(other, "", true).Epoch {
		t.Error("two stores have the same epoch")
	}
}

func TestNodeOnly(t *testing.T) {
	e, _ := servertest.Alone(t)
	servertest.Register(t, e, "a", "web")
	got := servertest.AnswerTo[wire.IndexedNodeServices](t, e, "Catalog.NodeServices", &wire.NodeSpecificRequest{Node: "a", NodeOnly: true}).NodeServices
	if got == nil || got.Node.Node != "a" || len(got.Services) > 0 {
		t.Errorf("%+v", got)
	}
}
