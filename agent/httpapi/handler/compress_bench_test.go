//go:build unix

package handler

import (
	"bytes"
	"fmt"
	"io"
	"testing"

	"lictor/internal/apijson"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// benchAnswer returns the JSON of a service that has as many instances as in the benchmarks of whole agents.
func benchAnswer() []byte {
	var instances []wire.CheckServiceNode
	for i := range 50 {
		node := fmt.Sprintf("node-%d", i)
		instances = append(instances, wire.CheckServiceNode{
			Node: &wire.Node{
				Node: node, Address: "10.0.0.1", Meta: map[string]string{"consul-network-segment": "", "consul-version": "1.21.4"},
				TaggedAddresses: map[string]string{"lan": "10.0.0.1", "wan": "10.0.0.1", "lan_ipv4": "10.0.0.1", "wan_ipv4": "10.0.0.1"},
			},
			Service: &wire.NodeService{ID: "web", Service: "web", Port: 80, Tags: []string{"v1", "blue"}, Meta: map[string]string{"version": "1"}},
			Checks: []*wire.HealthCheck{
				{Node: node, CheckID: wire.SerfHealth, Name: "Serf Health Status", Status: wire.HealthPassing, Output: "Agent alive and reachable"},
				{Node: node, CheckID: "service:web", Name: "Service 'web' check", Status: wire.HealthPassing, ServiceID: "web", ServiceName: "web", Type: "ttl"},
			},
		})
	}
	body, _, _ := apijson.Instances(instances, false).Encode(wire.DefaultResponseLimit)
	return body
}

// BenchmarkCompress measures what the compressor saves if answers are equal.
func BenchmarkCompress(b *testing.B) {
	var c compressor
	body := benchAnswer()
	expect.MeasureCPU(b, func() { c.compress(bytes.Clone(body)) })
}

func BenchmarkCompressFloor(b *testing.B) {
	body := benchAnswer()
	expect.MeasureCPU(b, func() { compressTo(io.Discard, bytes.Clone(body)) })
}
