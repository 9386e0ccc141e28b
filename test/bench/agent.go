package main

import (
	"fmt"
	"regexp"
	"time"
)

var agentScene = scene{name: "agent", sizes: []int{10, 1000}, load: localServices(ttlCheck), rows: []row{
	clientMemory,
	{name: "services", items: all, op: get("/v1/agent/services")},
	{name: "services ?filter, 1 service", items: one, op: get("/v1/agent/services" + filter(`Service == "local-1"`))},
	{name: "checks", items: all, op: get("/v1/agent/checks")},
	{name: "service", op: numbered("/v1/agent/service/local-%d")},
	{name: "health by name", items: one, op: numbered("/v1/agent/health/service/name/local-%d")},
	{name: "self", op: get("/v1/agent/self"), smallOnly: true},
	{name: "members", items: exactly(2), op: get("/v1/agent/members"), smallOnly: true},
	{name: "status leader", op: get("/v1/status/leader"), smallOnly: true},
	{name: "metrics", op: get("/v1/agent/metrics"), smallOnly: true},
	{name: "metrics for Prometheus", op: get("/v1/agent/metrics?format=prometheus")},
	{name: "metrics for Prometheus, server", op: each(func(c *cluster, _ int) request {
		return request{agent: c.server(), via: gzipped, path: "/v1/agent/metrics?format=prometheus"}
	})},
	{name: "TTL pass", start: giveOutputs, op: ttlPass},
	{name: "TTL change, until in the catalog", op: ttlFlip, serial: true, most: 10},
	{name: "register, deregister", op: registerAndDeregister, serial: true, most: 10},
	{name: "catalog node", items: all, op: get("/v1/catalog/node/client")},
	{name: "health service, 1 instance", items: one, op: numbered("/v1/health/service/local-%d")},
	{name: "DNS A, 1 instance", items: one, op: address("local-#.service.consul")},
	{name: "event fire", op: fireEvent, serial: true, most: 20, smallOnly: true},
	{name: "event list", start: fireEvents, op: get("/v1/event/list"), smallOnly: true},
	{name: "reload", bulk: true, op: reload, most: 1},
	{name: "CLI validate", bulk: true, op: command(appToken, "validate", "client/config")},
	restart("client start", theClient, "/v1/kv/app/ready"),
}}

// checksScene has as many checks as its size, which all pass.
func checksScene(name string, newCheck func(c *cluster) object) scene {
	start := localServices(newCheck) // it is no load, because the agents' idle time is measured after that
	return scene{name: name, sizes: []int{1000}, rows: []row{{name: "one run", start: start, gauge: checkCost}, clientMemory.after(start)}}
}

// localServices gives the client agent as many services as the scene's size, in a file, and waits until the catalog has them.
func localServices(newCheck func(c *cluster) object) func(*cluster) error {
	return func(c *cluster) error {
		if _, done := c.ids.LoadOrStore("local services", ""); done {
			return nil
		}
		var services []object
		for i := range c.size {
			check := newCheck(c)
			check["status"] = "passing"
			services = append(services, object{
				"name": fmt.Sprint("local-", i), "port": 8000 + i, "tags": []string{"prod"}, "token": appToken, "check": check,
			})
		}
		if err := c.client().configure("services", object{"services": services}); err != nil {
			return err
		}
		if err := reload(c, 0); err != nil {
			return err
		}
		return c.eventually("the services in the catalog", func() error {
			c.settle()
			return c.expectItems("/v1/health/node/client", c.size+1)
		})
	}
}

var reload = call(manage(put("/v1/agent/reload", nil)))

const checkInterval = 5 * time.Second

func ttlCheck(*cluster) object { return object{"ttl": "1h"} }

func httpCheck(c *cluster) object {
	return object{"http": "http://" + c.standIns.web.Addr().String() + "/health", "interval": checkInterval.String()}
}

func tcpCheck(c *cluster) object {
	return object{"tcp": c.standIns.tcp.Addr().String(), "interval": checkInterval.String()}
}

// checkCost is a gauge for what one run of a check costs the client, after each has run twice.
func checkCost(c *cluster) (float64, error) {
	warmUp, length := 12*time.Second, 4*checkInterval
	if *short {
		warmUp, length = 0, checkInterval
	}
	time.Sleep(warmUp) // real time: the checks run
	before, runsBefore := c.read(), c.standIns.checked.Load()
	time.Sleep(length) // real time: the length of the measurement
	var runs int
	err := c.eventually("the checks", func() error {
		if runs = int(c.standIns.checked.Load() - runsBefore); runs < c.size {
			return fmt.Errorf("only %d have run", runs)
		}
		return nil
	})
	if err != nil {
		return 0, err
	}
	return c.figureSince(before, runs).Client, c.expectItems("/v1/health/state/critical", 0)
}

// inCatalog sends a change to the client agent, and waits until the catalog has it: until the server's answer for path matches.
func (c *cluster) inCatalog(change request, path string, want *regexp.Regexp) error {
	if err := c.send(change); err != nil {
		return err
	}
	before := c.received.Load()
	defer c.received.Store(before) // the number of attempts differs
	for index, end := "0", time.Now().Add(patience); time.Now().Before(end); {
		reply, err := c.do(request{agent: c.server(), path: path + "?wait=30s&index=" + index, keep: true})
		if err != nil || want.Match(reply.body) {
			return err
		}
		index = reply.index
	}
	return fmt.Errorf("%s does not match %s", path, want)
}

// ttlPass has a new output each time. Lictor skips the disk for an equal report in the same second, and real ones are seconds apart.
func ttlPass(c *cluster, i int) error {
	return c.send(put(fmt.Sprintf("/v1/agent/check/pass/service:local-%d?note=%d", i%c.size, 1e6+i), nil))
}

// giveOutputs gives each check its first output, which goes to the servers at once. Later ones wait.
func giveOutputs(c *cluster) error {
	err := inParallel(c.size, loaders, func(i int) error { return ttlPass(c, c.size*loaded+i) })
	time.Sleep(3 * time.Second) // real time: the agent sends the outputs
	return err
}

func ttlFlip(c *cluster, i int) error {
	status := []string{"passing", "warning"}[i%2]
	change := put("/v1/agent/check/update/service:local-1", object{"Status": status})
	return c.inCatalog(change, "/v1/health/checks/local-1", regexp.MustCompile(status))
}

func registerAndDeregister(c *cluster, _ int) error {
	const path = "/v1/health/checks/local-new"
	register := put("/v1/agent/service/register", object{"Name": "local-new", "Check": ttlCheck(c)})
	if err := c.inCatalog(register, path, regexp.MustCompile("local-new")); err != nil {
		return err
	}
	return c.inCatalog(put("/v1/agent/service/deregister/local-new", nil), path, regexp.MustCompile(`^\[\]`))
}

func fireEvent(c *cluster, _ int) error {
	c.events++
	return c.send(put("/v1/event/fire/deploy", value))
}

// fireEvents fills the client's list of events. Gossip brings them to the client, which takes seconds in Consul.
func fireEvents(c *cluster) error {
	const listed = 256 // the most that an agent keeps
	if err := inParallel(20, 1, func(i int) error { return fireEvent(c, i) }); err != nil {
		return err
	}
	return c.eventually("the events", func() error { return c.expectItems("/v1/event/list", min(c.events, listed)) })
}
