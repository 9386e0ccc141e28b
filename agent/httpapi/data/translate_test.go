package data

import (
	"testing"

	"lictor/rpc/wire"
)

func TestTranslationOfEachTag(t *testing.T) {
	type tags = map[string]string
	for _, row := range []struct {
		tags    tags // each with the port 81
		address string
		port    int
	}{
		{nil, "10.0.0.9", 80},
		{tags{"lan": "10.0.0.1"}, "10.0.0.9", 80},
		{tags{"lan_ipv4": "10.0.0.4"}, "10.0.0.4", 80},
		{tags{"lan_ipv4": "10.0.0.4", "lan_ipv6": "fd00::6"}, "fd00::6", 80},
		{tags{"wan": "192.0.2.1"}, "192.0.2.1", 81},
		{tags{"wan": "h.test"}, "h.test", 81},
		{tags{"wan_ipv4": "192.0.2.4"}, "192.0.2.4", 80},
		{tags{"wan": "192.0.2.1", "wan_ipv4": "192.0.2.4"}, "192.0.2.4", 81},
		{tags{"wan_ipv4": "192.0.2.4", "wan_ipv6": "2001:db8::6"}, "2001:db8::6", 80},

		// Consul shows the same for the rows above. For the others, see test/consul/differences.md.
		{tags{"wan": ""}, "10.0.0.9", 81},
		{tags{"wan": "192.0.2.1", "lan_ipv4": "10.0.0.4"}, "192.0.2.1", 81},
	} {
		withPorts := map[string]wire.ServiceAddress{}
		for tag, address := range row.tags {
			withPorts[tag] = wire.ServiceAddress{Address: address, Port: 81}
		}
		shared := wire.CheckServiceNode{
			Node:    &wire.Node{Address: "10.0.0.9", TaggedAddresses: row.tags},
			Service: &wire.NodeService{Address: "10.0.0.9", Port: 80, TaggedAddresses: withPorts},
		}
		if in := wanInstance(shared); in.Node.Address != row.address || in.Service.Address != row.address || in.Service.Port != row.port {
			t.Errorf("%v: node at %s, service at %s port %d", row, in.Node.Address, in.Service.Address, in.Service.Port)
		}
		if shared.Node.Address != "10.0.0.9" || shared.Service.Address != "10.0.0.9" {
			t.Errorf("%v: the shared reply has changed", row)
		}
		flat := wanServiceNode(&wire.ServiceNode{
			Address: "10.0.0.9", TaggedAddresses: row.tags, ServiceAddress: "10.0.0.9", ServicePort: 80, ServiceTaggedAddresses: withPorts,
		})
		if flat.Address != row.address || flat.ServiceAddress != row.address || flat.ServicePort != row.port {
			t.Errorf("%v: in the catalog, node at %s, service at %s port %d", row, flat.Address, flat.ServiceAddress, flat.ServicePort)
		}
	}
}

// Consul's agents copy the address of a service to wan_ipv4. On a node, only an operator sets that tag to the node's address.
func TestTranslationOfACopiedAddress(t *testing.T) {
	const lan = "10.0.0.9"
	for _, wan := range []string{"192.0.2.1", "2001:db8::1"} {
		in := wanInstance(wire.CheckServiceNode{
			Node:    &wire.Node{Address: lan, TaggedAddresses: map[string]string{"wan": wan, "wan_ipv4": lan}},
			Service: &wire.NodeService{Address: lan, TaggedAddresses: map[string]wire.ServiceAddress{"wan": {Address: wan}, "wan_ipv4": {Address: lan}}},
		})
		if in.Node.Address != lan || in.Service.Address != wan {
			t.Errorf("%s: node at %s, service at %s", wan, in.Node.Address, in.Service.Address)
		}
	}
}
