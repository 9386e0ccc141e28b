package data_test

import (
	"fmt"
	"slices"
	"testing"

	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

func TestFailing(t *testing.T) {
	e, _ := servertest.Alone(t)
	fill(t, e) // web on n1, n2 and n3, and db on n3
	check := func(node, service, status string) {
		servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", &wire.RegisterRequest{
			Node: node, SkipNodeUpdate: true, Check: &wire.HealthCheck{CheckID: "of " + service, ServiceID: service, Status: status},
		})
	}
	failing := func(filter string) (out []string) {
		r := servertest.AnswerTo[wire.IndexedFailing](t, e, "Health.Failing", &wire.DCSpecificRequest{QueryOptions: wire.QueryOptions{Filter: filter}})
		for _, n := range r.Nodes {
			out = append(out, fmt.Sprint(n.Node, " ", n.Status, " ", n.Services))
		}
		for _, s := range r.Services {
			out = append(out, fmt.Sprintf("%s %s %d of %d", s.Service, s.Status, s.Failing, s.Instances))
		}
		if r.Nodes == nil || r.Services == nil || r.Index < 1 || r.NodesNotRead > 0 {
			t.Errorf("%+v", r)
		}
		return out
	}
	if got := failing(""); got != nil {
		t.Errorf("if all is well: %q", got)
	}
	check("n1", "web", wire.HealthWarning)
	check("n3", "", wire.HealthCritical)
	check("n2", "", wire.HealthPassing)
	if got, want := fmt.Sprintf("%q", failing("")), `["n3 critical [db web]" "db critical 1 of 1" "web critical 2 of 3"]`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if got, want := fmt.Sprintf("%q", failing("Node == n1")), `["web warning 2 of 3"]`; got != want {
		t.Errorf("with a filter: got %s, want %s", got, want)
	}
	servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", &wire.RegisterRequest{
		Node: "n3", SkipNodeUpdate: true, Check: &wire.HealthCheck{CheckID: wire.NodeMaint, Status: wire.HealthCritical},
	})
	for _, s := range servertest.AnswerTo[wire.IndexedFailing](t, e, "Health.Failing", &wire.DCSpecificRequest{}).Services {
		if s.Maintenance != 1 || slices.ContainsFunc(s.Checks, func(c wire.FailingCheck) bool { return c.Maintenance != (c.Node == "n3") }) {
			t.Errorf("with n3 in maintenance mode: %+v", s)
		}
	}
}
