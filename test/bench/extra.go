package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/miekg/dns"
)

// extraScenes are no part of the table and its median. They measure elapsed times, what only Lictor has, and requests that bypass one of
// its optimizations. Their smallest sizes are for -short.
var extraScenes = []scene{
	{name: "failover", sizes: []int{3}, servers: 3, config: object{"performance": object{}}, rows: []row{
		{name: "from killing the leader to the next write", unit: milliseconds, serial: true, gauge: killLeader},
	}},

	{name: "latency", sizes: []int{10, 64}, servers: 3, load: loadKeys, rows: []row{
		latency("KV get", readKey(plain)),
		latency("KV put", writeKey),
		latency("registration of a service with a check", each(func(c *cluster, i int) request {
			return put("/v1/agent/service/register", object{"Name": fmt.Sprint("local-", i%c.size), "Port": i, "Check": ttlCheck(c)})
		})),
	}},

	{name: "https", sizes: []int{100}, load: loadKeys, rows: []row{
		{name: "get, new connection", op: readKey(newHTTPS)},
		{name: "get, new connection that offers to resume a session", op: readKey(resumedHTTPS)},
	}},

	{name: "audit-log", sizes: []int{100}, load: loadKeys, lictorOnly: true,
		config: object{"audit": object{"enabled": true, "sink": object{"file": object{"path": "audit.json"}}}},
		rows:   []row{{name: "get", op: readKey(plain)}},
	},

	{name: "views", sizes: []int{10, 1000}, load: loadCatalog, lictorOnly: true, rows: []row{
		watched("one instance changes", watch{path: "/v1/health/service/web?", alone: true}, flip("node-1", "web")),
		watched("one instance changes, no view", watch{path: "/v1/health/service/web?leader&", alone: true}, flip("node-1", "web")),
	}},

	{name: "dns-names", sizes: []int{1000, 100_000}, config: object{"dns_config": object{"use_cache": true}}, rows: []row{
		serverMemory.after(askForUnknownNames(theServer)),
		clientMemory.after(askForUnknownNames(theClient)),
	}},

	{name: "secure", sizes: []int{5, 21, 81}, start: startPlaintext, lictorOnly: true, rows: []row{
		elapsed("from plaintext to strict", secure),
		elapsed("new gossip key", rotateKey).after(becomeStrict),
		{name: "new gossip key, processor time", start: becomeStrict, op: rotateKey, once: true, bulk: true},
	}},

	{name: "joining", sizes: []int{5, 200}, start: startAuthority, lictorOnly: true, rows: []row{
		elapsed("all start together, and join with one token", joinTogether),
	}},
}

// elapsed is a row for the time that one operation takes.
func elapsed(name string, o op) row {
	return row{name: name, unit: milliseconds, serial: true, gauge: func(c *cluster) (float64, error) {
		began := time.Now()
		err := o(c, 0)
		return time.Since(began).Seconds() * 1000, err
	}}
}

// latency is a row for the mean time of an operation, while as many callers as the scene's size repeat it.
func latency(name string, o op) row {
	const repeats = 20
	r := elapsed(name, func(c *cluster, _ int) error {
		return inParallel(repeats*c.size, c.size, func(i int) error { return o(c, i) })
	})
	total := r.gauge
	r.gauge = func(c *cluster) (float64, error) {
		ms, err := total(c)
		return ms / repeats, err
	}
	return r.after(func(c *cluster) error { return inParallel(c.size, c.size, func(i int) error { return o(c, i) }) })
}

// killLeader returns the milliseconds until a write through the client agent succeeds. A write begins every 20 ms.
func killLeader(c *cluster) (float64, error) {
	var health struct{ FailureTolerance int }
	err := c.eventually("three voters", func() error {
		if err := c.decode(manage(request{path: "/v1/operator/autopilot/health"}), &health); err != nil || health.FailureTolerance > 0 {
			return err
		}
		return errors.New("the cluster cannot lose a server")
	})
	if err != nil {
		return 0, err
	}
	killed := time.Now()
	c.server().kill()
	written := make(chan struct{})
	succeed := sync.OnceFunc(func() { close(written) })
	for time.Since(killed) < patience {
		go func() {
			if writeOther(c, 0) == nil {
				succeed()
			}
		}()
		select {
		case <-written:
			return time.Since(killed).Seconds() * 1000, nil
		case <-time.After(20 * time.Millisecond):
		}
	}
	return 0, errors.New("no write has succeeded")
}

// askForUnknownNames asks an agent for as many different services, nodes and tags as the scene's size.
func askForUnknownNames(which func(*cluster) *agent) func(*cluster) error {
	const resolvers = 64
	shapes := []string{"u%d.service.consul", "u%d.node.consul", "u%d.consul.service.consul"}
	return func(c *cluster) error {
		return inParallel(resolvers, resolvers, func(first int) error {
			conn, err := dialDNS("udp", which(c))
			if err != nil {
				return err
			}
			defer conn.Close()
			for i := first; i < c.size && err == nil; i += resolvers {
				err = c.ask(conn, fmt.Sprintf(shapes[i%len(shapes)], i), dns.TypeA, dns.RcodeNameError)
			}
			return err
		})
	}
}

var (
	secure    = command("", "secure", "-yes")
	rotateKey = command("", "keyring", "-rotate")
)

func becomeStrict(c *cluster) error { return secure(c, 0) }

// startPlaintext starts as many agents as the scene's size. Three of them are servers.
func startPlaintext(c *cluster) error {
	for i := range c.size {
		var config object
		if i < 3 {
			config = object{"server": true, "bootstrap_expect": 3}
		}
		if err := c.add(fmt.Sprint("agent-", i), config); err != nil {
			return err
		}
	}
	return c.awaitAllAlive()
}

// startAuthority starts a server that issues certificates, and creates a join token.
func startAuthority(c *cluster) error {
	if err := c.add("server", object{"server": true, "authority": object{"enabled": true}, "retry_join": []string{}}); err != nil {
		return err
	}
	return c.eventually("a join token", func() error {
		token, err := c.runCommand("", "join-token", "create", fmt.Sprint("-uses=", c.size))
		if err != nil {
			return err
		}
		return os.WriteFile(c.joinTokenFile(), token, 0o600)
	})
}

func (c *cluster) joinTokenFile() string { return filepath.Join(c.dir, "join-token") }

func joinTogether(c *cluster, _ int) error {
	for i := range c.size {
		if err := c.add(fmt.Sprint("agent-", i), object{"join_token_file": c.joinTokenFile()}); err != nil {
			return err
		}
	}
	return c.awaitAllAlive()
}

// awaitAllAlive waits until the catalog has a passing gossip check for each agent.
func (c *cluster) awaitAllAlive() error {
	return c.eventually("all agents", func() error {
		reply, err := c.do(request{agent: c.server(), path: "/v1/health/state/passing", token: noToken, keep: true})
		if n := countItems(reply.body); err == nil && n != len(c.agents) {
			return fmt.Errorf("%d of %d are alive", n, len(c.agents))
		}
		return err
	})
}
