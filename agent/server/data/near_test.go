package data_test

import (
	"math"
	"strings"
	"testing"

	"github.com/hashicorp/serf/coordinate"

	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

func TestCoordinates(t *testing.T) {
	e, r := servertest.Alone(t)
	servertest.Register(t, e, "n1", "")
	good := func() *coordinate.Coordinate { return coordinate.NewCoordinate(coordinate.DefaultConfig()) }
	nan, short := good(), good()
	nan.Vec[3] = math.NaN()
	short.Vec = short.Vec[:3]
	const invalid = "invalid coordinate (Coord): it must have 8 dimensions, and no value that is NaN or infinite"
	for want, req := range map[string]*wire.CoordinateUpdateRequest{
		"Must provide node":               {Coord: good()},
		"Must provide coordinate (Coord)": {Node: "n1"},
		"Node, Segment and Partition of a coordinate are too long: at most 4096 bytes are allowed": {Node: "n1", Segment: strings.Repeat("x", 4<<10), Coord: good()},
		invalid: {Node: "n1", Coord: nan},
		"Invalid Node: it must not contain control characters": {Node: "\x00", Coord: good()},
	} {
		servertest.Refused(t, e, "Coordinate.Update", req, want)
	}
	servertest.Refused(t, e, "Coordinate.Update", &wire.CoordinateUpdateRequest{Node: "n1", Coord: short}, invalid)
	servertest.AnswerTo[wire.Empty](t, e, "Coordinate.Update", &wire.CoordinateUpdateRequest{Node: "n1", Coord: good()})
	r.Locked(func() {
		if len(r.Coordinates) != 1 || r.Coordinates[0].Node != "n1" {
			t.Errorf("queued: %+v", r.Coordinates)
		}
	})
	servertest.Place(t, r, map[string]float64{"n1": 1})
	if got := servertest.AnswerTo[wire.IndexedCoordinates](t, e, "Coordinate.ListNodes", &wire.DCSpecificRequest{}); len(got.Coordinates) != 1 {
		t.Errorf("nodes: %+v", got)
	}
	if got := servertest.AnswerTo[wire.IndexedCoordinates](t, e, "Coordinate.Node", &wire.NodeSpecificRequest{Node: "n1"}); len(got.Coordinates) != 1 {
		t.Errorf("n1: %+v", got)
	}
	if got := servertest.AnswerTo[wire.IndexedCoordinates](t, e, "Coordinate.Node", &wire.NodeSpecificRequest{Node: "n9"}); len(got.Coordinates) != 0 || got.Index == 0 {
		t.Errorf("n9: %+v", got)
	}
	dcs := servertest.AnswerTo[[]wire.DatacenterMap](t, e, "Coordinate.ListDatacenters", wire.Empty{})
	if len(dcs) != 1 || dcs[0].Datacenter != "dc1" || dcs[0].AreaID != "wan" || dcs[0].Coordinates == nil {
		t.Errorf("datacenters: %+v", dcs)
	}
}

// A node that has just joined has no coordinate.
func TestSourceWithoutCoordinateIsNearest(t *testing.T) {
	e, _ := servertest.Alone(t)
	for _, node := range []string{"n1", "n2", "n3"} {
		servertest.Register(t, e, node, "web")
	}
	servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", &wire.RegisterRequest{
		Node: "own", Address: "192.0.2.9", Service: &wire.NodeService{Service: "web"},
		Check: &wire.HealthCheck{Name: "alive", ServiceID: "web", Status: wire.HealthPassing},
	})
	own := wire.QuerySource{Datacenter: "dc1", Node: "own"}
	web, inState := &wire.ServiceSpecificRequest{ServiceName: "web", Source: own}, &wire.ChecksInStateRequest{State: "any", Source: own}
	for list, first := range map[string]string{
		"nodes":   servertest.AnswerTo[wire.IndexedNodes](t, e, "Catalog.ListNodes", &wire.DCSpecificRequest{Source: own}).Nodes[0].Node,
		"catalog": servertest.AnswerTo[wire.IndexedServiceNodes](t, e, "Catalog.ServiceNodes", web).ServiceNodes[0].Node,
		"health":  servertest.AnswerTo[wire.IndexedCheckServiceNodes](t, e, "Health.ServiceNodes", web).Nodes[0].Node.Node,
		"checks":  servertest.AnswerTo[wire.IndexedHealthChecks](t, e, "Health.ServiceChecks", web).HealthChecks[0].Node,
		"state":   servertest.AnswerTo[wire.IndexedHealthChecks](t, e, "Health.ChecksInState", inState).HealthChecks[0].Node,
	} {
		if first != "own" {
			t.Errorf("%s: %s is first", list, first)
		}
	}
	unsorted := servertest.CreateQuery(t, e, wire.PreparedQuery{Name: "unsorted", Service: wire.ServiceQuery{Service: "web"}})
	for _, near := range []string{"_agent", "_ip", "OWN"} {
		query := wire.PreparedQuery{Name: "near" + near, Service: wire.ServiceQuery{Service: "web", Near: near}}
		sorted := servertest.CreateQuery(t, e, query)
		for id, parameter := range map[string]string{sorted: "", unsorted: near} {
			source := wire.QuerySource{Node: parameter, Ip: "192.0.2.9"}
			for range 10 { // a query shuffles its instances
				got := execute(t, e, wire.PreparedQueryExecuteRequest{QueryIDOrName: id, Agent: own, Source: source, Limit: 1})
				if first := got.Nodes[0].Node.Node; first != "own" {
					t.Fatalf("near %s, with the parameter %q: %s is first", near, parameter, first)
				}
			}
		}
	}
}
