package limits

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/miekg/dns"

	"lictor/rpc"
	"lictor/test/harness"
)

// This file has the trials for the subjects "data" and "dns".

func (c *cluster) values() paths {
	put := c.overHTTP("kv", func(api entrance, n int) error { return api.send("PUT", "kv/"+c.newName(), letters(n)) })
	return c.readBack(joined(put, paths{"pages": c.valueInAForm}), func(n int) (string, string) {
		return "kv/" + c.lastName() + "?raw", letters(n)
	})
}

// valueInAForm creates a key with the form of the pages.
func (c *cluster) valueInAForm(n int) error {
	form := "index=0&name=" + c.newName() + "&value=" + letters(n)
	err := c.sendRaw(203, fmt.Sprintf("POST /ui/keys/ HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/x-www-form-urlencoded\r\n"+
		"Content-Length: %d\r\n\r\n%s", len(form), form))
	if answer, ok := errors.AsType[*harness.StatusError](err); ok && answer.Code == 303 { // to the page of the new key
		return nil
	}
	return err
}

func (c *cluster) transactions() paths {
	value := func(n int) string { return letters((n - 100) / 4 * 4) } // in base64
	set := c.overHTTP("txn", func(api entrance, n int) error {
		return api.send("PUT", "txn", filled(toJSON([]object{{"KV": object{"Verb": "set", "Key": c.newName(), "Value": value(n)}}}), n))
	})
	return c.readBack(set, func(n int) (string, string) { return "kv/" + c.lastName(), value(n) })
}

func (c *cluster) operations() paths {
	set := c.overHTTP("txn", func(api entrance, n int) error {
		var ops []object
		for _, key := range numbered(c.newName()+"/%d", n) {
			ops = append(ops, keyOp("set", key))
		}
		return api.send("PUT", "txn", ops)
	})
	gets := func(n int) object {
		return object{"Ops": slices.Repeat([]object{{"KV": object{"Verb": "get", "DirEnt": object{"Key": "ready"}}}}, n)}
	}
	return joined(
		c.readBack(set, func(n int) (string, string) {
			return "kv/" + c.lastName() + "?keys", last(numbered(c.lastName()+"/%d", n))
		}),
		c.overRPC("Txn.Apply", gets), c.overRPC("Txn.Read", gets),
	)
}

// relistedKeys sends a transaction that lists n keys more than the store has.
func (c *cluster) relistedKeys() paths {
	return c.ifSlow(paths{"through the client": func(n int) error {
		api := entrance{agent: c.client}
		harness.Must(c.t, api.send("DELETE", "kv/tree/?recurse", ""))
		response, err := api.ask("GET", "/v1/kv/?keys", "")
		var others []string
		harness.Must(c.t, errors.Join(err, json.Unmarshal(response, &others)))
		n += len(others)
		const times = 126 // that all keys below tree/ are listed again; the keys below tree/a/ are the rest
		var keys []object
		for i := range n / times {
			keys = append(keys, keyOp("set", fmt.Sprint(map[bool]string{true: "tree/a/", false: "tree/b/"}[i < n%times], i)))
		}
		for part := range slices.Chunk(keys, 128) {
			harness.Must(c.t, api.send("PUT", "txn", part))
		}
		return api.send("PUT", "txn", append(slices.Repeat([]object{keyOp("get-tree", "tree/")}, 1+times), keyOp("get-tree", "tree/a/")))
	}})
}

func (c *cluster) sessionTTLs() paths {
	var id string
	create := c.overHTTP("session", func(api entrance, n int) (err error) {
		id, _, err = api.create("PUT", "session/create", object{"Node": "external", "NodeChecks": []string{}, "TTL": fmt.Sprint(n, "h")})
		return err
	})
	return c.readBack(create, func(n int) (string, string) { return "session/info/" + id, fmt.Sprintf(`"%dh"`, n) })
}

func (c *cluster) nodeNames() paths {
	return joined(
		c.readBack(
			c.nodes(func(n int) (string, object) { return c.newLongName(n), nil }),
			func(n int) (string, string) { return "catalog/node/" + c.lastLongName(n), c.lastLongName(n) },
		),
		paths{inAFile: func(n int) error { return c.validateKey("node_name", letters(n)) }},
	)
}

func (c *cluster) metaPairs() paths {
	return c.metadata(func(n int) object {
		meta := object{}
		for _, name := range numbered("k%d", n) {
			meta[name] = "v"
		}
		return meta
	})
}

func (c *cluster) metaNames() paths {
	return c.metadata(func(n int) object { return object{letters(n): "v"} })
}

func (c *cluster) metaValues() paths {
	return c.metadata(func(n int) object { return object{"k": letters(n)} })
}

func (c *cluster) metadata(meta func(n int) object) paths {
	return joined(
		c.readBack(
			c.services(func(n int) object { return object{"Meta": meta(n)} }),
			func(n int) (string, string) { return "catalog/service/" + c.lastName(), toJSON(meta(n)) },
		),
		c.readBack(
			c.nodes(func(n int) (string, object) { return c.newName(), meta(n) }),
			func(n int) (string, string) { return "catalog/node/" + c.lastName(), toJSON(meta(n)) },
		),
		paths{"node_meta " + inAFile: func(n int) error { return c.validateKey("node_meta", meta(n)) }},
	)
}

func (c *cluster) proxySettings() paths {
	proxy := func(what string, settings func(config any) object) paths {
		all := c.services(func(n int) object { return object{"Proxy": settings(nestedMaps(n))} })
		delete(all, "service, "+inAFile) // the block has no effect there
		return labelled(what, all)
	}
	return c.readBack(joined(
		proxy("Config", func(config any) object { return object{"Config": config} }),
		proxy("Upstreams", func(config any) object { return object{"Upstreams": []object{{"Config": config}}} }),
	), func(n int) (string, string) { return "catalog/service/" + c.lastName(), toJSON(nestedMaps(n)) })
}

// services returns all ways to register a service with a new name and the fields.
func (c *cluster) services(fields func(n int) object) paths {
	service := func(nameKey string, n int) object {
		s := fields(n)
		s[nameKey] = c.newName()
		return s
	}
	register := func(n int) object {
		return object{"Node": "external", "Address": "10.0.0.1", "Service": service("Service", n)}
	}
	ops := func(n int) []object {
		return []object{{"Service": object{"Verb": "set", "Node": "external", "Service": service("Service", n)}}}
	}
	return labelled("service", joined(
		paths{
			"agent": func(n int) error {
				return entrance{agent: c.client}.send("PUT", "agent/service/register", service("Name", n))
			},
			inAFile: func(n int) error { return c.validateKey("service", service("Name", n)) },
		},
		c.catalogWrites(register, ops),
	))
}

// nodes returns all ways to put a node into the catalog.
func (c *cluster) nodes(node func(n int) (name string, meta object)) paths {
	register := func(n int) object {
		name, meta := node(n)
		return object{"Node": name, "Address": "10.0.0.1", "NodeMeta": meta}
	}
	ops := func(n int) []object {
		name, meta := node(n)
		return []object{{"Node": object{"Verb": "set", "Node": object{"Node": name, "Address": "10.0.0.1", "Meta": meta}}}}
	}
	return labelled("node", c.catalogWrites(register, ops))
}

// catalogWrites returns all ways to send a registration, or the same as a transaction.
func (c *cluster) catalogWrites(register func(n int) object, ops func(n int) []object) paths {
	return joined(
		c.overHTTP("catalog", func(api entrance, n int) error { return api.send("PUT", "catalog/register", register(n)) }),
		c.overHTTP("txn", func(api entrance, n int) error { return api.send("PUT", "txn", ops(n)) }),
		c.overRPC("Catalog.Register", register),
		c.overRPC("Txn.Apply", func(n int) object { return object{"Ops": ops(n)} }),
	)
}

// outputs returns all ways to report a check.
func (c *cluster) outputs() paths {
	// whole returns errCut unless the check with the latest name has all n letters of its output.
	whole := func(api entrance, path string, n int) error {
		response, err := api.ask("GET", path+"?filter=CheckID=="+c.lastName(), "")
		harness.Must(c.t, err)
		if !strings.Contains(string(response), `"Status":"passing"`) || !strings.Contains(string(response), letters(n-1)) {
			c.t.Errorf("the check has lost its status or the end of its output: %.300s", response)
		}
		if !strings.Contains(string(response), letters(n)) {
			return errCut
		}
		return nil
	}
	check := func(n int) object {
		return object{"Node": "external", "Name": c.newName(), "CheckID": c.lastName(), "Status": "passing", "Output": letters(n)}
	}
	catalog := func(what, path string, body func(n int) any) paths {
		return c.overHTTP(what, func(api entrance, n int) error {
			harness.Must(c.t, api.send("PUT", path, body(n)))
			return whole(api, "/v1/health/node/external", n)
		})
	}
	agent := func(report func(api entrance, n int) error) trial {
		return func(n int) error {
			api := entrance{agent: c.client}
			harness.Must(c.t, errors.Join(api.send("PUT", "agent/check/register", object{"Name": c.newName(), "TTL": "1h"}), report(api, n)))
			return whole(api, "/v1/agent/checks", n)
		}
	}
	return c.readBack(joined(
		paths{
			"update": agent(func(api entrance, n int) error {
				return api.send("PUT", "agent/check/update/"+c.lastName(), object{"Status": "passing", "Output": letters(n)})
			}),
			"note": agent(func(api entrance, n int) error {
				return api.send("PUT", "agent/check/pass/"+c.lastName()+"?note="+letters(n), "")
			}),
		},
		catalog("Check", "catalog/register", func(n int) any { return object{"Node": "external", "SkipNodeUpdate": true, "Check": check(n)} }),
		catalog("Checks", "catalog/register", func(n int) any {
			return object{"Node": "external", "SkipNodeUpdate": true, "Checks": []object{check(n)}}
		}),
		catalog("txn", "txn", func(n int) any { return []object{{"Check": object{"Verb": "set", "Check": check(n)}}} }),
	), func(n int) (string, string) {
		return "health/state/passing?filter=CheckID==" + c.lastName(), letters(n)
	})
}

// events returns all ways to fire an event of n bytes.
func (c *cluster) events() paths {
	encoded := func(n int) object {
		event, err := rpc.AppendObject(nil, object{"ID": letters(36), "n": "e", "p": letters(n - 1), "v": 1})
		harness.Must(c.t, err)
		return object{"Name": "e", "Payload": event}
	}
	return joined(
		c.overHTTP("payload", func(api entrance, n int) error { return api.send("PUT", "event/fire/e", letters(n-1)) }),
		c.overHTTP("name and filters", func(api entrance, n int) error { // the name is sent twice
			return api.send("PUT", "event/fire/"+letters(n-4)+"?node=a&service=a&tag=a", "a")
		}),
		c.overRPC("Internal.EventFire", encoded),
		paths{
			"local RPC": func(n int) error {
				return c.local("lictor-event", object{"Event": object{"n": "e", "p": letters(n - 1)}})
			},
			"local RPC of Serf": func(n int) error { return c.local("event", object{"Name": "e", "Payload": letters(n - 1)}) },
		},
	)
}

// local sends a command to the local RPC of the client.
func (c *cluster) local(command string, request object) error {
	conn, err := net.DialTimeout("tcp", c.client.Addr(harness.LocalPort), harness.Patience)
	harness.Must(c.t, err)
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(harness.Patience))
	handle := &codec.MsgpackHandle{}
	out, in := codec.NewEncoder(conn, handle), codec.NewDecoder(conn, handle)
	for _, part := range []object{{"Command": "handshake", "Seq": 1}, {"Version": 1}, {"Command": command, "Seq": 2}, request} {
		harness.Must(c.t, out.Encode(part))
	}
	var answer struct{ Error string }
	harness.Must(c.t, errors.Join(in.Decode(&answer), in.Decode(&answer)))
	if answer.Error != "" {
		return errors.New(answer.Error)
	}
	return nil
}

func (c *cluster) largeQueries() paths { return c.storedQueries(c.queryOfSize()) }

func (c *cluster) longTemplates() paths {
	return joined(
		c.storedQueries(func(n int) object { return c.template(letters(n)) }),
		c.overHTTP("without a type of template", func(api entrance, n int) error {
			query := c.template("")
			query["Template"] = object{"Regexp": letters(n)}
			return api.send("POST", "query", query)
		}),
	)
}

func (c *cluster) queryNames() paths {
	return c.readBack(
		c.queries(func(n int) object { return object{"Name": c.newLongName(n), "Service": object{"Service": "x"}} }),
		func(n int) (string, string) { return "query/" + c.lastLongName(n) + "/execute", `"Service":"x"` },
	)
}

// storedQueries is like queries, and executes each query.
func (c *cluster) storedQueries(query func(n int) object) paths {
	return c.readBack(c.queries(query), func(int) (string, string) { return "query/" + c.lastName() + "/execute", `"Service":"x"` })
}

func (c *cluster) template(regexp string) object {
	return object{"Name": c.newName(), "Service": object{"Service": "x"}, "Template": object{"Type": "name_prefix_match", "Regexp": regexp}}
}

// queryOfSize returns a function that makes a prepared query of n bytes. The servers count the fields that a client leaves
// out, so they are asked for the size.
func (c *cluster) queryOfSize() func(n int) object {
	query := func(tag int) object {
		return object{"Name": c.newName(), "Service": object{"Service": "x", "Tags": []string{letters(tag)}}}
	}
	const tag = 200 << 10
	refusal := entrance{agent: c.leader}.send("POST", "query", query(tag))
	found := regexp.MustCompile(`has (\d+) bytes`).FindStringSubmatch(fmt.Sprint(refusal))
	if found == nil {
		c.t.Fatalf("the refusal of a large query does not name its size: %v", refusal)
	}
	size, _ := strconv.Atoi(found[1])
	return func(n int) object { return query(n - (size - tag)) }
}

// queries returns all ways to store a prepared query.
func (c *cluster) queries(query func(n int) object) paths {
	update := func(api entrance, n int) error {
		id, _, err := api.create("POST", "query", object{"Name": c.newName(), "Service": object{"Service": "x"}})
		harness.Must(c.t, err)
		q := query(n)
		if tags, hasTags := q["Service"].(object)["Tags"].([]string); hasTags {
			tags[0] = tags[0][len(id):] // the ID counts, too
		}
		return api.send("PUT", "query/"+id, q)
	}
	return joined(
		c.overHTTP("new query", func(api entrance, n int) error { return api.send("POST", "query", query(n)) }),
		c.overHTTP("changed query", update),
		c.overRPC("PreparedQuery.Apply", func(n int) object { return object{"Op": "create", "Query": query(n)} }),
	)
}

// aliases registers n nodes whose addresses are the names of the next nodes, and asks for the address at the end.
func (c *cluster) aliases() paths {
	var first string
	resolve := func(n int) error {
		address := "10.0.0.7"
		for range n + 1 {
			first = c.newName()
			harness.Must(c.t, entrance{agent: c.client}.send("PUT", "catalog/register", object{"Node": first, "Address": address}))
			address = first + ".node.consul"
		}
		answer, err := c.askDNS(address+".", dns.TypeA)
		harness.Must(c.t, err)
		if !strings.Contains(answer.String(), "10.0.0.7") {
			return errCut
		}
		return nil
	}
	return c.readBack(paths{"nodes": resolve}, func(int) (string, string) { return "catalog/node/" + first, ".node.consul" })
}
