package main

import (
	"fmt"
	"slices"

	"github.com/miekg/dns"
)

// Besides its loaded nodes, the catalog has the two agents, their checks, and the service consul.
var catalogScene = scene{name: "catalog", sizes: []int{10, 5000}, load: loadDiscovery, rows: slices.Concat([]row{
	serverMemory,
	{name: "services", items: sizePlus(3), op: get("/v1/catalog/services")},
	{name: "services, token hides nodes", items: sizePlus(2), op: getHiding("/v1/catalog/services")},
	{name: "services ?node-meta, 1 node", items: exactly(3), op: get("/v1/catalog/services?node-meta=serial:1")},
	{name: "services ?node-meta, 1 node, token hides nodes", items: exactly(3), op: getHiding("/v1/catalog/services?node-meta=serial:1")},
	{name: "services ?filter", items: func(size int) int { return tenth(size) + 2 }, op: get("/v1/catalog/services" + filter(`"v1" in ServiceTags`))},
	{name: "services after a change", items: sizePlus(3), prepare: nodeComesAndGoes, op: get("/v1/catalog/services"), most: 1},
	{name: "nodes", items: sizePlus(2), op: get("/v1/catalog/nodes")},
	{name: "nodes ?node-meta, 1 node", items: one, op: get("/v1/catalog/nodes?node-meta=serial:1")},
	{name: "nodes ?filter, 1 node", items: one, op: get("/v1/catalog/nodes" + filter(`Meta.serial == "1"`))},
	{name: "nodes ?near", items: sizePlus(2), op: get("/v1/catalog/nodes?near=node-0")},
	{name: "node", op: numbered("/v1/catalog/node/node-%d")},
	{name: "service, 1 instance", items: one, op: numbered("/v1/catalog/service/svc-%d")},
	{name: "service, all nodes", items: all, op: get("/v1/catalog/service/web")},
	{name: "service ?tag, a tenth", items: tenth, op: get("/v1/catalog/service/web?tag=v1")},
	{name: "service ?filter, a tenth", items: tenth, op: get("/v1/catalog/service/web" + filter(`ServiceMeta.version == "1"`))},
	{name: "health state any", items: func(size int) int { return 2*size + 5 }, op: get("/v1/health/state/any")},
	{name: "health state critical, 1 check", items: one, op: get("/v1/health/state/critical")},
	{name: "health state ?node-meta, 1 node", items: exactly(3), op: get("/v1/health/state/any?node-meta=serial:1")},
	{name: "health checks, all nodes", items: all, op: get("/v1/health/checks/web")},
	{name: "health node", op: numbered("/v1/health/node/node-%d")},
	{name: "health service, 1 instance", items: one, op: numbered("/v1/health/service/svc-%d?passing")},
	{name: "health service ?cached, 3 instances", items: exactly(3), op: get("/v1/health/service/db?passing&cached")},
	{name: "health service ?near, 3 instances", items: exactly(3), op: get("/v1/health/service/db?near=node-0")},
	{name: "health service ?passing, all nodes", items: sizePlus(-1), op: get("/v1/health/service/web?passing")},
	{name: "health service, all nodes, token hides nodes", items: sizePlus(-1), op: getHiding("/v1/health/service/web")},
	{name: "health service, all nodes, after a change", items: all, prepare: flip("node-1", "web"), op: get("/v1/health/service/web"), most: 1},
	{name: "health service ?filter, a tenth", items: tenth, op: get("/v1/health/service/web" + filter(`Service.Meta.version == "1"`))},
	{name: "health service ?near, all nodes", items: all, op: get("/v1/health/service/web?near=node-0")},
	{name: "coordinate nodes", op: get("/v1/coordinate/nodes")},
	{name: "query execute, 3 instances", items: exactly(3), op: get("/v1/query/db/execute")},
	{name: "query execute, template", items: one, op: numbered("/v1/query/geo-svc-%d/execute")},
	{name: "query execute, nearest 3 of a tenth", items: func(size int) int { return min(tenth(size), 3) }, op: get("/v1/query/web/execute?limit=3")},
	{name: "DNS A, 1 instance", items: one, op: address("svc-#.service.consul")},
	{name: "DNS SRV, 3 instances", items: exactly(3), op: srvRecords("udp", "db.service.consul")},
	{name: "DNS SRV, 3 instances, TCP", items: exactly(3), op: srvRecords("tcp", "db.service.consul"), smallOnly: true},
	{name: "DNS A, all nodes", op: address("web.service.consul")},
	{name: "DNS SRV, all nodes, TCP", op: srvRecords("tcp", "web.service.consul")},
	{name: "DNS A with a tag, a tenth", op: address("v1.web.service.consul")},
	{name: "DNS node", items: one, op: address("node-#.node.consul")},
	{name: "DNS unknown name", op: lookup("udp", "none-#.service.consul", dns.TypeA, dns.RcodeNameError)},
	{name: "DNS query", items: exactly(3), op: address("db.query.consul")},
	{name: "DNS reverse", items: one, op: reverse("5.0.100.127")},
	{name: "DNS reverse, recursed", op: reverse("5.0.102.127")},
	{name: "DNS recursion", op: address("host-#.example.test"), smallOnly: true},
	{name: "check update", op: flip("node-2", "svc-2"), serial: true},
	{name: "register, deregister", op: nodeComesAndGoes},
	{name: "CLI catalog services", items: sizePlus(3), op: command(appToken, "catalog", "services")},
	{name: "CLI catalog nodes", items: sizePlus(3), op: command(appToken, "catalog", "nodes")},
	{name: "health service ?cached, all nodes", items: sizePlus(-1), start: passAgain, op: get("/v1/health/service/web?passing&cached")},
}, lastRows("/v1/catalog/service/db"))}

// getHiding reads with a token that may not see node-9.
func getHiding(path string) op { return call(request{path: path, token: hidingToken}) }

func instance(name string, i int) object {
	return object{
		"ID": name, "Service": name, "Port": 8000 + i%100,
		"Tags": []string{fmt.Sprint("v", i%10), "prod"}, "Meta": object{"version": fmt.Sprint(i % 10)},
	}
}

func checkOf(node, service, status string) object {
	return object{"Node": node, "CheckID": "service:" + service, "Name": "alive", "ServiceID": service, "Status": status, "Output": "HTTP 200 OK"}
}

// loadCatalog registers nodes. Each has an instance of web and a service of its own, with a check each. Three have an instance of db.
// The check of web on node-7 is critical.
func loadCatalog(c *cluster) error {
	var nodes, services, checks []object
	for i := range c.size {
		node := fmt.Sprint("node-", i)
		nodes = append(nodes, object{"Node": object{"Verb": "set", "Node": object{
			"Node": node, "Address": fmt.Sprintf("127.100.%d.%d", i/250, i%250+1),
			"Meta": object{"rack": fmt.Sprint(i % 10), "serial": fmt.Sprint(i)},
		}}})
		offered := []string{"web", fmt.Sprint("svc-", i)}
		if i < 3 {
			offered = append(offered, "db")
		}
		for _, name := range offered {
			status := "passing"
			if i == 7 && name == "web" {
				status = "critical"
			}
			services = append(services, object{"Service": object{"Verb": "set", "Node": node, "Service": instance(name, i)}})
			checks = append(checks, object{"Check": object{"Verb": "set", "Check": checkOf(node, name, status)}})
		}
	}
	for _, ops := range [][]object{nodes, services, checks} {
		if err := c.transact(ops); err != nil {
			return err
		}
	}
	return nil
}

// loadDiscovery adds prepared queries to the catalog, and coordinates for as many nodes as a server stores at one time.
func loadDiscovery(c *cluster) error {
	if err := loadCatalog(c); err != nil {
		return err
	}
	last := min(c.size, 500) - 1
	err := inParallel(last+1, loaders, func(i int) error {
		vector := []float64{float64(i*37%101) / 1000, 0, 0, 0, 0, 0, 0, 0}
		coordinate := object{"Vec": vector, "Error": 0.1, "Height": 0.0001}
		return c.send(manage(put("/v1/coordinate/update", object{"Node": fmt.Sprint("node-", i), "Coord": coordinate})))
	})
	if err != nil {
		return err
	}
	for _, query := range []object{
		{"Name": "db", "Service": object{"Service": "db", "OnlyPassing": true}},
		{"Name": "web", "Service": object{"Service": "web", "Tags": []string{"v1"}, "Near": "node-0"}},
		{"Name": "geo-", "Template": object{"Type": "name_prefix_match", "Regexp": "^geo-(.*)$"}, "Service": object{"Service": "${match(1)}"}},
	} {
		if err := c.send(manage(request{method: "POST", path: "/v1/query", body: query})); err != nil {
			return err
		}
	}
	return c.eventually("coordinates", func() error { return c.send(request{path: fmt.Sprint("/v1/coordinate/node/node-", last)}) })
}

// flip changes the status of a check in the catalog.
func flip(node, service string) op {
	return each(func(_ *cluster, i int) request {
		check := checkOf(node, service, []string{"passing", "warning"}[i%2])
		check["Output"] = fmt.Sprint(1e9 + i)
		return manage(put("/v1/catalog/register", object{"Node": node, "SkipNodeUpdate": true, "Check": check}))
	})
}

// passAgain undoes the flips of an earlier row.
func passAgain(c *cluster) error { return flip("node-1", "web")(c, 0) }

var nodeComesAndGoes = inTurn(each(registerNode), each(deregisterNode))

func registerNode(_ *cluster, i int) request {
	node := fmt.Sprint("new-", i)
	return manage(put("/v1/catalog/register", object{
		"Node": node, "Address": "127.101.0.1", "Service": instance("extra", i), "Check": checkOf(node, "extra", "passing"),
	}))
}

func deregisterNode(_ *cluster, i int) request {
	return manage(put("/v1/catalog/deregister", object{"Node": fmt.Sprint("new-", i)}))
}
