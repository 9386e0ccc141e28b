package data

import (
	"testing"

	"lictor/command/clitest"
)

func TestCatalog(t *testing.T) {
	const nodes = `[{"ID":"11111111-2222-3333-4444-555555555555","Node":"web-1","Address":"10.0.0.1","Datacenter":"dc1","TaggedAddresses":{"wan":"1.2.3.4","lan":"10.0.0.1"},"Meta":{"b":"2","a":"1"}},` +
		`{"ID":"","Node":"w","Address":"10.0.0.12","Datacenter":"dc1","TaggedAddresses":null,"Meta":null}]`
	const none = "No nodes match the given query - try expanding your search.\n"
	clitest.RunAPICases(t, []clitest.APICase{
		{Name: "datacenters", Args: clitest.Words("catalog datacenters"), Answers: map[string]string{"GET /v1/catalog/datacenters": `["dc1","dc2"]`}, Out: "dc1\ndc2\n"},
		{Name: "datacenters, an error", Args: clitest.Words("catalog datacenters"), Status: 1, ErrOut: "Error listing datacenters: Unexpected response code: 500 (boom)\n"},
		{Name: "nodes", Args: clitest.Words("catalog nodes"), Answers: map[string]string{"GET /v1/catalog/nodes": nodes},
			Out: "Node   ID        Address    DC\nweb-1  11111111  10.0.0.1   dc1\nw                10.0.0.12  dc1\n"},
		{Name: "nodes detailed", Args: clitest.Words("catalog nodes -detailed"), Answers: map[string]string{"GET /v1/catalog/nodes": nodes},
			Out: "Node   ID                                    Address    DC   TaggedAddresses            Meta\n" +
				"web-1  11111111-2222-3333-4444-555555555555  10.0.0.1   dc1  lan=10.0.0.1, wan=1.2.3.4  a=1, b=2\n" +
				"w                                            10.0.0.12  dc1                             \n"},
		{Name: "nodes, all flags", Args: clitest.Words("catalog nodes -near=_agent -node-meta=a=1 -node-meta=b=2 -filter=Node==w"), Answers: map[string]string{
			// The client library writes a map in any order.
			"GET /v1/catalog/nodes?filter=Node%3D%3Dw&near=_agent&node-meta=a%3A1&node-meta=b%3A2": `[]`,
			"GET /v1/catalog/nodes?filter=Node%3D%3Dw&near=_agent&node-meta=b%3A2&node-meta=a%3A1": `[]`}, ErrOut: none},
		{Name: "nodes of a service", Args: clitest.Words("catalog nodes -service=web"), Answers: map[string]string{"GET /v1/catalog/service/web": `[{"ID":"12345678-9","Node":"n","Address":"a","Datacenter":"dc1"},{"ID":"12345678-9","Node":"n","Address":"a","Datacenter":"dc1"}]`},
			Out: "Node  ID        Address  DC\nn     12345678  a        dc1\n"},
		{Name: "nodes of no service", Args: clitest.Words("catalog nodes -service=x"), Answers: map[string]string{"GET /v1/catalog/service/x": `[]`}, ErrOut: none},
		{Name: "nodes, bad metadata", Args: clitest.Words("catalog nodes -node-meta=a"), Status: 1, ErrOut: `~"a" is not key=value`},
		{Name: "nodes, an error", Args: clitest.Words("catalog nodes"), Status: 1, ErrOut: "Error listing nodes: Unexpected response code: 500 (boom)\n"},
		{Name: "services", Args: clitest.Words("catalog services"), Answers: map[string]string{"GET /v1/catalog/services": `{"web":["v2","v1"],"consul":[]}`}, Out: "consul\nweb\n"},
		{Name: "services with tags", Args: clitest.Words("catalog services -tags"), Answers: map[string]string{"GET /v1/catalog/services": `{"web":["v2","v1"],"consul":[]}`}, Out: "consul\nweb     v1,v2\n"},
		{Name: "services of a node", Args: clitest.Words("catalog services -tags -node=n"), Answers: map[string]string{"GET /v1/catalog/node/n": `{"Node":{"Node":"n"},"Services":{"w1":{"ID":"w1","Service":"web","Tags":["b"]},"w2":{"ID":"w2","Service":"web","Tags":["a","b"]}}}`}, Out: "web  a,b\n"},
		{Name: "services of no node", Args: clitest.Words("catalog services -node=n"), Answers: map[string]string{"GET /v1/catalog/node/n": "null"}, ErrOut: "No services match the given query - try expanding your search.\n"},
		{Name: "services, an argument", Args: clitest.Words("catalog services x"), Status: 1, ErrOut: "~Too many arguments (expected 0, got 1)"},
		{Name: "group", Args: clitest.Words("catalog"), Status: 1, ErrOut: "~Usage: lictor catalog <subcommand>"},
	})
}
