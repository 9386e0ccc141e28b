package limits

import (
	"encoding/base64"
	"fmt"
	"runtime"
	"strings"
	"time"

	"lictor/rpc"
	"lictor/test/harness"
)

// This file has the trials for the subjects "requests" and "files".

func (c *cluster) headers() paths {
	const slack = 4 << 10 // net/http reads this much beyond the limit
	send := func(request string, n int) error {
		start := request + " HTTP/1.1\r\nHost: localhost\r\nX: "
		return c.sendRaw(200, start+letters(n+slack-len(start)-4)+"\r\n\r\n")
	}
	longKey := paths{"a long key": func(n int) error { return send("PUT /v1/kv/"+c.newLongName(n-slack), n) }}
	return joined(
		paths{"pages": func(n int) error { return send("GET /ui/access", n) }},
		c.readBack(longKey, func(n int) (string, string) { return "kv/" + c.lastLongName(n-slack), c.lastName() }),
	)
}

func (c *cluster) parameters() paths {
	get := func(path string) trial {
		return func(n int) error {
			_, err := c.client.Get(path + "?a" + strings.Repeat("&a", n-1))
			return err
		}
	}
	return paths{"API": get("/v1/catalog/nodes"), "pages": get("/ui/nodes")}
}

// bodies fills the body of a request with each kind of data that can grow.
func (c *cluster) bodies() paths {
	const tag = `"tag-%07d"`
	lastTag := func(n int) string { return last(fitting(tag, n)) }
	agentService := paths{"tags for the agent": func(n int) error {
		return entrance{agent: c.client}.send("PUT", "agent/service/register", withList(`{"Name":"`+c.newName()+`","Tags":%s}`, tag, n))
	}}
	agentService = c.readBack(agentService, func(n int) (string, string) { return "agent/service/" + c.lastName(), lastTag(n) })
	catalogService := c.overHTTP("tags for the catalog", func(api entrance, n int) error {
		text := `{"Node":"external","SkipNodeUpdate":true,"Service":{"Service":"` + c.newName() + `","Tags":%s}}`
		return api.send("PUT", "catalog/register", withList(text, tag, n))
	})
	var id string
	session := c.overHTTP("session", func(api entrance, n int) (err error) {
		id, _, err = api.create("PUT", "session/create", filled(`{"Node":"external","NodeChecks":[],"Name":"`+letters(n-100)+`"}`, n))
		return err
	})
	all := joined(
		c.readBack(joined(agentService, catalogService), func(n int) (string, string) { return "health/service/" + c.lastName(), lastTag(n) }),
		c.readBack(session, func(n int) (string, string) { return "session/info/" + id, letters(n - 100) }),
		c.ifSlow(joined(c.manyChecks(), c.manyPolicies())),
	)
	if c.raisedTo == 0 { // the rules have a limit of their own
		all = joined(all, c.largePolicies(func(body object, n int) string { return filled(toJSON(body), n) }))
	}
	return all
}

// manyChecks registers a service whose checks fit into the body, but not into one call to a server.
func (c *cluster) manyChecks() paths {
	check := `{"TTL":"24h","Notes":"%07d` + letters(220) + `"}`
	register := paths{"checks for the agent": func(n int) error {
		return entrance{agent: c.client}.send("PUT", "agent/service/register", withList(`{"Name":"`+c.newName()+`","Checks":%s}`, check, n))
	}}
	return c.readBack(register, func(n int) (string, string) {
		return "health/checks/" + c.lastName(), fmt.Sprintf(`"service:%s:%d"`, c.lastName(), len(fitting(check, n)))
	})
}

// padded returns a request with a field that the server skips. It has n bytes, with the fields that a caller adds.
func (c *cluster) padded(request object, n int) object {
	request["Token"], request["Datacenter"], request["Padding"] = rootToken, "dc1", letters(1<<16)
	b, err := rpc.AppendObject(nil, request)
	harness.Must(c.t, err)
	request["Padding"] = letters(1<<16 + n - len(b))
	return request
}

// largeCalls sends more data than the API permits. The settings belong to the API, so a call has only the limit for calls.
func (c *cluster) largeCalls() paths {
	data := letters(600 << 10)
	call := func(method string, request func() object) paths {
		return c.overRPC(method, func(n int) object { return c.padded(request(), n) })
	}
	entry := func() object { return object{"Key": c.newName(), "Value": data} }
	keys := joined(
		call("KVS.Apply", func() object { return object{"Op": "set", "DirEnt": entry()} }),
		call("Txn.Apply", func() object { return object{"Ops": []object{{"KV": object{"Verb": "set", "DirEnt": entry()}}}} }),
	)
	node := call("Catalog.Register", func() object {
		name := c.newName()
		return object{"Node": name, "Address": "10.0.0.2", "Check": object{"Node": name, "Name": "c", "Output": data}}
	})
	return joined(
		c.readBack(keys, func(int) (string, string) {
			return "kv/" + c.lastName(), base64.StdEncoding.EncodeToString([]byte(data))
		}),
		c.readBack(node, func(int) (string, string) { return "health/node/" + c.lastName(), data }),
		call("Catalog.ListNodes", func() object { return object{} }),
		call("Catalog.Deregister", func() object { return object{"Node": "external", "ServiceID": data} }),
	)
}

func (c *cluster) elementsOfCalls() paths {
	const others = 7 // the map, the name Padding, its list, and the names and values of Token and Datacenter
	return c.overRPC("Txn.Apply", func(n int) object { return object{"Padding": make([]int, n-others)} })
}

func (c *cluster) shortCalls() paths {
	return c.overRPC("Operator.RaftGetConfiguration", func(n int) object { return c.padded(object{}, n) })
}

func (c *cluster) apiConnections() paths {
	return paths{"API": func(n int) (err error) {
		if isOperator := runtime.GOOS == "linux" && strings.HasPrefix(c.origin.network, "127."); isOperator {
			n += 16
		}
		for i := 0; i < n && err == nil; i++ {
			err = c.sendRaw(201+n%2, "GET /v1/agent/version HTTP/1.1\r\nHost: localhost\r\n\r\n")
		}
		return err
	}}
}

func (c *cluster) serverConnections() paths {
	return paths{"RPC": func(n int) error {
		dial := c.origin.dialer(204 + n%2)
		for range n {
			conn, err := dial(c.t.Context(), "tcp", c.leader.Addr(harness.RPCPort))
			harness.Must(c.t, err)
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(harness.Patience))
			conn.Write(harness.Bytes(0, harness.PingCall))
			if _, err := conn.Read(make([]byte, 1<<10)); err != nil {
				return errCut
			}
		}
		return nil
	}}
}

func (c *cluster) configurationFiles() paths {
	return paths{"validate": func(n int) error { return c.validate(filled(`{"data_dir": "data"}`, n)) }}
}

// bundles returns a trial that validates a configuration whose ca_file has the text.
func (c *cluster) bundles(text func(n int) string) paths {
	return paths{"validate": func(n int) error {
		settings := object{"data_dir": "data", "bind_addr": "127.0.0.1", "verify_outgoing": true, "ca_file": c.file("ca.pem", text(n))}
		_, err := c.OK(c.t.TempDir(), "validate", c.file("a.json", toJSON(settings)))
		return err
	}}
}

func (c *cluster) largeBundles() paths {
	return c.bundles(func(n int) string { return filled(string(harness.MustCA(c.t, "CA").PEM), n) })
}

func (c *cluster) longBundles() paths {
	return c.ifSlow(c.bundles(func(n int) string {
		var text strings.Builder
		for _, name := range numbered("CA %d", n) {
			text.Write(harness.MustCA(c.t, name).PEM)
		}
		return text.String()
	}))
}

func (c *cluster) tokenFiles() paths {
	return paths{"-token-file": func(n int) error {
		_, err := c.OK(c.Dir, "catalog", "nodes", "-http-addr="+c.client.Addr(harness.HTTPPort), "-token-file="+c.file("token", filled(rootToken, n)))
		return err
	}}
}
