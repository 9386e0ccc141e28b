package server_test

import (
	"errors"
	"reflect"
	"testing"
	"time"

	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// waysToSetACheck has the calls that write a check.
var waysToSetACheck = map[string]func(t *testing.T, e *server.Methods, token string, c wire.HealthCheck) error{
	"Catalog.Register": func(t *testing.T, e *server.Methods, token string, c wire.HealthCheck) error {
		req := &wire.RegisterRequest{Node: c.Node, SkipNodeUpdate: true, Check: &c, WriteRequest: wire.WriteRequest{Token: token}}
		return e.Call(servertest.Context(t), "Catalog.Register", req, nil)
	},
	"Txn.Apply": func(t *testing.T, e *server.Methods, token string, c wire.HealthCheck) error {
		req := &wire.TxnRequest{Ops: []*wire.TxnOp{{Check: &wire.TxnCheckOp{Verb: wire.VerbCAS, Check: c}}}}
		req.Token = token
		var reply wire.TxnResponse
		if err := e.Call(servertest.Context(t), "Txn.Apply", req, &reply); err != nil || len(reply.Errors) == 0 {
			return err
		}
		return wire.Error(reply.Errors[0].What)
	},
	"Catalog.SetCheckResult": func(t *testing.T, e *server.Methods, token string, c wire.HealthCheck) error {
		req := c.Result()
		req.Token = token
		return e.Call(servertest.Context(t), "Catalog.SetCheckResult", req, nil)
	},
}

// withCheck returns a server on which the service web of the nodes n1 and n2 has the passing check "alive", and that check of n1.
func withCheck(t *testing.T) (*server.Methods, *servertest.FakeRaft, wire.HealthCheck) {
	e, r := guarded(t, access.Settings{})
	for i, node := range []string{"n1", "n2"} {
		err := storeRegistration(r.FSM.State(), uint64(5000+i), &wire.RegisterRequest{
			Node: node, Address: "10.0.0.9", Service: &wire.NodeService{Service: "web"},
			Check: &wire.HealthCheck{
				CheckID: "alive", ServiceID: "web", Name: "Alive", Notes: "notes", Status: wire.HealthPassing, Type: "http", Interval: "10s",
				Definition: wire.HealthCheckDefinition{HTTP: "http://web/", Interval: time.Second},
			},
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return e, r, checkOfN1(r.FSM.State(), "alive")
}

func checkOfN1(s *state.Store, id string) (c wire.HealthCheck) {
	for _, found := range s.ChecksWithID("n1", id) {
		c = *found
	}
	return c
}

func TestNodeWriteSetsTheResultsOfItsChecks(t *testing.T) {
	forms := map[string]func(wire.HealthCheck) wire.HealthCheck{
		"all fields": func(c wire.HealthCheck) wire.HealthCheck { return c },
		"only the IDs": func(c wire.HealthCheck) wire.HealthCheck {
			return wire.HealthCheck{Node: "N1", CheckID: "ALIVE", ServiceID: "Web", RaftIndex: c.RaftIndex}
		},
		"as the Go client has it": func(c wire.HealthCheck) wire.HealthCheck {
			c.Interval, c.Definition.Header = "", map[string][]string{}
			return c
		},
	}
	for way, set := range waysToSetACheck {
		e, r, want := withCheck(t)
		token := servertest.GiveToken(t, r, "agent", nodeWrite)
		for name, form := range forms {
			for _, status := range []string{wire.HealthCritical, wire.HealthWarning, wire.HealthPassing} {
				c := form(want)
				c.Status, c.Output = status, name
				err := set(t, e, token, c)
				got := checkOfN1(r.FSM.State(), "alive")
				want.Status, want.Output, want.Since, want.RaftIndex = status, name, got.Since, got.RaftIndex
				if err != nil || !reflect.DeepEqual(got, want) {
					t.Errorf("%s with %s: got %+v and the error %v, want %+v", way, name, got, err, want)
				}
			}
		}
	}
}

func TestResultWithoutAStatusIsCritical(t *testing.T) {
	for way, set := range waysToSetACheck {
		e, r, _ := withCheck(t)
		c := wire.HealthCheck{Node: "n1", CheckID: "alive", ServiceID: "web", Output: "new", RaftIndex: checkOfN1(r.FSM.State(), "alive").RaftIndex}
		err := set(t, e, servertest.GiveToken(t, r, "agent", nodeWrite), c)
		if got := checkOfN1(r.FSM.State(), "alive"); err != nil || got.Status != wire.HealthCritical || got.Notes != "notes" {
			t.Errorf("%s: got %+v and the error %v", way, got, err)
		}
	}
}

func TestNodeWriteStartsAndEndsMaintenance(t *testing.T) {
	for way, set := range waysToSetACheck {
		e, r, _ := withCheck(t)
		token := servertest.GiveToken(t, r, "agent", nodeWrite)
		for _, service := range []string{"web", ""} {
			c := wire.MaintenanceCheck("n1", service, "new disk")
			err := set(t, e, token, *c)
			if got := checkOfN1(r.FSM.State(), c.CheckID); err != nil || got.Status != wire.HealthCritical || got.Notes != "new disk" {
				t.Errorf("%s, service %q: got %+v, %v", way, service, got, err)
			}
			end := &wire.DeregisterRequest{Node: "n1", CheckID: c.CheckID, WriteRequest: wire.WriteRequest{Token: token}}
			servertest.AnswerTo[wire.Empty](t, e, "Catalog.Deregister", end)
			if left := r.FSM.State().ChecksWithID("n1", c.CheckID); len(left) > 0 {
				t.Errorf("%s, service %q: the maintenance does not end", way, service)
			}
		}
	}
}

func TestNodeWriteSetsNothingButResults(t *testing.T) {
	type change = func(*wire.HealthCheck)
	maintenance := func(node, service, idOf string) change {
		return func(c *wire.HealthCheck) {
			*c = *wire.MaintenanceCheck(node, service, "")
			c.CheckID = wire.ServiceMaintPrefix + idOf
		}
	}
	otherChecks := map[string]change{
		"a new check":                      func(c *wire.HealthCheck) { c.CheckID = "new" },
		"another node":                     func(c *wire.HealthCheck) { c.Node = "n2" },
		"another service":                  func(c *wire.HealthCheck) { c.ServiceID = "old" },
		"no service":                       func(c *wire.HealthCheck) { c.ServiceID = "" },
		"maintenance on another node":      maintenance("n2", "web", "web"),
		"maintenance of a missing service": maintenance("n1", "missing", "missing"),
		"maintenance with another ID":      maintenance("n1", "web", "old"),
		"maintenance that passes":          func(c *wire.HealthCheck) { maintenance("n1", "web", "web")(c); c.Status = wire.HealthPassing },
	}
	otherDefinitions := map[string]change{
		"name":     func(c *wire.HealthCheck) { c.Name = "other" },
		"notes":    func(c *wire.HealthCheck) { c.Notes = "other" },
		"type":     func(c *wire.HealthCheck) { c.Type = "session" },
		"interval": func(c *wire.HealthCheck) { c.Interval = "1s" },
		"timeout":  func(c *wire.HealthCheck) { c.Timeout = "1s" },
		"URL":      func(c *wire.HealthCheck) { c.Definition.HTTP = "http://other/" },
		"header":   func(c *wire.HealthCheck) { c.Definition.Header = map[string][]string{"A": {"b"}} },
	}
	for way, set := range waysToSetACheck {
		e, r, stored := withCheck(t)
		agent := servertest.GiveToken(t, r, "agent", nodeWrite+serviceRead)
		wantDenied := func(what, token string, change change) {
			c := stored
			c.Status = wire.HealthCritical
			change(&c)
			if err := set(t, e, token, c); !errors.Is(err, wire.ErrPermissionDenied) {
				t.Errorf("%s, %s: got %v, want a denial", way, what, err)
			}
		}
		wantDenied("without node:write", servertest.GiveToken(t, r, "reader", both), func(*wire.HealthCheck) {})
		for what, change := range otherChecks {
			wantDenied(what, agent, change)
		}
		for what, change := range otherDefinitions {
			if way != "Catalog.SetCheckResult" { // its request has no definition
				wantDenied("another "+what, agent, change)
			}
		}
		if got := checkOfN1(r.FSM.State(), "alive"); !reflect.DeepEqual(got, stored) {
			t.Errorf("%s: the check was %+v, and is %+v", way, stored, got)
		}
	}
}

// An agent sends the result of a check whose own token was refused. Its token must not register that check, whatever else it may do.
func TestResultRegistersNoCheck(t *testing.T) {
	e, r, _ := withCheck(t)
	token := servertest.GiveToken(t, r, "admin", everythingBut(t, ""))
	for _, service := range []string{"web", ""} {
		err := waysToSetACheck["Catalog.SetCheckResult"](t, e, token, wire.HealthCheck{Node: "n1", CheckID: "new", ServiceID: service})
		if !errors.Is(err, wire.ErrPermissionDenied) {
			t.Errorf("service %q: got %v, want a denial", service, err)
		}
	}
}

// An agent asks to add a check that has replaced or joined others while the token of their service is refused.
func TestResultAddsABareCheckOnRequest(t *testing.T) {
	for name, tc := range map[string]struct {
		node, id, service, rules string
		isAdded                  bool
	}{
		"a new check":              {"n1", "new", "web", nodeWrite, true},
		"a new check of the node":  {"n1", "new", "", nodeWrite, true},
		"a check that has moved":   {"n1", "alive", "", nodeWrite, true},
		"without node:write":       {"n1", "new", "web", both, false},
		"on another node":          {"n2", "new", "web", nodeWrite, false},
		"for a missing service":    {"n1", "new", "missing", nodeWrite, false},
		"without an ID":            {"n1", "", "web", nodeWrite, false},
		"with a maintenance ID":    {"n1", wire.ServiceMaintPrefix + "web", "web", nodeWrite, false},
		"with that ID in capitals": {"n1", "_NODE_MAINTENANCE", "", nodeWrite, false},
	} {
		e, r, _ := withCheck(t)
		req := &wire.CheckResultRequest{Node: tc.node, CheckID: tc.id, ServiceID: tc.service, Status: wire.HealthWarning, Output: "slow", AddAs: "New"}
		req.Token = servertest.GiveToken(t, r, "agent", tc.rules)
		err := e.Call(servertest.Context(t), "Catalog.SetCheckResult", req, nil)
		got := checkOfN1(r.FSM.State(), tc.id)
		isAdded := got.Name == "New" && got.ServiceID == tc.service && got.Status == req.Status && got.Output == req.Output && got.Type == ""
		if isAdded != tc.isAdded || (err == nil) != tc.isAdded {
			t.Errorf("%s: got %+v and the error %v", name, got, err)
		}
	}
}

// As in Consul, a caller who may write the service replaces the whole check.
func TestServiceWriteReplacesTheCheck(t *testing.T) {
	for _, way := range []string{"Catalog.Register", "Txn.Apply"} {
		e, r, stored := withCheck(t)
		token := servertest.GiveToken(t, r, "owner", nodeWrite+serviceWrite)
		err := waysToSetACheck[way](t, e, token, wire.HealthCheck{Node: "n1", CheckID: "alive", ServiceID: "web", RaftIndex: stored.RaftIndex})
		if got := checkOfN1(r.FSM.State(), "alive"); err != nil || got.Notes != "" {
			t.Errorf("%s: got %+v, %v", way, got, err)
		}
	}
}
