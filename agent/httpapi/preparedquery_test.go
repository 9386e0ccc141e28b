package httpapi

import (
	"encoding/json"
	"io"
	"net/http"
	"reflect"
	"strings"
	"testing"

	"lictor/rpc/wire"
)

func TestPreparedQueryRequests(t *testing.T) {
	f := newFake(t, 3)
	_, addr := serve(t, Config{Backend: f, Data: Data{TranslateWAN: true}}, false)
	ask := func(method, path, body string, want int, header ...string) string {
		t.Helper()
		resp := do(t, method, "http://"+addr+path, body, header...)
		b, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != want {
			t.Errorf("%s %s: %d %s %v, want %d", method, path, resp.StatusCode, b, err, want)
		}
		return string(b)
	}
	const path = "/v1/query/"
	for _, what := range []string{"8f246b77-f3e1-ff88-5b48-8ec93abf3e05", "geo/execute", "geo/explain", "geo"} {
		if text := ask("GET", path+what, "", 404); !strings.HasPrefix(text, "Query not found") {
			t.Errorf("%s: %q", what, text)
		}
	}
	body := `{"name": "geo", "Session": "s", "token": "t", "Template": {"Type": "name_prefix_match", "Regexp": "x", "RemoveEmptyTags": true},
		"Service": {"Service": "web", "Failover": {"NearestN": 3, "datacenters": ["dc2"], "Targets": [{"Datacenter": "dc3"}]}, "OnlyPassing": true,
		"IgnoreCheckIDs": ["c"], "near": "_agent", "Tags": ["a", "!b"], "NodeMeta": {"k": "v"}, "service_meta": {"k": "w"}, "Connect": true},
		"DNS": {"TTL": "10s"}, "CreateIndex": 1, "ModifyIndex": 2}`
	want := wire.PreparedQuery{
		Name: "geo", Session: "s", Token: "t", Template: wire.QueryTemplate{Type: "name_prefix_match", Regexp: "x", RemoveEmptyTags: true},
		Service: wire.ServiceQuery{
			Service:     "web",
			Failover:    wire.QueryFailover{NearestN: 3, Datacenters: []string{"dc2"}, Targets: []wire.QueryFailoverTarget{{Datacenter: "dc3"}}},
			OnlyPassing: true, IgnoreCheckIDs: []string{"c"}, Near: "_agent", Tags: []string{"a", "!b"},
			NodeMeta: map[string]string{"k": "v"}, ServiceMeta: map[string]string{"k": "w"}, Connect: true,
		},
		DNS: wire.QueryDNS{TTL: "10s"},
	}
	// The query has every field, which a server does not accept.
	f.replies["PreparedQuery.Apply"] = "8f246b77-f3e1-ff88-5b48-8ec93abf3e05"
	f.replies["PreparedQuery.Get"] = wire.IndexedPreparedQueries{Queries: []*wire.PreparedQuery{&want}}
	f.replies["PreparedQuery.Explain"] = wire.PreparedQueryExplainResponse{Query: want}
	f.replies["PreparedQuery.Execute"] = wire.PreparedQueryExecuteResponse{
		Service: "web", Datacenter: "dc2", Failovers: 1, DNS: want.DNS, QueryMeta: wire.QueryMeta{KnownLeader: true},
		Nodes: []wire.CheckServiceNode{{
			Node:    &wire.Node{Node: "n", Address: "10.0.0.1", TaggedAddresses: map[string]string{"wan": "1.2.3.4"}},
			Service: &wire.NodeService{ID: "web", Service: "web"},
		}},
	}
	if got := ask("POST", "/v1/query?dc=dc2", body, 200); got != `{"ID":"8f246b77-f3e1-ff88-5b48-8ec93abf3e05"}` {
		t.Errorf("%s", got)
	}
	if req := lastCall[*wire.PreparedQueryRequest](t, f.servers, "PreparedQuery.Apply"); req.Op != "create" || req.Datacenter != "dc2" || !reflect.DeepEqual(req.Query, want) {
		t.Errorf("%+v", req)
	}
	var read []wire.PreparedQuery
	if err := json.Unmarshal([]byte(ask("GET", path+"x", "", 200)), &read); err != nil || len(read) != 1 || !reflect.DeepEqual(read[0], want) {
		t.Errorf("%+v, %v", read, err)
	}
	if text := ask("POST", "/v1/query", `{"Failover": {}}`, 400); !strings.Contains(text, `json: unknown field "Failover"`) {
		t.Errorf("%s", text)
	}

	executed := ask("GET", path+"a/b/execute?near=_ip&limit=3&connect", "", 200, "X-Forwarded-For", "10.1.2.3, 10.0.0.1")
	req := lastCall[*wire.PreparedQueryExecuteRequest](t, f.servers, "PreparedQuery.Execute")
	if req.QueryIDOrName != "a/b" || req.Limit != 3 || !req.Connect || req.Source.Node != "_ip" || req.Source.Ip != "10.1.2.3" || req.Agent.Node != "node-0" || req.Agent.Datacenter != "dc1" {
		t.Errorf("%+v", req)
	}
	var answer map[string]any
	if err := json.Unmarshal([]byte(executed), &answer); err != nil {
		t.Fatalf("%s: %v", executed, err)
	}
	for key, want := range map[string]any{"Service": "web", "Datacenter": "dc2", "PeerName": "", "Failovers": 1.0, "KnownLeader": true, "NotModified": false} {
		if answer[key] != want {
			t.Errorf("%s: %v, want %v", key, answer[key], want)
		}
	}
	if !strings.Contains(executed, `"Address":"1.2.3.4"`) || !strings.Contains(executed, `"DNS":{"TTL":"10s"}`) {
		t.Errorf("%s", executed)
	}
	ask("GET", path+"geo/execute", "", 200, "X-Forwarded-For", "nonsense")
	if req := lastCall[*wire.PreparedQueryExecuteRequest](t, f.servers, "PreparedQuery.Execute"); req.Source.Ip != "127.0.0.1" || req.Source.Node != "" {
		t.Errorf("%+v", req.Source)
	}
	if got := ask("GET", path+"geo/explain", "", 200); !strings.HasPrefix(got, `{"Query":{"ID":"","Name":"geo"`) {
		t.Errorf("%s", got)
	}
	for _, limit := range []string{"x", "1.5", "99999999999"} {
		if text := ask("GET", path+"geo/execute?limit="+limit, "", 500); !strings.HasPrefix(text, "Bad limit: ") {
			t.Errorf("%s", text)
		}
	}
	ask("GET", path+"/execute", "", 301)
	ask("GET", path, "", 400)
	if resp := do(t, "PUT", "http://"+addr+path+"geo/execute", "{}"); resp.StatusCode != http.StatusMethodNotAllowed || resp.Header.Get("Allow") != "OPTIONS,GET" {
		t.Errorf("%d %v", resp.StatusCode, resp.Header)
	}
	if got := ask("DELETE", path+"some-id", "", 200); got != "" {
		t.Errorf("%q", got)
	}
	if req := lastCall[*wire.PreparedQueryRequest](t, f.servers, "PreparedQuery.Apply"); req.Op != "delete" || req.Query.ID != "some-id" {
		t.Errorf("%+v", req)
	}
	// This agent caches the answers itself.
	before := f.servers.count("PreparedQuery.Execute")
	for range 3 {
		ask("GET", path+"geo/execute?cached", "", 200)
	}
	if n := f.servers.count("PreparedQuery.Execute") - before; n != 1 {
		t.Errorf("asked %d times", n)
	}
}
