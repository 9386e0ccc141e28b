package data_test

import (
	"net"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/serf/coordinate"

	"lictor/agent/server"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
)

func execute(t testing.TB, e *server.Methods, req wire.PreparedQueryExecuteRequest) wire.PreparedQueryExecuteResponse {
	t.Helper()
	return servertest.AnswerTo[wire.PreparedQueryExecuteResponse](t, e, "PreparedQuery.Execute", &req)
}

// nodeNames returns the names of the nodes in an answer, in the same order.
func nodeNames(r wire.PreparedQueryExecuteResponse) []string {
	names := []string{}
	for _, n := range r.Nodes {
		names = append(names, n.Node.Node)
	}
	return names
}

func TestPreparedQueryLife(t *testing.T) {
	e, _ := servertest.Alone(t)
	id := servertest.CreateQuery(t, e, wire.PreparedQuery{Name: "geo", Token: "aaaa-secret", Service: wire.ServiceQuery{Service: "web"}})
	get := func() []*wire.PreparedQuery {
		var reply wire.IndexedPreparedQueries
		if err := e.Call(t.Context(), "PreparedQuery.Get", &wire.PreparedQuerySpecificRequest{QueryID: id}, &reply); err != nil && err != wire.ErrQueryNotFound {
			t.Fatal(err)
		}
		return reply.Queries
	}
	got := get()
	if len(got) != 1 || got[0].Name != "geo" || got[0].Token != wire.HiddenToken {
		t.Fatalf("%+v", got)
	}
	changed := *got[0]
	changed.Name = "other"
	if again := servertest.AnswerTo[string](t, e, "PreparedQuery.Apply", &wire.PreparedQueryRequest{Op: wire.QueryUpdate, Query: changed}); again != id {
		t.Errorf("%q, want %q", again, id)
	}
	if got = get(); got[0].Name != "other" || got[0].Token != wire.HiddenToken {
		t.Errorf("%+v", got[0])
	}
	if l := servertest.AnswerTo[wire.IndexedPreparedQueries](t, e, "PreparedQuery.List", &wire.DCSpecificRequest{}); len(l.Queries) != 1 || l.Index != got[0].ModifyIndex {
		t.Errorf("%+v", l)
	}
	drop := &wire.PreparedQueryRequest{Op: wire.QueryDelete, Query: wire.PreparedQuery{ID: id}}
	servertest.AnswerTo[string](t, e, "PreparedQuery.Apply", drop)
	if got = get(); len(got) != 0 {
		t.Errorf("%+v", got)
	}
	want := "Cannot modify non-existent prepared query: '" + id + "'"
	if err := e.Call(servertest.Context(t), "PreparedQuery.Apply", drop, nil); err == nil || err.Error() != want {
		t.Errorf("%v", err)
	}
}

func TestPreparedQueryMistakes(t *testing.T) {
	e, _ := servertest.Alone(t)
	servertest.CreateQuery(t, e, wire.PreparedQuery{Name: "geo", Service: wire.ServiceQuery{Service: "web"}})
	web := func(change func(*wire.PreparedQuery)) wire.PreparedQuery {
		q := wire.PreparedQuery{Name: "x", Service: wire.ServiceQuery{Service: "web"}}
		change(&q)
		return q
	}
	failover := func(f wire.QueryFailover) wire.PreparedQuery {
		return web(func(q *wire.PreparedQuery) { q.Service.Failover = f })
	}
	for _, tc := range []struct {
		q    wire.PreparedQuery
		want string
	}{
		{web(func(q *wire.PreparedQuery) { q.ID = "x" }), "ID must be empty when creating a new prepared query"},
		{web(func(q *wire.PreparedQuery) { q.Name = "" }), "Invalid prepared query: Must be bound to a session"},
		{web(func(q *wire.PreparedQuery) { q.Name = strings.Repeat("n", 256) }), "Invalid prepared query: Name has 256 bytes"},
		{web(func(q *wire.PreparedQuery) { q.Name = "\n" }), "Invalid Name"},
		{web(func(q *wire.PreparedQuery) { q.Name = "Geo" }), "raft apply failed: name 'Geo' aliases an existing query name"},
		{web(func(q *wire.PreparedQuery) { q.Session = "x" }), "raft apply failed: invalid session"},
		{web(func(q *wire.PreparedQuery) { q.Service.Service = "" }), "Invalid prepared query: Must provide a Service name to query"},
		{web(func(q *wire.PreparedQuery) { q.Service.Peer = "x" }), "no cluster peering"},
		{web(func(q *wire.PreparedQuery) { q.DNS.TTL = "x" }), "Invalid prepared query: Bad DNS TTL 'x'"},
		{web(func(q *wire.PreparedQuery) { q.DNS.TTL = "-1s" }), "Invalid prepared query: Bad DNS TTL '-1s'"},
		{web(func(q *wire.PreparedQuery) { q.Template.Type = "x" }), "Bad Template.Type 'x'"},
		{web(func(q *wire.PreparedQuery) { q.Template = wire.QueryTemplate{Type: "name_prefix_match", Regexp: "("} }), "raft apply failed: failed compiling template: "},
		{web(func(q *wire.PreparedQuery) { q.Service.Tags = make([]string, 50_000) }), "too large for the servers: it has 150"},
		{failover(wire.QueryFailover{NearestN: -1}), "NearestN"},
		{failover(wire.QueryFailover{NearestN: 1, Targets: []wire.QueryFailoverTarget{{Datacenter: "dc2"}}}), "cannot be used together"},
		{failover(wire.QueryFailover{Targets: []wire.QueryFailoverTarget{{PeerName: "x"}}}), "no cluster peering"},
	} {
		err := e.Call(servertest.Context(t), "PreparedQuery.Apply", &wire.PreparedQueryRequest{Op: wire.QueryCreate, Query: tc.q}, nil)
		if err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%v, want %s", err, tc.want)
		}
	}
	for method, args := range map[string]any{
		"PreparedQuery.Apply":   &wire.PreparedQueryRequest{Op: "frob"},
		"PreparedQuery.Execute": &wire.PreparedQueryExecuteRequest{},
		"PreparedQuery.Explain": &wire.PreparedQueryExecuteRequest{},
	} {
		if err := e.Call(servertest.Context(t), method, args, nil); err == nil {
			t.Errorf("%s: no error", method)
		}
	}
	for _, name := range []string{"nobody", strings.Repeat("n", 10_000)} {
		for _, method := range []string{"PreparedQuery.Execute", "PreparedQuery.Explain"} {
			err := e.Call(servertest.Context(t), method, &wire.PreparedQueryExecuteRequest{QueryIDOrName: name}, nil)
			if err == nil || err.Error() != "Query not found" {
				t.Errorf("%s: %v", method, err)
			}
		}
	}
}

func TestExecuteFilters(t *testing.T) {
	e, _ := servertest.Alone(t)
	for _, n := range []struct {
		node, status string
		tags         []string
	}{
		{"good", wire.HealthPassing, []string{"Primary", "v1"}},
		{"warns", wire.HealthWarning, []string{"primary"}},
		{"bad", wire.HealthCritical, []string{"primary"}},
		{"other", wire.HealthPassing, []string{"v1"}},
	} {
		servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", &wire.RegisterRequest{
			Node: n.node, Address: "10.0.0.1", NodeMeta: map[string]string{"rack": n.node},
			Service: &wire.NodeService{Service: "web", Tags: n.tags, Meta: map[string]string{"on": n.node}},
			Checks:  []*wire.HealthCheck{{CheckID: "c", Name: "c", Status: n.status, ServiceID: "web"}},
		})
	}
	for name, tc := range map[string]struct {
		q    wire.ServiceQuery
		want string
	}{
		"all":     {wire.ServiceQuery{}, "good other warns"},
		"passing": {wire.ServiceQuery{OnlyPassing: true}, "good other"},
		"ignored": {wire.ServiceQuery{OnlyPassing: true, IgnoreCheckIDs: []string{"c"}}, "bad good other warns"},
		"tag":     {wire.ServiceQuery{Tags: []string{"primary"}}, "good warns"},
		"no tag":  {wire.ServiceQuery{Tags: []string{"!v1"}}, "warns"},
		"both":    {wire.ServiceQuery{Tags: []string{"V1", "!PRIMARY"}}, "other"},
		"node":    {wire.ServiceQuery{NodeMeta: map[string]string{"rack": "good"}}, "good"},
		"service": {wire.ServiceQuery{ServiceMeta: map[string]string{"on": "other"}}, "other"},
		"mesh":    {wire.ServiceQuery{Connect: true}, ""},
	} {
		tc.q.Service = "web"
		servertest.CreateQuery(t, e, wire.PreparedQuery{Name: name, Service: tc.q, DNS: wire.QueryDNS{TTL: "7s"}})
		r := execute(t, e, wire.PreparedQueryExecuteRequest{QueryIDOrName: name})
		got := nodeNames(r)
		slices.Sort(got)
		if strings.Join(got, " ") != tc.want || r.Nodes == nil || r.Service != "web" || r.DNS.TTL != "7s" || r.Datacenter != "dc1" || r.Failovers != 0 {
			t.Errorf("%s: %v, want %s: %+v", name, got, tc.want, r)
		}
	}
	if r := execute(t, e, wire.PreparedQueryExecuteRequest{QueryIDOrName: "all", Limit: 2}); len(r.Nodes) != 2 {
		t.Errorf("%v", nodeNames(r))
	}
	if r := execute(t, e, wire.PreparedQueryExecuteRequest{QueryIDOrName: "all", Connect: true}); len(r.Nodes) != 0 {
		t.Errorf("%v", nodeNames(r))
	}
	// Without a node to measure the distance from, instances come in random order.
	first := map[string]bool{}
	for range 200 {
		first[nodeNames(execute(t, e, wire.PreparedQueryExecuteRequest{QueryIDOrName: "all"}))[0]] = true
	}
	if len(first) != 3 {
		t.Errorf("only these come first: %v", first)
	}
}

func TestExecuteNear(t *testing.T) {
	e, r := servertest.Alone(t)
	var coords []*wire.Coordinate
	for i, name := range []string{"a", "b", "c", "d"} {
		servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", &wire.RegisterRequest{
			Node: name, Address: net.IPv4(10, 0, 0, byte(i+1)).String(), Service: &wire.NodeService{Service: "web"},
		})
		c := coordinate.NewCoordinate(coordinate.DefaultConfig())
		c.Vec[0] = float64(i) * float64(i)
		c.Height = 5 / float64(i+1) // by its coordinate, a node is further from itself than from the next one
		coords = append(coords, &wire.Coordinate{Node: name, Coord: c})
	}
	if _, err := r.Apply(servertest.Context(t), fsm.CoordinateBatch, coords); err != nil {
		t.Fatal(err)
	}
	agent := wire.QuerySource{Datacenter: "dc1", Node: "a"}
	for _, tc := range []struct {
		near   string
		source wire.QuerySource
		want   string
	}{
		{"d", wire.QuerySource{}, "d c b a"},
		{"_agent", wire.QuerySource{}, "a b c d"},
		{"_ip", wire.QuerySource{Ip: "10.0.0.4"}, "d c b a"},
		{"_ip", wire.QuerySource{Ip: "::ffff:10.0.0.1"}, "a b c d"},
		{"d", wire.QuerySource{Datacenter: "dc1", Node: "a"}, "a b c d"}, // the request overrides the query
		{"d", wire.QuerySource{Node: "_agent"}, "a b c d"},
		{"a", wire.QuerySource{Node: "_ip", Ip: "10.0.0.4"}, "d c b a"},
	} {
		id := servertest.CreateQuery(t, e, wire.PreparedQuery{Name: "near", Service: wire.ServiceQuery{Service: "web", Near: tc.near}})
		got := strings.Join(nodeNames(execute(t, e, wire.PreparedQueryExecuteRequest{QueryIDOrName: id, Source: tc.source, Agent: agent})), " ")
		if got != tc.want {
			t.Errorf("near %s, %+v: %s, want %s", tc.near, tc.source, got, tc.want)
		}
		servertest.AnswerTo[string](t, e, "PreparedQuery.Apply", &wire.PreparedQueryRequest{Op: wire.QueryDelete, Query: wire.PreparedQuery{ID: id}})
	}
}

func TestExecuteTemplate(t *testing.T) {
	e, _ := servertest.Alone(t)
	servertest.Register(t, e, "n1", "mysql-customer", "primary")
	servertest.Register(t, e, "n2", "mysql-customer", "replica")
	id := servertest.CreateQuery(t, e, wire.PreparedQuery{
		Name: "geo-db", Template: wire.QueryTemplate{Type: wire.TemplateNamePrefix, Regexp: `^geo-db-(.*?)-([^\-]+?)$`},
		Service: wire.ServiceQuery{Service: "mysql-${match(1)}", Tags: []string{"${match(2)}"}},
	})
	req := wire.PreparedQueryExecuteRequest{QueryIDOrName: "geo-db-customer-replica"}
	if r := execute(t, e, req); !slices.Equal(nodeNames(r), []string{"n2"}) || r.Service != "mysql-customer" {
		t.Errorf("%+v", r)
	}
	x := servertest.AnswerTo[wire.PreparedQueryExplainResponse](t, e, "PreparedQuery.Explain", &req)
	if x.Query.ID != id || x.Query.Name != "geo-db" || x.Query.Service.Service != "mysql-customer" || !reflect.DeepEqual(x.Query.Service.Tags, []string{"replica"}) {
		t.Errorf("%+v", x.Query)
	}
	stored := servertest.AnswerTo[wire.IndexedPreparedQueries](t, e, "PreparedQuery.Get", &wire.PreparedQuerySpecificRequest{QueryID: id})
	if stored.Queries[0].Service.Service != "mysql-${match(1)}" {
		t.Errorf("the template has changed: %+v", stored.Queries[0])
	}
}

// federate starts a server in each datacenter, and returns the servers by datacenter.
// They all know each other.
func federate(t testing.TB, dcs ...string) map[string]*servertest.Node {
	t.Helper()
	return federateWith(t, servertest.Options{}, dcs...)
}

func federateWith(t testing.TB, o servertest.Options, dcs ...string) map[string]*servertest.Node {
	t.Helper()
	all := map[string]*servertest.Node{}
	for _, dc := range dcs {
		c := &servertest.Cluster{}
		o.Datacenter = dc
		all[dc] = servertest.StartNode(t, c, "server."+dc, o)
		c.Lead(all[dc].Raft)
	}
	for _, n := range all {
		for dc, other := range all {
			if other != n {
				n.Router.SetServers(dc, []rpcclient.Target{other.Target})
			}
		}
	}
	return all
}

func TestFailover(t *testing.T) {
	t.Parallel()
	all := federate(t, "dc1", "dc2", "dc3", "dc4")
	servertest.Register(t, all["dc3"].Methods, "n3", "web")
	servertest.Register(t, all["dc4"].Methods, "n4", "web")
	e := all["dc1"].Methods
	for name, tc := range map[string]struct {
		f         wire.QueryFailover
		dc        string
		failovers int
	}{
		"none":    {wire.QueryFailover{}, "dc1", 0},
		"nearest": {wire.QueryFailover{NearestN: 2}, "dc3", 2},
		"too few": {wire.QueryFailover{NearestN: 1}, "dc1", 1},
		"listed":  {wire.QueryFailover{Datacenters: []string{"nowhere", "dc1", "dc4", "dc3"}}, "dc4", 1},
		"both":    {wire.QueryFailover{NearestN: 1, Datacenters: []string{"dc2", "dc4"}}, "dc4", 2},
		"targets": {wire.QueryFailover{Targets: []wire.QueryFailoverTarget{{Datacenter: "dc2"}, {Datacenter: "dc4"}}}, "dc4", 2},
		"many":    {wire.QueryFailover{NearestN: 1 << 30}, "dc3", 2},
	} {
		servertest.CreateQuery(t, e, wire.PreparedQuery{Name: name, Service: wire.ServiceQuery{Service: "web", Failover: tc.f}, DNS: wire.QueryDNS{TTL: "3s"}})
		r := execute(t, e, wire.PreparedQueryExecuteRequest{QueryIDOrName: name})
		if r.Datacenter != tc.dc || r.Failovers != tc.failovers || (len(r.Nodes) == 0) != (tc.dc == "dc1") || r.Service != "web" || r.DNS.TTL != "3s" {
			t.Errorf("%s: %+v", name, r)
		}
	}
	// A datacenter that does not answer is skipped.
	all["dc3"].Stop()
	if r := execute(t, e, wire.PreparedQueryExecuteRequest{QueryIDOrName: "many"}); r.Datacenter != "dc4" {
		t.Errorf("%+v", r)
	}
	// If a datacenter does not answer, an empty result would be wrong, so there is an error.
	all["dc4"].Stop()
	err := e.Call(servertest.Context(t), "PreparedQuery.Execute", &wire.PreparedQueryExecuteRequest{QueryIDOrName: "many"}, nil)
	if err == nil || !strings.Contains(err.Error(), `no instance of "web" in this datacenter, and`) || !strings.Contains(err.Error(), "dc3") {
		t.Errorf("%v", err)
	}
	// Once gossip has marked their servers as failed, they count as datacenters without instances, as in Consul.
	all["dc1"].Router.SetServers("dc3", nil)
	all["dc1"].Router.SetServers("dc4", nil)
	if r := execute(t, e, wire.PreparedQueryExecuteRequest{QueryIDOrName: "many"}); r.Datacenter != "dc1" || r.Failovers != 3 || len(r.Nodes) != 0 {
		t.Errorf("%+v", r)
	}
	// With an instance in dc1, no other datacenter is asked. This is also true if the
	// request comes from dc2.
	servertest.Register(t, e, "n1", "web")
	if r := execute(t, e, wire.PreparedQueryExecuteRequest{QueryIDOrName: "many"}); r.Datacenter != "dc1" || r.Failovers != 0 {
		t.Errorf("%+v", r)
	}
	if r := execute(t, all["dc2"].Methods, wire.PreparedQueryExecuteRequest{Datacenter: "dc1", QueryIDOrName: "none"}); r.Datacenter != "dc1" || len(r.Nodes) != 1 {
		t.Errorf("%+v", r)
	}
}

// If a datacenter hangs, the next one is asked after a short time.
func TestFailoverPassesWhoHangs(t *testing.T) {
	t.Parallel()
	all := federateWith(t, servertest.Options{Failover: time.Millisecond}, "dc1", "dc3")
	servertest.Register(t, all["dc3"].Methods, "n3", "web")
	silent, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections, but never reads from them
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	all["dc1"].Router.SetServers("dc2", []rpcclient.Target{{Addr: silent.Addr().String(), Datacenter: "dc2", Name: "silent"}})
	e := all["dc1"].Methods
	servertest.CreateQuery(t, e, wire.PreparedQuery{Name: "web", Service: wire.ServiceQuery{Service: "web", Failover: wire.QueryFailover{NearestN: 2}}})
	r := execute(t, e, wire.PreparedQueryExecuteRequest{QueryIDOrName: "web"})
	if r.Datacenter != "dc3" || r.Failovers != 2 {
		t.Errorf("%+v", r)
	}
}

// The limit of a failover counts only the instances that the token may read.
func TestRemoteQueryLimitsReadableInstances(t *testing.T) {
	e, r := servertest.Bootstrapped(t)
	for _, node := range strings.Fields("a b c d e f g h open1 open2") {
		req := &wire.RegisterRequest{Node: node, Address: "127.0.0.1", Service: &wire.NodeService{ID: "web", Service: "web", Tags: []string{"v1"}}}
		if _, err := r.Apply(t.Context(), fsm.Register, req); err != nil {
			t.Fatal(err)
		}
	}
	token := servertest.GiveToken(t, r, "reader", `service "web" { policy = "read" } node_prefix "open" { policy = "read" }`)
	for limit, want := range []int{2, 1, 2, 2} {
		for _, tags := range [][]string{nil, {"v1"}} {
			for range 10 { // the order of the instances is random
				got := servertest.AnswerTo[wire.PreparedQueryExecuteResponse](t, e, "PreparedQuery.ExecuteRemote", &wire.PreparedQueryExecuteRemoteRequest{
					Query: wire.PreparedQuery{Service: wire.ServiceQuery{Service: "web", Tags: tags}}, Limit: limit,
					QueryOptions: wire.QueryOptions{Token: token},
				})
				showsHidden := slices.ContainsFunc(nodeNames(got), func(node string) bool { return !strings.HasPrefix(node, "open") })
				if len(got.Nodes) != want || showsHidden || got.ResultsFilteredByACLs != (tags == nil) {
					t.Fatalf("limit %d, tags %v: nodes %v, filtered by ACLs: %v", limit, tags, nodeNames(got), got.ResultsFilteredByACLs)
				}
			}
		}
	}
}
