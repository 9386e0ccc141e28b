package data_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

func TestFilter(t *testing.T) {
	e, _ := servertest.Alone(t)
	fill(t, e)
	servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", &wire.RegisterRequest{
		Node: "n2", SkipNodeUpdate: true, Service: &wire.NodeService{
			Service: "web", Port: 8080, Meta: map[string]string{"v": "2"}, Tags: []string{"t2"},
			TaggedAddresses: map[string]wire.ServiceAddress{"lan": {Address: "10.0.0.2", Port: 81}},
		},
	})
	for expr, want := range map[string]string{
		`Service.Port == 80`:                                         "n1 n3",
		`Service.Port != 80`:                                         "n2",
		`Node.Node == n1 or Node.Node == "n2"`:                       "n1 n2",
		`not (Node.Meta.rack == n1)`:                                 "n2 n3",
		`Node.Meta["rack"] matches "n[12]"`:                          "n1 n2",
		`"t1" in Service.Tags`:                                       "n1",
		`Service.Tags contains t3`:                                   "n3",
		`common not in Service.Tags`:                                 "n2",
		`Service.Meta.v == 2`:                                        "n2",
		`Service.Meta.none == ""`:                                    "",
		`Service.Meta.none is empty`:                                 "n1 n2 n3",
		`Service.Meta contains v`:                                    "n1 n2 n3",
		`Service.TaggedAddresses.lan.Port == 81`:                     "n2",
		`Service.TaggedAddresses.lan.Address != ""`:                  "n1 n2 n3",
		`Service.TaggedAddresses is empty`:                           "n1 n3",
		`Service.Locality.Region == x`:                               "",
		`Service.Weights.Passing == 1`:                               "n1 n2 n3",
		`any Checks as c { c.Status == passing }`:                    "n1 n2 n3",
		`any Service.Tags as tag { tag == t1 }`:                      "n1",
		`all Node.Meta as k, v { v matches "^n[13]$" }`:              "n1 n3",
		`Checks is not empty and Service.EnableTagOverride == false`: "n1 n2 n3",
	} {
		req := &wire.ServiceSpecificRequest{ServiceName: "web", QueryOptions: wire.QueryOptions{Filter: expr}}
		var got wire.IndexedCheckServiceNodes
		if err := e.Call(servertest.Context(t), "Health.ServiceNodes", req, &got); err != nil {
			t.Errorf("%s: %v", expr, err)
		} else if names := nodesOf(got); names != want {
			t.Errorf("%s: %q, want %q", expr, names, want)
		}
	}
}

// An invalid filter is an error even if there is nothing to filter.
func TestFilterRefusesBadInput(t *testing.T) {
	e, _ := servertest.Alone(t)
	for _, full := range []bool{false, true} {
		if full {
			fill(t, e)
		}
		for _, expr := range []string{
			`Service.Port`, `==`, `Service.Port == `, `(Node.Node == n1`, `Node.Node = n1`,
			`Nothing == 1`, `Service.Nothing == 1`, `Node.Node.Deeper == 1`, `RaftIndex == 1`,
			`Service.Port == eighty`, `Service.EnableTagOverride == maybe`, `Service.Port is empty`, `"x" in Service.Port`,
			`Node.Node matches "["`, `Service.Port matches "8."`, `Service == 1`, `Checks contains x`,
			`any Service.Port as x { x == 1 }`, `any Nothing as x { x == 1 }`, `any Checks as c { c.Nothing == 1 }`,
			`any Service.Tags as a { any Service.Tags as b { a == b } }`,
			strings.Repeat("(", 60) + `Node.Node == n1`,
			strings.Repeat("(", 400) + `Node.Node == n1` + strings.Repeat(")", 400),
			`Node.Node == "` + strings.Repeat("x", filter.MaxLength) + `"`,
		} {
			req := &wire.ServiceSpecificRequest{ServiceName: "web", QueryOptions: wire.QueryOptions{Filter: expr}}
			err := e.Call(servertest.Context(t), "Health.ServiceNodes", req, nil)
			if err == nil || !strings.HasPrefix(err.Error(), "Failed to create boolean expression evaluator: ") {
				t.Errorf("%.80s: %v", expr, err)
			}
		}
	}
}

func TestFilterOnEveryList(t *testing.T) {
	e, _ := servertest.Alone(t)
	fill(t, e)
	o := func(expr string) wire.QueryOptions { return wire.QueryOptions{Filter: expr} }
	dc := func(expr string) *wire.DCSpecificRequest { return &wire.DCSpecificRequest{QueryOptions: o(expr)} }
	n3 := func(expr string) *wire.NodeSpecificRequest {
		return &wire.NodeSpecificRequest{Node: "n3", QueryOptions: o(expr)}
	}
	web := func(expr string) *wire.ServiceSpecificRequest {
		return &wire.ServiceSpecificRequest{ServiceName: "web", QueryOptions: o(expr)}
	}
	if got := servertest.AnswerTo[wire.IndexedNodes](t, e, "Catalog.ListNodes", dc(`Meta.rack == n2`)); len(got.Nodes) != 1 || got.Nodes[0].Node != "n2" {
		t.Errorf("nodes: %+v", got.Nodes)
	}
	got := servertest.AnswerTo[wire.IndexedServices](t, e, "Catalog.ListServices", dc(`ServicePort == 80 and NodeMeta.rack != n1`))
	if len(got.Services) != 1 || !slices.Equal(got.Services["web"], []string{"common", "t2", "t3"}) {
		t.Errorf("services: %+v", got.Services)
	}
	if got := servertest.AnswerTo[wire.IndexedServiceNodes](t, e, "Catalog.ServiceNodes", web(`"t3" in ServiceTags`)); len(got.ServiceNodes) != 1 {
		t.Errorf("service: %+v", got.ServiceNodes)
	}
	if got := servertest.AnswerTo[wire.IndexedNodeServices](t, e, "Catalog.NodeServices", n3(`Port == 5432`)); len(got.NodeServices.Services) != 1 {
		t.Errorf("node: %+v", got.NodeServices)
	}
	if got := servertest.AnswerTo[wire.IndexedNodeServiceList](t, e, "Catalog.NodeServiceList", n3(`Service == web`)); len(got.NodeServices.Services) != 1 {
		t.Errorf("node-services: %+v", got.NodeServices)
	}
	for method, req := range map[string]any{
		"Health.NodeChecks": n3(`ServiceName == web`), "Health.ServiceChecks": web(`Node == n3`),
		"Health.ChecksInState": &wire.ChecksInStateRequest{State: "passing", QueryOptions: o(`Node == n3`)},
	} {
		if got := servertest.AnswerTo[wire.IndexedHealthChecks](t, e, method, req); len(got.HealthChecks) != 1 {
			t.Errorf("%s: %+v", method, got.HealthChecks)
		}
	}
	if got := servertest.AnswerTo[wire.IndexedNodeDump](t, e, "Internal.NodeDump", dc(`Node == n1`)); len(got.Dump) != 1 {
		t.Errorf("dump: %+v", got.Dump)
	}
	dump := &wire.ServiceDumpRequest{QueryOptions: o(`Service.Service == db`)}
	if got := servertest.AnswerTo[wire.IndexedCheckServiceNodes](t, e, "Internal.ServiceDump", dump); len(got.Nodes) != 1 {
		t.Errorf("service dump: %+v", got.Nodes)
	}
}

// Consul does not filter the reply about one node, so the filter of another list does no harm there.
func TestFilterThatConsulIgnores(t *testing.T) {
	e, _ := servertest.Alone(t)
	fill(t, e)
	for expr, want := range map[string]int{`Node == n1`: 1, `Node == n2`: 0, `ServicePort == 1`: 1} {
		req := &wire.NodeSpecificRequest{Node: "n1", QueryOptions: wire.QueryOptions{Filter: expr}}
		if got := servertest.AnswerTo[wire.IndexedNodeDump](t, e, "Internal.NodeInfo", req); len(got.Dump) != want {
			t.Errorf("%s: %d nodes, want %d", expr, len(got.Dump), want)
		}
	}
}

func BenchmarkFilter(b *testing.B) {
	e, _ := servertest.Alone(b)
	for i := range 50 {
		servertest.Register(b, e, fmt.Sprintf("n%d", i), "web", "common")
	}
	req := &wire.ServiceSpecificRequest{ServiceName: "web", QueryOptions: wire.QueryOptions{Filter: `Node.Meta.rack == n7 and "common" in Service.Tags`}}
	for b.Loop() {
		var reply wire.IndexedCheckServiceNodes
		if err := e.Call(b.Context(), "Health.ServiceNodes", req, &reply); err != nil || len(reply.Nodes) != 1 {
			b.Fatal(err, len(reply.Nodes))
		}
	}
}
