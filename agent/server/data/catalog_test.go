package data_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"lictor/agent/server"
	"lictor/agent/server/servertest"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
)

func TestRegisterRefusesBadInput(t *testing.T) {
	e, r := servertest.Alone(t)
	web := &wire.NodeService{Service: "web"}
	for name, row := range map[string]struct {
		req  wire.RegisterRequest
		want string
	}{
		"nothing":           {wire.RegisterRequest{}, "Must provide node"},
		"no address":        {wire.RegisterRequest{Node: "n"}, "Must provide address if SkipNodeUpdate is not set"},
		"short ID":          {wire.RegisterRequest{Node: "n", Address: "x", ID: "123"}, "Bad node ID: uuid string is wrong length"},
		"service ID only":   {wire.RegisterRequest{Node: "n", Address: "x", Service: &wire.NodeService{ID: "w"}}, "Must provide service name (Service.Service) when service ID is provided"},
		"empty service":     {wire.RegisterRequest{Node: "n", Address: "x", Service: &wire.NodeService{}}, "Must provide service name (Service.Service) when service ID is provided"},
		"check of nothing":  {wire.RegisterRequest{Node: "n", Address: "x", Check: &wire.HealthCheck{}}, "Must provide check name or ID (Check.CheckID)"},
		"check of another":  {wire.RegisterRequest{Node: "n", Address: "x", Check: &wire.HealthCheck{Node: "m", CheckID: "c"}}, `check "c" is of node "m", and is registered for node "n"`},
		"NUL in a node":     {wire.RegisterRequest{Node: "n\x00m", Address: "x"}, "Invalid Node: it must not contain control characters"},
		"NUL in a service":  {wire.RegisterRequest{Node: "n", Address: "x", Service: &wire.NodeService{Service: "w\x00"}}, "Invalid Service.Service: it must not contain control characters"},
		"NUL in an ID":      {wire.RegisterRequest{Node: "n", Address: "x", Service: &wire.NodeService{Service: "w", ID: "\x00"}}, "Invalid Service.ID: it must not contain control characters"},
		"NUL in a check":    {wire.RegisterRequest{Node: "n", Address: "x", Checks: []*wire.HealthCheck{nil, {CheckID: "\x7f"}}}, "Invalid Check.CheckID: it must not contain control characters"},
		"ESC in its label":  {wire.RegisterRequest{Node: "n", Address: "x", Check: &wire.HealthCheck{CheckID: "c", ServiceName: "\x1b"}}, "Invalid Check.ServiceName: it must not contain control characters"},
		"NUL in its target": {wire.RegisterRequest{Node: "n", Address: "x", Service: web, Check: &wire.HealthCheck{CheckID: "c", ServiceID: "\n"}}, "Invalid Check.ServiceID: it must not contain control characters"},
	} {
		t.Run(name, func(t *testing.T) { servertest.Refused(t, e, "Catalog.Register", &row.req, row.want) })
	}
	servertest.Refused(t, e, "Catalog.Deregister", &wire.DeregisterRequest{}, "Must provide node")
	r.Locked(func() {
		if r.Applies != 0 {
			t.Errorf("%d entries were written", r.Applies)
		}
	})
}

// The DNS server needs to know whether a name is above those of nodes.
func TestUnknownNodeTellsNodesBelow(t *testing.T) {
	e, _ := servertest.Alone(t)
	for _, name := range []string{"a.Example.com", "b.example.com", "example", "com"} {
		servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", &wire.RegisterRequest{Node: name, Address: "10.0.0.1"})
	}
	for name, want := range map[string][]string{"example.com": {"a.Example.com", "b.example.com"}, "EXAMPLE.com": {"a.Example.com", "b.example.com"}, "xample.com": nil, "com": nil, "a": nil} {
		got := servertest.AnswerTo[wire.IndexedNodeServices](t, e, "Catalog.NodeServices", &wire.NodeSpecificRequest{Node: name})
		if !slices.Equal(got.Below, want) {
			t.Errorf("below %s: %q, want %q", name, got.Below, want)
		}
	}
}

func TestReadsRefuseNames(t *testing.T) {
	e, _ := servertest.Alone(t)
	for method, want := range map[string]string{
		"Catalog.NodeServices": "Must provide node", "Catalog.NodeServiceList": "Must provide node", "Health.NodeChecks": "Must provide node",
		"Internal.NodeInfo": "Must provide node", "Session.NodeSessions": "Must provide node", "Coordinate.Node": "Must provide node",
	} {
		servertest.Refused(t, e, method, &wire.NodeSpecificRequest{}, want)
	}
	for _, method := range []string{"Catalog.ServiceNodes", "Health.ServiceNodes", "Health.ServiceChecks"} {
		servertest.Refused(t, e, method, &wire.ServiceSpecificRequest{}, "Must provide service name")
	}
	servertest.Refused(t, e, "Health.ChecksInState", &wire.ChecksInStateRequest{}, "Must provide check state")
}

func TestRegisterFillsIn(t *testing.T) {
	e, _ := servertest.Alone(t)
	servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", &wire.RegisterRequest{
		Node: "n1", Address: "10.0.0.1",
		Service: &wire.NodeService{Service: "web", Tags: []string{"v1"}},
		Check:   &wire.HealthCheck{Name: "alive", ServiceID: "web"},
		Checks:  []*wire.HealthCheck{{CheckID: "disk", Name: "disk", Status: wire.HealthPassing}},
	})
	got := servertest.AnswerTo[wire.IndexedCheckServiceNodes](t, e, "Health.ServiceNodes", &wire.ServiceSpecificRequest{ServiceName: "web"})
	if len(got.Nodes) != 1 {
		t.Fatalf("got %+v", got)
	}
	in := got.Nodes[0]
	if in.Node.Datacenter != "dc1" {
		t.Errorf("node %+v, want it in the datacenter of the server", in.Node)
	}
	if in.Service.ID != "web" || in.Service.Weights == nil || in.Service.Weights.Passing != 1 || in.Service.Weights.Warning != 1 {
		t.Errorf("service %+v", in.Service)
	}
	status := map[string]string{}
	for _, c := range in.Checks {
		status[c.CheckID] = c.Node + " " + c.ServiceName + " " + c.Status
	}
	if want := map[string]string{"alive": "n1 web critical", "disk": "n1  passing"}; !maps.Equal(status, want) {
		t.Errorf("checks %v, want %v", status, want)
	}

	servertest.AnswerTo[wire.Empty](t, e, "Catalog.Deregister", &wire.DeregisterRequest{Node: "n1", ServiceID: "web"})
	servertest.AnswerTo[wire.Empty](t, e, "Catalog.Deregister", &wire.DeregisterRequest{Node: "nobody"})
	got = servertest.AnswerTo[wire.IndexedCheckServiceNodes](t, e, "Health.ServiceNodes", &wire.ServiceSpecificRequest{ServiceName: "web"})
	if got.Nodes == nil || len(got.Nodes) != 0 {
		t.Errorf("got %#v, want an empty list", got.Nodes)
	}
}

func TestReadsOfNothing(t *testing.T) {
	e, _ := servertest.Alone(t)
	svc, onNode := &wire.ServiceSpecificRequest{ServiceName: "x"}, &wire.NodeSpecificRequest{Node: "x"}
	if got := servertest.AnswerTo[wire.IndexedNodes](t, e, "Catalog.ListNodes", &wire.DCSpecificRequest{}); got.Nodes == nil || got.Index != 1 {
		t.Errorf("ListNodes: %+v", got)
	}
	if got := servertest.AnswerTo[wire.IndexedServices](t, e, "Catalog.ListServices", &wire.DCSpecificRequest{}); got.Services == nil || got.Index != 1 {
		t.Errorf("ListServices: %+v", got)
	}
	if got := servertest.AnswerTo[wire.IndexedServiceNodes](t, e, "Catalog.ServiceNodes", svc); got.ServiceNodes == nil || got.Index != 1 {
		t.Errorf("ServiceNodes: %+v", got)
	}
	if got := servertest.AnswerTo[wire.IndexedNodeServices](t, e, "Catalog.NodeServices", onNode); got.NodeServices != nil || got.Index != 1 {
		t.Errorf("NodeServices: %+v", got)
	}
	if got := servertest.AnswerTo[wire.IndexedNodeServiceList](t, e, "Catalog.NodeServiceList", onNode); got.NodeServices.Node != nil || got.Index != 1 {
		t.Errorf("NodeServiceList: %+v", got)
	}
	if got := servertest.AnswerTo[wire.IndexedHealthChecks](t, e, "Health.NodeChecks", onNode); got.HealthChecks == nil || got.Index != 1 {
		t.Errorf("NodeChecks: %+v", got)
	}
	if got := servertest.AnswerTo[wire.IndexedSessions](t, e, "Session.List", &wire.SessionSpecificRequest{}); got.Sessions == nil || got.Index != 1 {
		t.Errorf("Session.List: %+v", got)
	}
	if got := servertest.AnswerTo[[]string](t, e, "Catalog.ListDatacenters", &wire.DatacentersRequest{}); !slices.Equal(got, []string{"dc1"}) {
		t.Errorf("ListDatacenters: %v", got)
	}
}

func TestOnlyReachableDatacenters(t *testing.T) {
	t.Parallel()
	r, router := servertest.OnlyLeader(t)
	e := servertest.New(r, router, nil, servertest.Options{Datacenter: "dc1"})
	router.SetServers("dc2", nil) // gossip has only failed servers there
	router.SetServers("dc3", []rpcclient.Target{{Datacenter: "dc3", Name: "far", Addr: "127.0.0.1:1"}})
	for only, want := range map[bool][]string{false: {"dc1", "dc2", "dc3"}, true: {"dc1", "dc3"}} {
		req := &wire.DatacentersRequest{OnlyReachable: only}
		if got := servertest.AnswerTo[[]string](t, e, "Catalog.ListDatacenters", req); !slices.Equal(got, want) {
			t.Errorf("with OnlyReachable=%t: %v, want %v", only, got, want)
		}
	}
}

// fill registers web on n1 to n3, with a different tag on each node, and db on n3.
func fill(t testing.TB, e *server.Methods) {
	t.Helper()
	servertest.Register(t, e, "n1", "web", "common", "t1")
	servertest.Register(t, e, "n2", "web", "common", "t2")
	servertest.Register(t, e, "n3", "web", "common", "t3")
	servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", &wire.RegisterRequest{
		Node: "n3", SkipNodeUpdate: true, Service: &wire.NodeService{Service: "db", Address: "10.9.9.9", Port: 5432},
	})
}

func nodesOf(got wire.IndexedCheckServiceNodes) string {
	var names []string
	for _, n := range got.Nodes {
		names = append(names, n.Node.Node)
	}
	return strings.Join(names, " ")
}

func TestServiceQueries(t *testing.T) {
	e, _ := servertest.Alone(t)
	fill(t, e)
	for name, row := range map[string]struct {
		req  wire.ServiceSpecificRequest
		want string
	}{
		"all":            {wire.ServiceSpecificRequest{}, "n1 n2 n3"},
		"tags":           {wire.ServiceSpecificRequest{ServiceTags: []string{"common", "t2"}, TagFilter: true}, "n2"},
		"tag of old":     {wire.ServiceSpecificRequest{ServiceTag: "t3", TagFilter: true}, "n3"},
		"tags not asked": {wire.ServiceSpecificRequest{ServiceTags: []string{"t2"}}, "n1 n2 n3"},
		"meta":           {wire.ServiceSpecificRequest{NodeMetaFilters: map[string]string{"rack": "n1"}}, "n1"},
		"mesh":           {wire.ServiceSpecificRequest{Connect: true}, ""},
		"ingress":        {wire.ServiceSpecificRequest{Ingress: true}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			row.req.ServiceName = "web"
			if got := nodesOf(servertest.AnswerTo[wire.IndexedCheckServiceNodes](t, e, "Health.ServiceNodes", &row.req)); got != row.want {
				t.Errorf("health: %q, want %q", got, row.want)
			}
			var names []string
			for _, n := range servertest.AnswerTo[wire.IndexedServiceNodes](t, e, "Catalog.ServiceNodes", &row.req).ServiceNodes {
				names = append(names, n.Node)
			}
			if got := strings.Join(names, " "); got != row.want {
				t.Errorf("catalog: %q, want %q", got, row.want)
			}
		})
	}
	byAddr := servertest.AnswerTo[wire.IndexedServiceNodes](t, e, "Catalog.ServiceNodes", &wire.ServiceSpecificRequest{ServiceAddress: "10.9.9.9"})
	if len(byAddr.ServiceNodes) != 1 || byAddr.ServiceNodes[0].ServiceName != "db" || byAddr.ServiceNodes[0].Node != "n3" {
		t.Errorf("by address: %+v", byAddr.ServiceNodes)
	}
	for addr, want := range map[string]string{"10.9.9.9": " db", "::ffff:10.9.9.9": " db", "10.9.9.8": ""} {
		got := servertest.AnswerTo[wire.AddressOwners](t, e, "Catalog.AddressOwners", &wire.ServiceSpecificRequest{ServiceAddress: addr})
		if strings.Join(append([]string{got.Node}, got.Services...), " ") != want {
			t.Errorf("who has %s: %+v", addr, got)
		}
	}
	servertest.Refused(t, e, "Catalog.AddressOwners", &wire.ServiceSpecificRequest{ServiceAddress: "here"}, "Must provide an IP address")
	list := servertest.AnswerTo[wire.IndexedServiceList](t, e, "Catalog.ServiceList", &wire.DCSpecificRequest{})
	if !slices.Equal(list.Services, []wire.ServiceName{{Name: "db"}, {Name: "web"}}) {
		t.Errorf("services: %+v", list.Services)
	}
	onNode := servertest.AnswerTo[wire.IndexedNodeServiceList](t, e, "Catalog.NodeServiceList", &wire.NodeSpecificRequest{Node: "n3"})
	if got := onNode.NodeServices; got.Node.Node != "n3" || len(got.Services) != 2 || got.Services[0].ID != "db" {
		t.Errorf("services of n3: %+v", got)
	}
	dump := servertest.AnswerTo[wire.IndexedCheckServiceNodes](t, e, "Internal.ServiceDump", &wire.ServiceDumpRequest{})
	if len(dump.Nodes) != 4 {
		t.Errorf("dump of %d instances, want 4", len(dump.Nodes))
	}
	if got := servertest.AnswerTo[wire.CatalogOverview](t, e, "Internal.CatalogOverview", &wire.DCSpecificRequest{}); len(got.Services) == 0 || got.Index == 0 {
		t.Errorf("overview: %+v", got)
	}
	if got := servertest.AnswerTo[wire.IndexedNodeDump](t, e, "Internal.NodeInfo", &wire.NodeSpecificRequest{Node: "n3"}); len(got.Dump) != 1 || len(got.Dump[0].Services) != 2 {
		t.Errorf("node info: %+v", got)
	}
	usage := servertest.AnswerTo[wire.UsageResponse](t, e, "Operator.Usage", &wire.UsageRequest{}).Usage["dc1"]
	if usage.Services != 2 || usage.ServiceInstances != 4 || usage.Nodes != 3 {
		t.Errorf("usage: %+v", usage)
	}
}

// The nearest nodes come first. Those without a known distance come last, in their old
// order.
func TestNear(t *testing.T) {
	e, r := servertest.Alone(t)
	fill(t, e)
	servertest.Register(t, e, "n4", "web")
	servertest.Place(t, r, map[string]float64{"n1": 0.3, "n2": 0.1, "n3": 0.2})
	for name, row := range map[string]struct {
		src  wire.QuerySource
		want string
	}{
		"no source":          {wire.QuerySource{}, "n1 n2 n3 n4"},
		"from n1":            {wire.QuerySource{Node: "n1", Datacenter: "dc1"}, "n1 n3 n2 n4"},
		"from n2":            {wire.QuerySource{Node: "n2"}, "n2 n3 n1 n4"},
		"no coordinate":      {wire.QuerySource{Node: "n4"}, "n4 n1 n2 n3"},
		"unknown":            {wire.QuerySource{Node: "n9"}, "n1 n2 n3 n4"},
		"from another place": {wire.QuerySource{Node: "n2", Datacenter: "dc2"}, "n1 n2 n3 n4"},
	} {
		t.Run(name, func(t *testing.T) {
			req := &wire.ServiceSpecificRequest{ServiceName: "web", Source: row.src}
			for range 2 { // the second call fails if the first one has sorted shared data
				if got := nodesOf(servertest.AnswerTo[wire.IndexedCheckServiceNodes](t, e, "Health.ServiceNodes", req)); got != row.want {
					t.Errorf("got %q, want %q", got, row.want)
				}
			}
			var checks []string
			for _, c := range servertest.AnswerTo[wire.IndexedHealthChecks](t, e, "Health.ServiceChecks", req).HealthChecks {
				checks = append(checks, c.Node)
			}
			if got := strings.Join(checks, " "); got != row.want {
				t.Errorf("checks: %q, want %q", got, row.want)
			}
			var nodes []string
			for _, n := range servertest.AnswerTo[wire.IndexedNodes](t, e, "Catalog.ListNodes", &wire.DCSpecificRequest{Source: row.src}).Nodes {
				nodes = append(nodes, n.Node)
			}
			if got := strings.Join(nodes, " "); got != row.want {
				t.Errorf("nodes: %q, want %q", got, row.want)
			}
		})
	}
}

// An empty list in a check is a change only if all servers see it so.
func TestExactChecksNeedAllServers(t *testing.T) {
	t.Parallel()
	_, nodes := servertest.StartCluster(t, "a")
	n := nodes[0]
	for tag, wantChange := range map[string]bool{"": false, "1": true} {
		other := servertest.ServerMember("b", "b", "10.0.0.2:8300")
		other.Tags["lictor_chk"] = tag
		n.Raft.See(other)
		node := "n" + tag
		plain, empty := wire.HealthCheck{Node: node, CheckID: "c"}, wire.HealthCheck{Node: node, CheckID: "c", ServiceTags: []string{}}
		write := func(method string, req any) uint64 {
			if err := n.Methods.Call(t.Context(), method, req, nil); err != nil {
				t.Fatal(err)
			}
			return n.Raft.FSM.State().ChecksWithID(node, "c")[0].ModifyIndex
		}
		for method, req := range map[string]any{ // the caller cannot choose the rule
			"Catalog.Register": &wire.RegisterRequest{Node: node, SkipNodeUpdate: true, Check: &empty, ExactChecks: !wantChange},
			"Txn.Apply":        &wire.TxnRequest{Ops: []*wire.TxnOp{{Check: &wire.TxnCheckOp{Verb: wire.VerbSet, Check: empty, Exact: !wantChange}}}},
		} {
			before := write("Catalog.Register", &wire.RegisterRequest{Node: node, Address: "10.0.0.9", Check: &plain})
			if after := write(method, req); (after > before) != wantChange {
				t.Errorf("%s, the other server announces %q: index %d, then %d", method, tag, before, after)
			}
		}
	}
}
