package data_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server"
	"lictor/agent/server/servertest"
	"lictor/internal/apijson"
	"lictor/internal/memory"
	"lictor/rpc/wire"
)

// encodedAsPlain returns the JSON for a request that wants it. It fails the test if the plain answer, encoded here, is different.
func encodedAsPlain(t *testing.T, e *server.Methods, req wire.ServiceSpecificRequest) string {
	t.Helper()
	ask := func(wantJSON bool) (string, wire.QueryMeta) {
		req.WantJSON = wantJSON
		reply := servertest.AnswerTo[wire.IndexedCheckServiceNodes](t, e, "Health.ServiceNodes", &req)
		body, _, _ := apijson.Instances(reply.Nodes, false).Encode(wire.DefaultResponseLimit)
		if reply.JSON != nil {
			body, reply.JSON = reply.JSON.Body, nil
		}
		return string(body), reply.QueryMeta
	}
	want, wantMeta := ask(false)
	got, meta := ask(true)
	if got != want || meta != wantMeta {
		t.Errorf("%+v:\n%+v %s\nplain:\n%+v %s", req, meta, got, wantMeta, want)
	}
	return got
}

func TestEncodedAsPlain(t *testing.T) {
	e, r := servertest.Alone(t)
	var rows []wire.ServiceSpecificRequest
	for _, s := range []wire.ServiceSpecificRequest{
		{ServiceName: "web"},
		{ServiceName: "WEB"},
		{ServiceName: "db"},
		{ServiceName: "none"},
		{ServiceName: "web", TagFilter: true, ServiceTags: []string{"t1"}},
		{ServiceName: "web", TagFilter: true, ServiceTags: []string{"common", "t2"}},
		{ServiceName: "web", TagFilter: true, ServiceTag: "t3"},
		{ServiceName: "web", ServiceTags: []string{"t1"}}, // not asked for
		{ServiceName: "web", NodeMetaFilters: map[string]string{"rack": "n2"}},
		{ServiceName: "web", NodeMetaFilters: map[string]string{"rack": "n2", "none": ""}},
		{ServiceName: "web", QueryOptions: wire.QueryOptions{Filter: `Node.Node != n1`}},
		{ServiceName: "web", QueryOptions: wire.QueryOptions{RequireConsistent: true}},
		{ServiceName: "web", QueryOptions: wire.QueryOptions{AllowStale: true}},
		{ServiceName: "web", Source: wire.QuerySource{Datacenter: "dc1", Node: "n3"}},
		{ServiceName: "web", Connect: true},
		{ServiceName: "web", Ingress: true},
		{ServiceName: "web", PeerName: "east"},
		{ServiceName: "web", IndexOnly: true},
	} {
		passing := s
		passing.HealthFilterType = wire.HealthFilterPassing
		rows = append(rows, s, passing)
	}
	last := map[int]string{}
	changed := func(what string, want bool) {
		t.Helper()
		before := last[0]
		for i, req := range rows {
			first := encodedAsPlain(t, e, req)
			if encodedAsPlain(t, e, req) != first { // this answer comes from the cache
				t.Errorf("%s: another answer to the same request", what)
			}
			last[i] = first
		}
		if (last[0] != before) != want {
			t.Errorf("%s: the answer changed %v", what, !want)
		}
	}
	changed("nothing there", true)
	fill(t, e)
	changed("registered", true)
	servertest.Set(t, e, "k", "v")
	changed("a key", false)
	servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", &wire.RegisterRequest{Node: "n2", SkipNodeUpdate: true,
		Check: &wire.HealthCheck{CheckID: "c-web", Name: "c", Status: wire.HealthCritical, ServiceID: "web", Output: "<down>"}})
	changed("a check fails", true)
	servertest.Place(t, r, map[string]float64{"n1": 3, "n2": 2, "n3": 0})
	changed("coordinates", false)
	servertest.Place(t, r, map[string]float64{"n1": 1, "n2": 2, "n3": 0})
	changed("other coordinates", false)
	servertest.AnswerTo[wire.Empty](t, e, "Catalog.Deregister", &wire.DeregisterRequest{Node: "n1"})
	changed("a node less", true)
	for _, n := range []string{"n2", "n3"} {
		servertest.AnswerTo[wire.Empty](t, e, "Catalog.Deregister", &wire.DeregisterRequest{Node: n})
	}
	changed("all gone", true)
	fill(t, e)
	changed("back again", true)

	bad := wire.ServiceSpecificRequest{ServiceName: "web", QueryOptions: wire.QueryOptions{Filter: "=="}}
	plain := e.Call(servertest.Context(t), "Health.ServiceNodes", &bad, nil)
	bad.WantJSON = true
	servertest.Refused(t, e, "Health.ServiceNodes", &bad, plain.Error())
}

// Two requests that differ in any field do not share an answer.
func TestEncodedAnswersAreToldApart(t *testing.T) {
	e, _ := servertest.Alone(t)
	fill(t, e)
	tags := func(tags ...string) wire.ServiceSpecificRequest {
		return wire.ServiceSpecificRequest{ServiceName: "web", TagFilter: true, ServiceTags: tags}
	}
	meta := func(m map[string]string) wire.ServiceSpecificRequest {
		return wire.ServiceSpecificRequest{ServiceName: "web", NodeMetaFilters: m}
	}
	for range 2 {
		for _, req := range []wire.ServiceSpecificRequest{
			tags("common"), tags("common", "t1"), tags("commont1"), tags("\x06common\x02t1"), tags("t1"), tags("rack", "n1"),
			meta(map[string]string{"rack": "n1"}), meta(map[string]string{"rackn1": ""}), meta(map[string]string{"ra": "ckn1"}),
		} {
			encodedAsPlain(t, e, req)
		}
	}
}

// The cache stays within its memory, and all answers are correct.
func TestEncodedAnswersAreBounded(t *testing.T) {
	e, _ := servertest.Alone(t)
	fill(t, e)
	for i := range 1000 {
		req := wire.ServiceSpecificRequest{ServiceName: "web", TagFilter: true, ServiceTags: []string{fmt.Sprint(i)}}
		if got := encodedAsPlain(t, e, req); got != "[]" {
			t.Fatalf("tag %d: %s", i, got)
		}
	}
	for i := range 60 {
		servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", &wire.RegisterRequest{Node: fmt.Sprint("big", i), Address: "10.0.0.1",
			Service: &wire.NodeService{Service: "big", Tags: []string{strings.Repeat("x", 10_000)}}})
	}
	for i := range 100 {
		req := wire.ServiceSpecificRequest{ServiceName: "big"}
		req.WantJSON = true
		req.Filter = fmt.Sprintf("Service.Port != %d", i+1)
		if got := servertest.AnswerTo[wire.IndexedCheckServiceNodes](t, e, "Health.ServiceNodes", &req); len(got.JSON.Body) < 600_000 {
			t.Fatalf("%d bytes", len(got.JSON.Body))
		}
		if n, size := e.Data.CachedAnswers(); size > memory.EncodedAnswers.Bytes() || n == 0 {
			t.Fatalf("%d answers of %d bytes are kept", n, size)
		}
	}
}

func TestEncodedAnswerBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, _ := servertest.Alone(t)
		fill(t, e)
		req := wire.ServiceSpecificRequest{ServiceName: "web"}
		req.MinQueryIndex = servertest.AnswerTo[wire.IndexedCheckServiceNodes](t, e, "Health.ServiceNodes", &req).Index
		req.MaxQueryTime, req.WantJSON = time.Minute, true
		got := make(chan wire.IndexedCheckServiceNodes, 1)
		go func() {
			var reply wire.IndexedCheckServiceNodes
			if err := e.Call(t.Context(), "Health.ServiceNodes", &req, &reply); err != nil {
				t.Error(err)
			}
			got <- reply
		}()
		synctest.Wait()
		servertest.Set(t, e, "k", "v")
		servertest.Register(t, e, "n9", "other")
		synctest.Wait()
		if len(got) > 0 {
			t.Fatal("woken by what is not of this service")
		}
		servertest.Register(t, e, "n9", "web")
		synctest.Wait()
		if len(got) == 0 {
			t.Fatal("not woken")
		}
		if reply := <-got; !strings.Contains(string(reply.JSON.Body), `"n9"`) || reply.Index <= req.MinQueryIndex {
			t.Errorf("%+v", reply.QueryMeta)
		}
	})
}

// A follower forwards the request to the leader, and returns the leader's encoded answer.
func TestEncodedAnswerThroughAFollower(t *testing.T) {
	_, nodes := servertest.StartCluster(t, "a", "b")
	fill(t, nodes[0].Methods)
	for _, stale := range []bool{false, true} {
		req := wire.ServiceSpecificRequest{ServiceName: "web"}
		req.AllowStale = stale
		if got := encodedAsPlain(t, nodes[1].Methods, req); strings.Count(got, `"Checks"`) != 3 {
			t.Error(got)
		}
	}
}

func BenchmarkHealthServiceNodesJSON(b *testing.B) {
	e, _ := servertest.Alone(b)
	for i := range 50 {
		servertest.Register(b, e, "n"+strings.Repeat("x", i), "web", "common")
	}
	req := &wire.ServiceSpecificRequest{ServiceName: "web"}
	req.WantJSON = true
	b.ReportAllocs()
	for b.Loop() {
		var reply wire.IndexedCheckServiceNodes
		if err := e.Call(b.Context(), "Health.ServiceNodes", req, &reply); err != nil || len(reply.JSON.Body) < 10_000 {
			b.Fatal(err, len(reply.JSON.Body))
		}
	}
}
