package data_test

import (
	"encoding/json"
	"testing"
	"testing/synctest"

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

// Client agents of Consul 1.19 and later give out each instance that the server returns.
func TestHealthFilterType(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Bootstrapped(t)
		set := func(node, serviceID, status string) {
			t.Helper()
			if _, err := r.Apply(t.Context(), fsm.Register, &wire.RegisterRequest{
				Node: node, Address: "10.0.0.1", Service: &wire.NodeService{ID: "web", Service: "web", Tags: []string{"all", node}},
				Check: &wire.HealthCheck{Node: node, CheckID: "c", ServiceID: serviceID, Status: status},
			}); err != nil {
				t.Fatal(err)
			}
		}
		set("a", "web", wire.HealthPassing)
		set("b", "web", wire.HealthWarning)
		set("c", "web", wire.HealthCritical)
		set("d", "", wire.HealthCritical) // a check of the node
		request := func(filterType int) wire.ServiceSpecificRequest {
			return wire.ServiceSpecificRequest{ServiceName: "web", HealthFilterType: filterType, QueryOptions: wire.QueryOptions{Token: servertest.RootSecret}}
		}
		nodes := func(instances []wire.CheckServiceNode) (names string) {
			for _, i := range instances {
				names += i.Node.Node
			}
			return names
		}

		type change = func(*wire.ServiceSpecificRequest)
		withoutC := servertest.GiveToken(t, r, "some", `service "web" { policy = "read" } node_prefix "" { policy = "read" } node "c" { policy = "deny" }`)
		for name, tc := range map[string]struct {
			change change
			want   [3]string // by HealthFilterType
		}{
			"plain":  {func(*wire.ServiceSpecificRequest) {}, [3]string{"abcd", "ab", "a"}},
			"stale":  {func(r *wire.ServiceSpecificRequest) { r.AllowStale = true }, [3]string{"abcd", "ab", "a"}},
			"near":   {func(r *wire.ServiceSpecificRequest) { r.Source.Node = "a" }, [3]string{"abcd", "ab", "a"}},
			"tag":    {func(r *wire.ServiceSpecificRequest) { r.TagFilter, r.ServiceTags = true, []string{"b"} }, [3]string{"b", "b", ""}},
			"filter": {func(r *wire.ServiceSpecificRequest) { r.Filter = `Node.Node != "a"` }, [3]string{"bcd", "b", ""}},
			"rights": {func(r *wire.ServiceSpecificRequest) { r.Token = withoutC }, [3]string{"abd", "ab", "a"}},
			"mesh":   {func(r *wire.ServiceSpecificRequest) { r.Connect = true }, [3]string{}},
			"peer":   {func(r *wire.ServiceSpecificRequest) { r.PeerName = "east" }, [3]string{}},
		} {
			for _, filterType := range []int{2, 0, 1, 2, 0} { // twice, because the encoded answers are cached
				req := request(filterType)
				tc.change(&req)
				plain := servertest.AnswerTo[wire.IndexedCheckServiceNodes](t, e, "Health.ServiceNodes", &req)
				var decoded []wire.CheckServiceNode
				if err := json.Unmarshal([]byte(encodedAsPlain(t, e, req)), &decoded); err != nil {
					t.Fatal(err)
				}
				if want := tc.want[filterType]; nodes(plain.Nodes) != want || nodes(decoded) != want {
					t.Errorf("%s, type %d: %q, as JSON %q, want %q", name, filterType, nodes(plain.Nodes), nodes(decoded), want)
				}
				if plain.ResultsFilteredByACLs != (req.Token == withoutC) {
					t.Errorf("%s, type %d: ResultsFilteredByACLs is %t", name, filterType, plain.ResultsFilteredByACLs)
				}
			}
		}

		req := request(wire.HealthFilterNotCritical)
		req.MinQueryIndex = servertest.AnswerTo[wire.IndexedCheckServiceNodes](t, e, "Health.ServiceNodes", &req).Index
		waiting := servertest.Ask[wire.IndexedCheckServiceNodes](t.Context(), e, "Health.ServiceNodes", &req)
		servertest.Still(t, waiting, "nothing has changed")
		set("a", "web", wire.HealthCritical)
		if got := servertest.Now(t, waiting, "an instance has become critical"); got.Err != nil || nodes(got.Reply.Nodes) != "b" {
			t.Errorf("a blocking query: %q, %v", nodes(got.Reply.Nodes), got.Err)
		}
		servertest.Refused(t, e, "Health.ServiceNodes", request(3),
			"Invalid HealthFilterType 3: it must be 0 (all instances), 1 (not critical) or 2 (passing)")
	})
}

// A request for the objects of a peer must neither show nor change those of this cluster that have the same names.
func TestObjectsOfAPeer(t *testing.T) {
	e, r := servertest.Alone(t)
	servertest.Register(t, e, "n1", "web")
	if _, err := r.Apply(t.Context(), fsm.PreparedQuery, &wire.PreparedQueryRequest{Op: wire.QueryCreate, Query: wire.PreparedQuery{
		ID: "aaaaaaaa-0000-0000-0000-000000000001", Name: "left-by-consul", Service: wire.ServiceQuery{Service: "web", Peer: "east"},
	}}); err != nil {
		t.Fatal(err)
	}
	writes := r.Applies
	for method, req := range map[string]any{
		"Catalog.Register":    &wire.RegisterRequest{Node: "n1", Address: "10.9.9.9", PeerName: "east"},
		"Catalog.Deregister":  &wire.DeregisterRequest{Node: "n1", PeerName: "east"},
		"Health.ServiceNodes": &wire.ServiceSpecificRequest{ServiceName: "web", SamenessGroup: "all"},
	} {
		servertest.Refused(t, e, method, req, string(wire.ErrNoPeering))
	}
	txn := servertest.AnswerTo[wire.TxnResponse](t, e, "Txn.Apply", &wire.TxnRequest{Ops: []*wire.TxnOp{
		{Node: &wire.TxnNodeOp{Verb: wire.VerbDelete, Node: wire.Node{Node: "n1", PeerName: "east"}}},
	}})
	if len(txn.Errors) != 1 || r.Applies != writes {
		t.Errorf("a transaction: %+v, after %d writes", txn, r.Applies-writes)
	}
	catalog := servertest.AnswerTo[wire.IndexedServiceNodes](t, e, "Catalog.ServiceNodes", &wire.ServiceSpecificRequest{ServiceName: "web", PeerName: "east"})
	node := servertest.AnswerTo[wire.IndexedNodeServices](t, e, "Catalog.NodeServices", &wire.NodeSpecificRequest{Node: "n1", PeerName: "east"})
	query := servertest.AnswerTo[wire.PreparedQueryExecuteResponse](t, e, "PreparedQuery.Execute", &wire.PreparedQueryExecuteRequest{QueryIDOrName: "left-by-consul"})
	if len(catalog.ServiceNodes) > 0 || node.NodeServices != nil || len(query.Nodes) > 0 {
		t.Errorf("objects of this cluster are shown: %+v, %+v, %+v", catalog, node, query)
	}
}
