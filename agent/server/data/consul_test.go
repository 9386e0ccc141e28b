package data_test

import (
	"testing"

	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// Client agents of Consul turn replies into answers by rules of their own: for them, nil and empty differ.
func TestRepliesForClientsOfConsul(t *testing.T) {
	e, _ := servertest.Alone(t)
	servertest.Register(t, e, "n1", "web")
	if got := servertest.AnswerTo[wire.IndexedServiceNodes](t, e, "Catalog.ServiceNodes", &wire.ServiceSpecificRequest{ServiceName: "web"}); got.ServiceNodes[0].ServiceMeta == nil {
		t.Error("a service without metadata has nil, which they show as null")
	}
	if got := servertest.AnswerTo[wire.IndexedSessions](t, e, "Session.Renew", &wire.SessionSpecificRequest{SessionID: "none"}); got.Sessions != nil {
		t.Error("the renewal of a session that does not exist has a list, for which they answer 200")
	}
	if got := servertest.Get(t, e, wire.KeyRequest{Key: "a"}); got.ConsistencyLevel != "" {
		t.Errorf("a key has the consistency %q, which they show as a header", got.ConsistencyLevel)
	}
	servertest.Refused(t, e, "PreparedQuery.Get", &wire.PreparedQuerySpecificRequest{QueryID: "none"}, "Query not found")
}

func TestNodeByItsID(t *testing.T) {
	const id = "aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee"
	e, r := servertest.Bootstrapped(t)
	if err := r.FSM.State().Write(func(w *state.Write) error {
		return w.EnsureRegistration(1000, &wire.RegisterRequest{ID: id, Node: "n1", Address: "10.0.0.1"})
	}); err != nil {
		t.Fatal(err)
	}
	for rules, finds := range map[string]bool{`node "n1" { policy = "read" }`: true, `node_prefix "a" { policy = "read" }`: false} {
		req := &wire.NodeSpecificRequest{Node: id, QueryOptions: wire.QueryOptions{Token: servertest.GiveToken(t, r, rules, rules)}}
		byID := servertest.AnswerTo[wire.IndexedNodeServices](t, e, "Catalog.NodeServices", req)
		list := servertest.AnswerTo[wire.IndexedNodeServiceList](t, e, "Catalog.NodeServiceList", req)
		if (byID.NodeServices != nil) != finds || (list.NodeServices.Node != nil) != finds || byID.SeesNothing || list.SeesNothing {
			t.Errorf("%s: %+v, %+v", rules, byID, list)
		}
	}
}

func TestNobodyConnectsToAnUnspecifiedAddress(t *testing.T) {
	e, _ := servertest.Alone(t)
	for _, addr := range []string{"0.0.0.0", "::"} {
		req := &wire.RegisterRequest{Node: "n1", Address: "10.0.0.1", Service: &wire.NodeService{Service: "web", Address: addr}}
		servertest.Refused(t, e, "Catalog.Register", req, "Invalid service address: nobody can connect to "+addr)
	}
}

// Consul refuses a query with the name of a template. A log without Consul may have both, and they stay.
func TestQueryWithTheNameOfATemplate(t *testing.T) {
	e, r := servertest.Alone(t)
	plain := wire.PreparedQuery{Name: "GEO", Service: wire.ServiceQuery{Service: "web"}}
	template := wire.PreparedQuery{Name: "geo", Service: plain.Service, Template: wire.QueryTemplate{Type: wire.TemplateNamePrefix}}
	servertest.CreateQuery(t, e, template)
	servertest.Refused(t, e, "PreparedQuery.Apply", &wire.PreparedQueryRequest{Op: wire.QueryCreate, Query: plain}, "raft apply failed: name 'GEO' aliases an existing query name")

	s := r.FSM.State()
	plain.ID = "aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee"
	if err := s.Write(func(w *state.Write) error { return w.PreparedQueryCreate(1000, &plain) }); err != nil {
		t.Fatalf("an entry of such a log: %v", err)
	}
	servertest.AnswerTo[string](t, e, "PreparedQuery.Apply", &wire.PreparedQueryRequest{Op: wire.QueryUpdate, Query: plain})

	if err := s.Write(func(w *state.Write) error { return w.PreparedQueryDelete(1001, plain.ID) }); err != nil {
		t.Fatal(err)
	}
	w := s.Begin()
	w.PutConsulObject(1002, state.KindFederation, "dc1", map[string]any{})
	w.Commit()
	if s.Write(func(w *state.Write) error { return w.PreparedQueryCreate(1003, &plain) }) == nil {
		t.Error("this server applies an entry that the servers of Consul beside it refuse")
	}
}
