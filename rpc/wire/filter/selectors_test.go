package filter_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

var instances = []wire.CheckServiceNode{
	{
		Node: &wire.Node{Node: "full", Locality: &wire.Locality{Zone: "a"}, RaftIndex: wire.RaftIndex{CreateIndex: 7}},
		Service: &wire.NodeService{
			Tags: []string{"v1", "eu"}, Meta: map[string]string{"v": "1"},
			TaggedAddresses: map[string]wire.ServiceAddress{"wan": {Address: "192.0.2.1", Port: 81}},
			MeshSettings: wire.MeshSettings{
				Connect: &wire.ConnectSettings{Native: true},
				Ports:   []wire.ServicePort{{Name: "http", Port: 80, Default: true}, {Name: "admin", Port: 82}},
			},
		},
		Checks: []*wire.HealthCheck{{Name: "disk", Status: "passing"}, {Name: "page", Status: "warning", ServiceTags: []string{"v1"}}},
	},
	{
		Node:    &wire.Node{Node: "good"},
		Service: &wire.NodeService{Port: 90, Tags: []string{"v1"}, Meta: map[string]string{"v": "2"}},
		Checks:  []*wire.HealthCheck{{Name: "page", Status: "passing", ServiceTags: []string{"v1"}}},
	},
	{Node: &wire.Node{Node: "bare"}, Service: &wire.NodeService{}},
}

// wantNodes applies each expression to instances, and compares the names of the nodes that remain.
func wantNodes(t *testing.T, rows map[string]string) {
	t.Helper()
	for expr, want := range rows {
		kept, err := filter.List(expr, instances)
		var names []string
		for _, instance := range kept {
			names = append(names, instance.Node.Node)
		}
		if got := strings.Join(names, " "); err != nil || got != want {
			t.Errorf("%s: got %q, want %q; %v", expr, got, want, err)
		}
	}
}

func TestAnyElementOfAListMayFit(t *testing.T) {
	wantNodes(t, map[string]string{
		`Checks.Status == passing`:                         "full good",
		`Checks.Status != passing`:                         "full",
		`not Checks.Status != passing`:                     "good bare",
		`Checks.Name == disk and Checks.Status == warning`: "full",
		`Checks.Name not matches "^pa"`:                    "full",
		`v1 in Checks.ServiceTags`:                         "full good",
		`v1 not in Checks.ServiceTags`:                     "full",
		`Checks.ServiceTags is empty`:                      "full",
		`Checks is empty`:                                  "bare",
		`Service.Ports.Name == admin`:                      "full",
	})
}

func TestPortIsTheDefaultOfSeveral(t *testing.T) {
	wantNodes(t, map[string]string{`Service.Port == 80`: "full", `Service.Port == 82`: "", `Service.Port == 0`: "bare"})
}

func TestMissingKeys(t *testing.T) {
	wantNodes(t, map[string]string{
		`Service.Meta.v == ""`:                      "",
		`Service.Meta.v != 1`:                       "good bare",
		`"" in Service.Meta.v`:                      "full good",
		`Service.Meta.v not contains 1`:             "good bare",
		`Service.Meta.v matches "1"`:                "full bare",
		`Service.Meta.v not matches "1"`:            "good bare",
		`Service.TaggedAddresses.wan.Address == ""`: "",
		`Service.TaggedAddresses.wan.Port != 81`:    "good bare",
	})
}

func TestMissingBlocksHaveEmptyFields(t *testing.T) {
	wantNodes(t, map[string]string{
		`Service.Connect.Native == false`:               "good bare",
		`Service.Proxy.Upstreams is empty`:              "full good bare",
		`Node.Locality.Zone != a`:                       "good bare",
		`Node.Locality.Zone == a or Service.Port == 90`: "full good",
	})
}

func TestExpressionsThatConsulLacks(t *testing.T) {
	wantNodes(t, map[string]string{
		`any Checks as c { c.Name == disk and c.Status == warning }`:   "",
		`all Checks as c { c.Status == passing }`:                      "good bare",
		`any Checks as _, c { c.Name == page and Service.Port == 90 }`: "good",
		`any Service.Tags as i, tag { i == 1 and tag == eu }`:          "full",
		`any Service.Meta as key { key == v }`:                         "full good",
		`all Service.Meta as _, value { value == 2 }`:                  "good bare",
		`Checks.0.Name == page`:                                        "good",
		`Service.Tags.1 != us`:                                         "full",
		`Service.Tags["-1"] != us`:                                     "",
		`Service.Meta.v is empty`:                                      "bare",
		`Node.Locality is nil`:                                         "good bare",
		`Service.Tags is not nil`:                                      "full good",
		`Service.TaggedAddresses.wan is nil`:                           "good bare",
		`Node.RaftIndex.CreateIndex == 7`:                              "full",
		`Service.MeshSettings.Connect.Native == true`:                  "full",
	})
}

func TestInvalidSelectorsNeedNoElements(t *testing.T) {
	for _, expr := range []string{
		`Checks.Nothing == a`, `Service.Tags.a == a`, `Service.Proxy.Config is empty`, `Service.AI.Role == a`, `Node.CreateIndex == 7`,
		`Checks.ExposedPort == a`, `Service.Port is nil`, `"" == a`, `any Checks as c, c { c.Name == a }`,
	} {
		if _, err := filter.List(expr, instances[:0]); !errors.Is(err, wire.ErrBadFilter) {
			t.Errorf("%s: %v", expr, err)
		}
	}
	if _, err := filter.List(`CreatedAt.wall == 0`, []wire.Intention{}); !errors.Is(err, wire.ErrBadFilter) {
		t.Errorf("an unexported field: %v", err)
	}
}

func BenchmarkList(b *testing.B) {
	many := slices.Repeat(instances, 100)
	for name, expr := range map[string]string{
		"fields": `Service.Meta.v == 2 and v1 in Service.Tags`,
		"any":    `any Checks as c { c.Status == warning }`,
		"regexp": `Node.Node matches "^g"`,
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				if kept, err := filter.List(expr, many); err != nil || len(kept) != 100 {
					b.Fatal(len(kept), err)
				}
			}
		})
	}
}
