package apijson

import (
	"fmt"
	"testing"

	"lictor/rpc/wire"
)

func TestSummariesCountInstances(t *testing.T) {
	instance := func(node string, checks ...*wire.HealthCheck) wire.CheckServiceNode {
		return wire.CheckServiceNode{Node: &wire.Node{Node: node}, Service: &wire.NodeService{Service: "web"}, Checks: checks}
	}
	pass := &wire.HealthCheck{ServiceID: "web", Status: wire.HealthPassing}
	fail := func(status, since string) *wire.HealthCheck {
		return &wire.HealthCheck{ServiceID: "web", Status: status, Since: since}
	}
	list := summaries([]wire.CheckServiceNode{
		instance("n1", pass, pass), instance("n2"), instance("n3", pass, fail(wire.HealthWarning, "2026-01-01T00:00:01Z")),
		instance("n4", fail(wire.HealthCritical, "2026-01-01T00:00:03Z"), fail(wire.HealthWarning, "2026-01-01T00:00:00Z")),
		instance("n5", pass, fail(wire.HealthCritical, "2026-01-01T00:00:02Z")),
		instance("n6", &wire.HealthCheck{CheckID: wire.NodeMaint, Status: wire.HealthCritical, Since: "2026-01-01T00:00:00Z"}),
	})
	s := list[0]
	if got, want := fmt.Sprintf("%d %d %d %d %d %s", s.InstanceCount, s.InstancesPassing, s.InstancesWarning, s.InstancesCritical, s.InstancesMaintenance, s.Since), "6 2 1 3 1 2026-01-01T00:00:02Z"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}
