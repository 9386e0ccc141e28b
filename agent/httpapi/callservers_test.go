package httpapi

import (
	"io"
	"net/http"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

// What a client asks for reaches the servers.
func TestRequestsToTheServers(t *testing.T) {
	f := agreeing(t)
	_, addr := serve(t, Config{Backend: f}, false)
	for _, row := range []struct {
		request, body, method string
		want                  any
	}{
		{"DELETE /v1/kv/dir/?recurse&dc=dc2&token=secret", "", "KVS.Apply",
			&wire.KVSRequest{Datacenter: "dc2", Op: wire.KVDeleteTree, DirEnt: wire.DirEntry{Key: "dir/"}, WriteRequest: wire.WriteRequest{Token: "secret"}}},
		{"GET /v1/kv/?keys&index=1099511627776&wait=1ms", "", "KVS.ListKeys",
			&wire.KeyListRequest{QueryOptions: wire.QueryOptions{MinQueryIndex: 1 << 40, MaxQueryTime: time.Millisecond}}},
		{"PUT /v1/txn?stale", `[{"KV":{"Verb":"get","Key":"a"}}]`, "Txn.Read",
			&wire.TxnReadRequest{Ops: []*wire.TxnOp{{KV: &wire.TxnKVOp{Verb: wire.KVGet, DirEnt: wire.DirEntry{Key: "a"}}}}, QueryOptions: wire.QueryOptions{AllowStale: true}}},
		{"PUT /v1/txn", `[{"Service":{"Verb":"set","Node":"t","Service":{"ID":"s","Weights":{"Passing":0,"Warning":0}}}},{"Check":{"Verb":"cas","Check":{"ModifyIndex":9}}}]`, "Txn.Apply",
			&wire.TxnRequest{Ops: []*wire.TxnOp{
				{Service: &wire.TxnServiceOp{Verb: "set", Node: "t", Service: wire.NodeService{ID: "s"}}},
				{Check: &wire.TxnCheckOp{Verb: "cas", Check: wire.HealthCheck{RaftIndex: wire.RaftIndex{ModifyIndex: 9}}}},
			}}},
		{"GET /v1/catalog/nodes?near=_agent&node-meta=rack:1&filter=x&stale&dc=dc2", "", "Catalog.ListNodes", &wire.DCSpecificRequest{
			Datacenter: "dc2", Source: wire.QuerySource{Datacenter: "dc1", Node: "node-0"}, NodeMetaFilters: map[string]string{"rack": "1"},
			QueryOptions: wire.QueryOptions{Filter: "x", AllowStale: true},
		}},
		{"GET /v1/catalog/service/web?tag=v1&tag=v2", "", "Catalog.ServiceNodes", &wire.ServiceSpecificRequest{ServiceName: "web", ServiceTags: []string{"v1", "v2"}, TagFilter: true}},
		{"PUT /v1/catalog/deregister?dc=dc2", `{"Node":"n2"}`, "Catalog.Deregister", &wire.DeregisterRequest{Datacenter: "dc2", Node: "n2"}},
		{"DELETE /v1/operator/raft/peer?address=10.0.0.1:8300", "", "Operator.RaftRemovePeerByAddress", &wire.RaftRemovePeerRequest{Address: "10.0.0.1:8300"}},
		{"POST /v1/operator/raft/transfer-leader?id=id1", "", "Operator.TransferLeader", &wire.TransferLeaderRequest{ID: "id1"}},
		{"GET /v1/operator/usage?global", "", "Operator.Usage", &wire.UsageRequest{Global: true}},
		{"GET /v1/snapshot?stale&dc=dc2", "", "Snapshot", &wire.SnapshotRequest{Datacenter: "dc2", AllowStale: true, Op: wire.SnapshotSave}},
	} {
		method, path, _ := strings.Cut(row.request, " ")
		golden{method, path, row.body, 200, ""}.check(t, addr)
		if _, hasForm := apijson.Forms[row.method]; hasForm {
			row.want.(wire.ReadRequest).Options().WantJSON = true
		}
		if got := lastCall[any](t, f.servers, row.method); !reflect.DeepEqual(got, row.want) {
			t.Errorf("%s: %s, want %s", row.request, apijson.AppendJSON(nil, got), apijson.AppendJSON(nil, row.want))
		}
	}
}

// What the servers have reaches the client.
func TestAnswersOfTheServers(t *testing.T) {
	f := newFake(t, 1)
	_, addr := serve(t, Config{Backend: f}, false)
	for _, g := range []golden{
		{"PUT", "/v1/catalog/register", `{"Node":"node-0","Address":"10.0.0.1","Service":{"ID":"w1","Service":"web","Meta":{"k":"<v>"}},"Checks":[{"CheckID":"serfHealth","Status":"passing"},
			{"CheckID":"c","Status":"passing","ServiceID":"w1","Definition":{"HTTP":"http://x/","Interval":"5s"}}]}`, 200, "true"},
		{"PUT", "/v1/session/create", `{"Name":"n","LockDelay":"1m","TTL":"20s","Behavior":"delete","ServiceChecks":[{"ID":"c"}]}`, 200, ""},
	} {
		g.check(t, addr)
	}
	f.replies["Coordinate.ListDatacenters"] = []wire.DatacenterMap{{Datacenter: "dc1", AreaID: "wan"}}
	f.replies["Operator.ServerHealth"] = wire.AutopilotHealth{Servers: []wire.AutopilotServerHealth{{SerfStatus: serf.StatusAlive, LastContact: 15 * time.Millisecond}}}
	f.replies["Operator.AutopilotState"] = wire.AutopilotState{Leader: "id1", Servers: map[string]*wire.AutopilotServerState{"id1": {Status: "leader", LastContact: time.Millisecond}}}
	for path, want := range map[string][]string{
		"/v1/session/list":                 {`"Name":"n","Node":"node-0","LockDelay":60000000000,"Behavior":"delete","TTL":"20s","NodeChecks":["serfHealth"],"ServiceChecks":[{"ID":"c",`},
		"/v1/catalog/node/node-0":          {`"Meta":{"k":"\u003cv\u003e"}`, `"Weights":{"Passing":1,"Warning":1}`},
		"/v1/health/service/web":           {`"Interval":"5s"`},
		"/v1/coordinate/datacenters":       {`[{"Datacenter":"dc1","AreaID":"wan","Coordinates":[]}]`},
		"/v1/operator/autopilot/state":     {`"LastContact":"1ms"`, `"Status":"leader"`, `"Leader":"id1"`},
		"/v1/operator/usage":               {`{"Usage":{"dc1":{"Services":1,`, `"Nodes":1}}`},
		"/v1/internal/ui/nodes":            {`[{"ID":"","Node":"node-0",`},
		"/v1/internal/ui/node/node-0":      {`{"ID":"","Node":"node-0",`},
		"/v1/internal/ui/services":         {`"Name":"web"`, `"ChecksPassing":2`},
		"/v1/internal/ui/catalog-overview": {`"Services":[`},
	} {
		answerHas(t, addr, "GET "+path, http.StatusOK, want...)
	}
	answerHas(t, addr, "GET /v1/operator/autopilot/health", http.StatusTooManyRequests, `{"Healthy":false,`, `"SerfStatus":"alive"`, `"LastContact":"15ms"`)
	golden{"GET", "/v1/internal/ui/node/none", "", 404, "-"}.check(t, addr)
	golden{"PUT", "/v1/txn", `[{"Node":{"Verb":"set","Node":{"Node":"t","Address":"1.2.3.4"}}}]`, 200, ""}.check(t, addr)
	results, err := io.ReadAll(do(t, "PUT", "http://"+addr+"/v1/txn", `[{"KV":{"Verb":"set","Key":"t","Value":"MQ=="}},{"KV":{"Verb":"get","Key":"t"}},
		{"Node":{"Verb":"get","Node":{"Node":"t"}}},{"Service":{"Verb":"set","Node":"t","Service":{"ID":"s","Service":"s"}}},
		{"Check":{"Verb":"set","Check":{"Node":"t","CheckID":"c","Definition":{"Timeout":"1s"}}}}]`).Body)
	if want := `"Value":null.*"Value":"MQ==".*\{"Node":\{"ID":"","Node":"t".*\{"Service":\{"ID":"s".*\{"Check":.*"Timeout":"1s"`; err != nil || !regexp.MustCompile(want).Match(results) {
		t.Errorf("the results of a transaction: %s, %v", results, err)
	}
}

// A snapshot may be far larger than other bodies.
func TestSnapshotsPassThrough(t *testing.T) {
	f := newFake(t, 1)
	_, addr := serve(t, Config{Backend: f}, false)
	big := strings.Repeat("archive ", 1<<18)
	golden{"PUT", "/v1/snapshot", big, 200, "-"}.check(t, addr)
	f.locked(func() {
		if f.unclosed != 0 {
			t.Errorf("%d restores hold on to their connection", f.unclosed)
		}
	})
	if h := (golden{"GET", "/v1/snapshot", "", 200, big}).check(t, addr); h.Get("X-Consul-Index") != "10" {
		t.Errorf("headers %v", h)
	}
}
