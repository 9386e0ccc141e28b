package dns_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"lictor/test/harness"
)

// instance is one service on a node that has no agent.
type instance struct {
	node, addr  string
	meta        map[string]string
	tagged      map[string]string // addresses of the node
	name        string            // of the service; "": the node alone
	service     string            // its address; "": the node's
	port        int
	tags        []string
	status      string // "": passing
	passing     int    // weights; 0: the default
	warning     int
	serviceTags map[string]api.ServiceAddress // addresses of the service
}

// register puts an instance into the catalog of the place's datacenter.
func (p *place) register(t testing.TB, i instance) {
	t.Helper()
	r := &api.CatalogRegistration{
		Datacenter: p.dc, Node: i.node, Address: i.addr, NodeMeta: i.meta, TaggedAddresses: i.tagged,
	}
	if i.name != "" {
		r.Service = &api.AgentService{ID: i.name, Service: i.name, Address: i.service, Port: i.port, Tags: i.tags, TaggedAddresses: i.serviceTags}
		if i.passing > 0 {
			r.Service.Weights = api.AgentWeights{Passing: i.passing, Warning: i.warning}
		}
		status := i.status
		if status == "" {
			status = "passing"
		}
		r.Checks = api.HealthChecks{{Node: i.node, CheckID: i.name + "-check", Name: "c", Status: status, ServiceID: i.name}}
	}
	harness.Must(t, harness.Poll("the registration of "+i.node, func() error { // it fails if the leader steps down meanwhile
		_, err := p.Catalog().Register(r, &api.WriteOptions{Datacenter: p.dc})
		return err
	}))
}

const longMeta = 400 // bytes of a value that does not fit into one string of a TXT

// fill registers what the tables ask for.
func (p *place) fill(t testing.TB) {
	t.Helper()
	rack := map[string]string{"rack": "r9"}
	for _, i := range []instance{
		{node: "w9", addr: "10.0.0.9", meta: rack, name: "web", port: 809, tags: []string{"v1", "v1.2"}, passing: 9, warning: 1},
		{node: "w8", addr: "10.0.0.8", name: "web", port: 808, tags: []string{"A"}, status: "warning", passing: 7, warning: 3},
		{node: "w7", addr: "10.0.0.7", name: "web", port: 807, tags: []string{"v1"}, status: "critical"},
		{node: "w7", addr: "10.0.0.7", name: "down", port: 1, status: "critical"},
		{node: "w9", addr: "10.0.0.9", meta: rack, name: "node", port: 1},
		{node: "w9", addr: "10.0.0.9", meta: rack, name: "query", port: 2},
		{node: "w9", addr: "10.0.0.9", meta: rack, name: "my_svc", port: 3},
		{node: "w8", addr: "10.0.0.8", name: "zero"},
		{node: "w8", addr: "10.0.0.8", name: "svcip", service: "10.9.9.9", port: 90},
		{node: "w8", addr: "10.0.0.8", name: "ext", service: "db.example.net", port: 90},
		{node: "w8", addr: "10.0.0.8", name: "inzone", service: strings.TrimSuffix(p.full("w9.node%"), "."), port: 91},
		{node: "w8", addr: "10.0.0.8", name: "self", service: strings.TrimSuffix(p.full("self.service~"), "."), port: 92},
		{node: "w8", addr: "10.0.0.8", name: "ring1", service: strings.TrimSuffix(p.full("ring2.service~"), "."), port: 93},
		{node: "w8", addr: "10.0.0.8", name: "ring2", service: strings.TrimSuffix(p.full("ring1.service~"), "."), port: 94},
		{node: "w8", addr: "10.0.0.8", name: "both", service: "10.1.1.1", port: 1},
		{node: "w9", addr: "10.0.0.9", meta: rack, name: "both", service: "both.example.net", port: 2},
		{node: "w8", addr: "10.0.0.8", name: "names", service: "one.example.net", port: 1},
		{node: "w9", addr: "10.0.0.9", meta: rack, name: "names", service: "two.example.net", port: 1},
		{node: "w8", addr: "10.0.0.8", name: "twice", service: "10.1.1.2", port: 1},
		{node: "w9", addr: "10.0.0.9", meta: rack, name: "twice", service: "10.1.1.2", port: 1},
		{node: "n6", addr: "2001:db8::6", name: "six", port: 6},
		{node: "n6", addr: "2001:db8::6", name: "svc6", service: "2001:db8::66", port: 66},
		{node: "n6", addr: "2001:db8::6", name: "dual", port: 46},
		{node: "w8", addr: "10.0.0.8", name: "dual", port: 46},
		{node: "a.b", addr: "10.0.0.11"},
		{node: "outside", addr: "10.0.0.13", meta: map[string]string{"external-node": "true"}, name: "outside", port: 13},
		{node: "CapiTal", addr: "10.0.0.14", name: "CapiTals", port: 14},
		{node: "hostnode", addr: "host.example.net"},
		{node: "w8", addr: "10.0.0.8", name: "tagged", service: "10.3.0.1", port: 5, serviceTags: map[string]api.ServiceAddress{
			"lan_ipv4": {Address: "10.3.0.4", Port: 54}, "lan_ipv6": {Address: "2001:db8::36", Port: 56},
		}},
		{node: "abroad", addr: "10.4.0.1", tagged: map[string]string{"lan": "10.4.0.1", "wan": "192.0.2.41"}, name: "abroad", port: 41},
		{node: "abroad", addr: "10.4.0.1", tagged: map[string]string{"lan": "10.4.0.1", "wan": "192.0.2.41"}, name: "abroadip", service: "10.4.0.2", port: 42,
			serviceTags: map[string]api.ServiceAddress{"lan": {Address: "10.4.0.2", Port: 42}, "wan": {Address: "192.0.2.42", Port: 4242}}},
		{node: "notes", addr: "10.0.0.12", meta: map[string]string{"long": strings.Repeat("x", longMeta), "rfc1035-raw": "a=b", "RFC1035-Big": "plain"}, name: "noted", port: 12},
	} {
		p.register(t, i)
	}
	for i := range 10 {
		p.register(t, instance{node: fmt.Sprintf("ten-%d", i), addr: fmt.Sprintf("10.5.0.%d", i+1), meta: map[string]string{"n": fmt.Sprint(i)}, name: "ten", port: 5000 + i})
	}
	// Agents may read from a server that does not have all of it yet.
	harness.Must(t, harness.Poll("every server to have the catalog", func() error {
		for _, a := range p.cluster.Agents() {
			if a.Datacenter != p.dc || !a.Server {
				continue
			}
			list, _, err := connect(t, a).Catalog().Service("ten", "", &api.QueryOptions{AllowStale: true})
			if err != nil || len(list) != 10 {
				return fmt.Errorf("%s has %d instances: %w", a.Name, len(list), err)
			}
		}
		return nil
	}))
}
