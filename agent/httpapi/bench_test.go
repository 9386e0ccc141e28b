//go:build unix

package httpapi

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"lictor/internal/apijson"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// get sends requests over one connection and reports the CPU time of both ends.
func get(b *testing.B, url string) {
	client := &http.Client{Transport: &http.Transport{DisableCompression: true}}
	one := func() {
		resp, err := client.Get(url)
		if err != nil {
			b.Fatal(err)
		}
		io.Copy(io.Discard, resp.Body)
		resp.Body.Close()
	}
	one()
	expect.MeasureCPU(b, one)
}

const benchMembers = 50

func BenchmarkMembers(b *testing.B) {
	_, addr := serve(b, Config{Backend: newFake(b, benchMembers)}, false)
	get(b, "http://"+addr+"/v1/agent/members")
}

// floor measures the cost of writing the same bytes from a plain handler.
func floor(b *testing.B, body []byte) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Write(body)
	}))
	defer srv.Close()
	get(b, srv.URL)
}

func BenchmarkMembersFloor(b *testing.B) {
	_, addr := serve(b, Config{Backend: newFake(b, benchMembers)}, false)
	body, err := io.ReadAll(do(b, "GET", "http://"+addr+"/v1/agent/members", "").Body)
	if err != nil {
		b.Fatal(err)
	}
	floor(b, body)
}

// loaded returns an API with a key and a service, which has as many instances as in the
// benchmarks of whole agents.
func loaded(b *testing.B) *fake {
	f := newFake(b, 1)
	f.apply(setKey("key", make([]byte, 64)))
	for i := range 50 {
		node := fmt.Sprintf("node-%d", i)
		f.register(&wire.RegisterRequest{
			Node: node, Address: "10.0.0.1", NodeMeta: map[string]string{"consul-network-segment": "", "consul-version": "1.21.4"},
			TaggedAddresses: map[string]string{"lan": "10.0.0.1", "wan": "10.0.0.1", "lan_ipv4": "10.0.0.1", "wan_ipv4": "10.0.0.1"},
			Service:         &wire.NodeService{ID: "web", Service: "web", Port: 80, Tags: []string{"v1", "blue"}, Meta: map[string]string{"version": "1"}},
			Checks: []*wire.HealthCheck{
				{CheckID: wire.SerfHealth, Name: "Serf Health Status", Status: wire.HealthPassing, Output: "Agent alive and reachable"},
				{CheckID: "service:web", Name: "Service 'web' check", Status: wire.HealthPassing, ServiceID: "web", ServiceName: "web", Type: "ttl"},
			},
		})
	}
	return f
}

const (
	benchKV      = "/v1/kv/key?stale"
	benchService = "/v1/health/service/web?stale"
)

func benchmark(b *testing.B, path string) {
	_, addr := serve(b, Config{Backend: loaded(b)}, false)
	get(b, "http://"+addr+path)
}

// benchmarkFloor measures the cost of writing the bytes that benchmark reads.
func benchmarkFloor(b *testing.B, path string) {
	_, addr := serve(b, Config{Backend: loaded(b)}, false)
	body, err := io.ReadAll(do(b, "GET", "http://"+addr+path, "").Body)
	if err != nil {
		b.Fatal(err)
	}
	floor(b, body)
}

func BenchmarkKV(b *testing.B)           { benchmark(b, benchKV) }
func BenchmarkKVFloor(b *testing.B)      { benchmarkFloor(b, benchKV) }
func BenchmarkService(b *testing.B)      { benchmark(b, benchService) }
func BenchmarkServiceFloor(b *testing.B) { benchmarkFloor(b, benchService) }
func BenchmarkCached(b *testing.B)       { benchmark(b, benchService+"&cached") }

func benchInstances(b *testing.B) []wire.CheckServiceNode {
	var reply wire.IndexedCheckServiceNodes
	must(b, loaded(b).RPC(b.Context(), wire.MethodHealthServiceNodes, &wire.ServiceSpecificRequest{ServiceName: "web"}, &reply))
	return reply.Nodes
}

// BenchmarkEncode measures what package apijson saves.
func BenchmarkEncode(b *testing.B) {
	list := benchInstances(b)
	expect.MeasureCPU(b, func() { apijson.Instances(list, false).Encode(wire.DefaultResponseLimit) })
}

func BenchmarkEncodeFloor(b *testing.B) {
	list := benchInstances(b)
	expect.MeasureCPU(b, func() { json.Marshal(list) })
}
