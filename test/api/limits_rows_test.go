package api

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/rpc"
	"lictor/test/harness"
)

// This file has the trials of TestLimitsAsStated.

// rows returns the trials for each number in each row of limits.md.
func (c *limitsCluster) rows() map[string][]paths {
	rows := c.rowsOfRequests()
	maps.Copy(rows, c.rowsOfData())
	maps.Copy(rows, c.rowsOfNesting())
	maps.Copy(rows, c.rowsOfCalls())
	return rows
}

func letters(n int) string             { return strings.Repeat("a", n) }
func filled(text string, n int) string { return text + strings.Repeat(" ", n-len(text)) }

func enclosed(open, text, end string, times int) string {
	return strings.Repeat(open, times) + text + strings.Repeat(end, times)
}

// nestedMaps returns maps that are nested levels deep.
func nestedMaps(levels int) any {
	var v any = 1
	for range levels {
		v = object{"a": v}
	}
	return v
}

func keyOp(verb, key string) object { return object{"KV": object{"Verb": verb, "Key": key}} }

func (c *limitsCluster) rowsOfRequests() map[string][]paths {
	header := func(path string) string { return "GET " + path + " HTTP/1.1\r\nHost: localhost\r\nX: " }
	longHeader := func(path string) trial {
		return func(n int) error { return c.sendRaw(200, header(path)+letters(n+4<<10-len(header(path))-4)+"\r\n\r\n") }
	}
	params := func(path string) trial {
		return func(n int) error {
			_, err := c.client.Get(path + "?a" + strings.Repeat("&a", n-1))
			return err
		}
	}
	body := func(path, text string) paths {
		return c.overHTTP(path, func(api entrance, n int) error { return api.send("PUT", path, filled(text, n)) })
	}
	joinToken := func(request func(n int) object) paths {
		return paths{"API": func(n int) error { return entrance{agent: c.authority}.send("PUT", "authority/join-token", request(n)) }}
	}
	return map[string][]paths{
		"a configuration file": {{
			"validate": func(n int) error { return c.validate(filled(`{"data_dir": "data"}`, n)) },
		}},
		"the header of a request to the API, with its URL": {{"API": longHeader("/v1/agent/version"), "pages": longHeader("/ui/access")}},
		"the body of a request to the API": {joined(
			body("session/create", `{"Node": "external", "NodeChecks": []}`),
			body("catalog/register", `{"Node": "external", "Address": "10.0.0.1"}`),
		)},
		"`?filter=`": {c.filters(func(selector string, n int) string {
			return filled(selector+"==a", n)
		}, paths{"a list of names": func(n int) error {
			list := filled(strings.Repeat("ID==a or ", n/9-1)+"ID==a", n)
			return entrance{agent: c.client}.send("GET", "catalog/nodes?filter="+url.QueryEscape(list), "")
		}})},
		"parameters in a URL": {{"API": params("/v1/catalog/nodes"), "pages": params("/ui/nodes")}},
		"connections to the API from one address": {{"API": func(n int) (err error) {
			if runtime.GOOS == "linux" { // where the agent knows that we are operators
				n += 16
			}
			for i := 0; i < n && err == nil; i++ {
				err = c.sendRaw(201+n%2, header("/v1/agent/version")+"\r\n\r\n")
			}
			return err
		}}},
		"connections to a server from one address": {{"rpc/server_admit_test.go:TestEstablishedConnectionsMakeRoom": nil}},
		"requests to a server per second": {{
			"agent/server/call/limits_test.go:TestRequestLimits": nil, "agent/server/call/limits_test.go:TestEveryWriteIsLimited": nil,
		}},
		"memory for requests and answers": {{
			"agent/httpapi/memory_test.go:TestMemoryOfCallers": nil, "rpc/server_budget_test.go:TestMemoryOfRequests": nil,
		}},
		"DNS": {{"agent/dns/upstream_test.go:TestRecursionLimit": nil}},
		"the token of a login, or of an agent with `auto_config`": {refusedWith("more than", c.logins(letters))},
		"join tokens": {
			{"agent/server/state/jointoken_test.go:TestEndedJoinTokensAreRemoved": nil},
			joinToken(func(n int) object { return object{"Uses": n} }),
			joinToken(func(n int) object { return object{"TTL": fmt.Sprint(24*n, "h")} }),
		},
		"a user event": {c.events()},
	}
}

func (c *limitsCluster) rowsOfData() map[string][]paths {
	pairs := func(n int) object {
		meta := object{}
		for i := range n {
			meta[fmt.Sprint("k", i)] = "v"
		}
		return meta
	}
	metadata := func(meta func(n int) object) paths {
		return joined(
			c.services(func(n int) object { return object{"Meta": meta(n)} }),
			c.nodes(func(n int) (string, object) { return "external", meta(n) }),
			paths{"node_meta in a file": func(n int) error { return c.validateKey("node_meta", meta(n)) }},
		)
	}
	proxy := func(what string, settings func(config any) object) paths {
		all := c.services(func(n int) object { return object{"Proxy": settings(nestedMaps(n))} })
		delete(all, "service, a file") // the block has no effect there
		return labelled(what, all)
	}
	deletions := func(n int) []object { return slices.Repeat([]object{keyOp("delete", "x")}, n) }
	wireOps := func(verb string) func(n int) object {
		return func(n int) object {
			return object{"Ops": slices.Repeat([]object{{"KV": object{"Verb": verb, "DirEnt": object{"Key": "honest"}}}}, n)}
		}
	}
	return map[string][]paths{
		"the value of a key": {joined(
			c.overHTTP("kv", func(api entrance, n int) error { return api.send("PUT", "kv/large", letters(n)) }),
			paths{"pages": c.valueInAForm},
		)},
		"a transaction": {
			c.overHTTP("txn", func(api entrance, n int) error {
				return api.send("PUT", "txn", filled(`[{"KV": {"Verb": "delete", "Key": "large"}}]`, n))
			}),
			joined(
				c.overHTTP("txn", func(api entrance, n int) error { return api.send("PUT", "txn", deletions(n)) }),
				c.overRPC("Txn.Apply", wireOps("get")), c.overRPC("Txn.Read", wireOps("get")),
			),
		},
		"the keys that a transaction lists (`get-tree`)": {{"through the client": c.listedKeys}},
		"a prepared query": {
			c.queries(c.queryOfSize()),
			joined(
				c.queries(func(n int) object { return c.template(letters(n)) }),
				c.overHTTP("without a type of template", func(api entrance, n int) error {
					query := c.template("")
					query["Template"] = object{"Regexp": letters(n)}
					return api.send("POST", "query", query)
				}),
			),
		},
		"metadata of a service, and `node_meta`": {
			metadata(pairs),
			metadata(func(n int) object { return object{letters(n): "v"} }),
			metadata(func(n int) object { return object{"k": letters(n)} }),
		},
		"settings in the `Proxy` of a service": {joined(
			proxy("Config", func(config any) object { return object{"Config": config} }),
			proxy("Upstreams", func(config any) object { return object{"Upstreams": []object{{"Config": config}}} }),
		)},
		"the name of a node": {joined(
			c.nodes(func(n int) (string, object) { return letters(n), nil }),
			paths{"a file": func(n int) error { return c.validateKey("node_name", letters(n)) }},
		)},
		"the output of a check": {c.outputs()},
	}
}

func (c *limitsCluster) rowsOfNesting() map[string][]paths {
	const tooDeep = "levels deep"
	bodies := paths{}
	for _, path := range []string{"txn", "catalog/register", "agent/service/register", "acl/policy", "query/x", "session/create"} {
		bodies[path] = func(n int) error { return entrance{agent: c.client}.send("PUT", path, nestedMaps(n)) }
	}
	rules := func(language string, text func(n int) string) paths {
		policy := func(n int) object { return object{"Name": c.newName(), "Rules": text(n)} }
		return labelled(language, refusedWith(tooDeep, joined(
			c.overHTTP("API", func(api entrance, n int) error { return api.send("PUT", "acl/policy", policy(n)) }),
			c.overRPC("ACL.PolicySet", func(n int) object { return object{"Policy": policy(n)} }),
		)))
	}
	expressions := func(text func(selector string, n int) string) paths { return c.filters(text, c.selectors(text)) }
	regexps := func(text func(n int) string, more ...paths) paths {
		return joined(append(more,
			expressions(func(selector string, n int) string { return selector + " matches `" + text(n) + "`" }),
			c.queries(func(n int) object { return c.template(text(n)) }),
			c.overHTTP("event", func(api entrance, n int) error {
				return api.send("PUT", "event/fire/e?node="+url.QueryEscape(text(n)), "")
			}),
		)...)
	}
	members := func(text func(n int) string) paths {
		return paths{"local RPC": func(n int) error { return c.local("members-filtered", object{"Name": text(n)}) }}
	}
	groups := func(n int) string { return enclosed("(", "a", ")", n) }
	classes := func(n int) string { return strings.Repeat(`\pN`, n) }
	// The manual gives this number roughly, so the trials are a thousand below and above it.
	repetitions := func(n int) string { return strings.Repeat("a{500}", (n-1000+n%2*2000)/1000) }
	return map[string][]paths{
		"JSON in the body of a request": {refusedWith(tooDeep, bodies)},
		"JSON in the token of a login, or of an agent with `auto_config`": {refusedWith(tooDeep, joined(
			labelled("header", c.logins(func(n int) string { return webToken(nestedMaps(n), object{}) })),
			labelled("claims", c.logins(func(n int) string { return webToken(object{"alg": "ES256"}, nestedMaps(n)) })),
		))},
		"the rules of a policy": {joined(
			rules("HCL", func(n int) string { return enclosed("a {", "", "}", n) }),
			rules("JSON", func(n int) string { return enclosed(`{"a":`, "1", "}", n) }),
		)},
		"a filter, and the selector of a binding rule": {
			expressions(func(selector string, n int) string {
				comparison := selector + " == a"
				return enclosed("(", comparison, ") and "+comparison+" or "+comparison, n) // the parser takes these in few steps
			}),
			expressions(func(selector string, n int) string { return strings.Repeat("not ", n) + selector + " == a" }),
		},
		"the regular expressions of a filter, a selector, a template or an event": {
			regexps(groups, members(func(n int) string { return groups(n - 1) })), // the agent adds a group
			regexps(classes, members(classes)),
			refusedWith("repeat more than", regexps(repetitions, members(repetitions))),
		},
	}
}

func (c *limitsCluster) rowsOfCalls() map[string][]paths {
	// padded returns a request with a field that the server skips. It has n bytes, with the fields that a caller adds.
	padded := func(request object, n int) object {
		request["Token"], request["Datacenter"], request["Padding"] = rootToken, "dc1", letters(1<<16)
		b, err := rpc.AppendObject(nil, request)
		harness.Must(c.t, err)
		request["Padding"] = letters(1<<16 + n - len(b))
		return request
	}
	setKey := func() object { return object{"Op": "set", "DirEnt": object{"Key": "x"}} }
	// The settings for values, transactions and outputs belong to the API. A call that has such data has only the limit for calls.
	entry := object{"Key": "large", "Value": letters(600 << 10)}
	check := object{"Node": "large", "Name": "c", "Output": letters(600 << 10)}
	large := func(method string, request object) paths {
		return labelled("large data", c.overRPC(method, func(n int) object { return padded(request, n) }))
	}
	const others = 7 // the map, the name Padding, its list, and the names and values of Token and Datacenter
	return map[string][]paths{
		"a call with a value, a transaction, a registration, a prepared query or objects of access control": {joined(
			c.overRPC("KVS.Apply", func(n int) object { return padded(setKey(), n) }),
			large("KVS.Apply", object{"Op": "set", "DirEnt": entry}),
			large("Txn.Apply", object{"Ops": []object{{"KV": object{"Verb": "set", "DirEnt": entry}}}}),
			large("Catalog.Register", object{"Node": "large", "Address": "10.0.0.2", "Check": check}),
		)},
		"any other call": {c.overRPC("Catalog.ListNodes", func(n int) object { return padded(object{}, n) })},
		"the names and values in a call": {
			c.overRPC("Txn.Apply", func(n int) object { return object{"Padding": make([]int, n-others)} }),
			c.overRPC("Txn.Apply", func(n int) object { return object{"Padding": nestedMaps(n - 1)} }),
		},
		"an answer": {{"rpc/shared_session_test.go:TestNoCallEndsTheSession": nil}}, // one of this size would exceed the cap on memory
	}
}

// costlyRequests returns requests that are within the limits for their size, and that would take much memory or end a
// connection.
func (c *limitsCluster) costlyRequests() map[string]func() error {
	requests := map[string]func() error{}
	add := func(what string, trials paths) {
		for name, try := range trials {
			requests[what+", "+name] = func() error { return try(0) }
		}
	}
	for what, text := range map[string]string{
		"open parentheses": strings.Repeat("(", 32_000),
		"negations":        strings.Repeat("not ", 8000) + "%s == a",
		"collections":      strings.Repeat("any a as b {", 2600),
		"repetitions":      "%s matches `" + strings.Repeat("a{1000}", 3000) + "`",
		"Unicode classes":  "%s matches `" + strings.Repeat(`\pL`, 2000) + "`",
	} {
		expression := func(selector string, _ int) string { return strings.Replace(text, "%s", selector, 1) }
		add(what, c.filters(expression, c.selectors(expression)))
	}
	add("a deep token", c.logins(func(int) string {
		return base64.RawURLEncoding.EncodeToString([]byte(enclosed("[", "", "]", 6000))) + ".e30.AA"
	}))
	add("a deep body", c.overHTTP("txn", func(api entrance, _ int) error { return api.send("PUT", "txn", enclosed("[", "", "]", 9999)) }))
	add("deep settings", c.overRPC("Catalog.Register", func(int) object {
		return object{"Service": object{"Proxy": object{"Config": nestedMaps(40)}}}
	}))
	// Each of these checks is short as JSON, and has dozens of fields on the way to the next server.
	checks := slices.Repeat([]object{{"Name": "c"}}, 2500)
	add("many checks", joined(
		c.overHTTP("API", func(api entrance, _ int) error {
			return api.send("PUT", "catalog/register", object{"Node": "external", "Address": "10.0.0.1", "Checks": checks})
		}),
		c.overRPC("Catalog.Register", func(int) object { return object{"Node": "external", "Address": "10.0.0.1", "Checks": checks} }),
	))
	return requests
}

// labelled puts a label before the names of trials.
func labelled(label string, trials paths) paths {
	all := paths{}
	for name, try := range trials {
		all[label+", "+name] = try
	}
	return all
}

// validate returns the error of "lictor validate" for a configuration file, or its warning about a pair that it leaves out.
func (c *limitsCluster) validate(text string) error {
	file := filepath.Join(c.t.TempDir(), "a.json")
	harness.Must(c.t, os.WriteFile(file, []byte(text), 0o600))
	result, err := c.OK(c.Dir, "validate", "-partial", file)
	if said := result.Stdout + result.Stderr; err == nil && strings.Contains(strings.ToLower(said), "meta") {
		return errors.New(said)
	}
	return err
}

func (c *limitsCluster) validateKey(key string, value any) error {
	text, _ := json.Marshal(object{"data_dir": "data", key: value})
	return c.validate(string(text))
}

// services returns all ways to register a service with the fields. Each trial changes the service of the one before.
func (c *limitsCluster) services(fields func(n int) object) paths {
	service := func(nameKey string, n int) object {
		s := fields(n)
		s[nameKey] = "web"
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
			"a file": func(n int) error { return c.validateKey("service", service("Name", n)) },
		},
		c.overHTTP("catalog", func(api entrance, n int) error { return api.send("PUT", "catalog/register", register(n)) }),
		c.overHTTP("txn", func(api entrance, n int) error { return api.send("PUT", "txn", ops(n)) }),
		c.overRPC("Catalog.Register", register),
		c.overRPC("Txn.Apply", func(n int) object { return object{"Ops": ops(n)} }),
	))
}

// nodes returns all ways to put a node into the catalog.
func (c *limitsCluster) nodes(node func(n int) (name string, meta object)) paths {
	register := func(n int) object {
		name, meta := node(n)
		return object{"Node": name, "Address": "10.0.0.1", "NodeMeta": meta}
	}
	ops := func(n int) []object {
		name, meta := node(n)
		return []object{{"Node": object{"Verb": "set", "Node": object{"Node": name, "Address": "10.0.0.1", "Meta": meta}}}}
	}
	return labelled("node", joined(
		c.overHTTP("catalog", func(api entrance, n int) error { return api.send("PUT", "catalog/register", register(n)) }),
		c.overHTTP("txn", func(api entrance, n int) error { return api.send("PUT", "txn", ops(n)) }),
		c.overRPC("Catalog.Register", register),
		c.overRPC("Txn.Apply", func(n int) object { return object{"Ops": ops(n)} }),
	))
}

// filters returns more, and all ways to apply a filter. text gets the name of a field of the objects.
func (c *limitsCluster) filters(text func(selector string, n int) string, more paths) paths {
	get := func(api entrance, path, selector string, n int) error {
		return api.send("GET", path+"filter="+url.QueryEscape(text(selector, n)), "")
	}
	client := entrance{agent: c.client}
	return joined(more, labelled("filter", joined(
		paths{
			"agent":  func(n int) error { return get(client, "agent/services?", "ID", n) },
			"cache":  func(n int) error { return get(client, "health/service/web?cached&", "Node.ID", n) },
			"stream": func(n int) error { return get(client, "health/service/web?index=1&wait=1ms&", "Node.ID", n) },
		},
		c.overHTTP("catalog", func(api entrance, n int) error { return get(api, "catalog/nodes?", "ID", n) }),
		c.overRPC("Catalog.ListNodes", func(n int) object { return object{"Filter": text("ID", n)} }),
	)))
}

// selectors returns all ways to store the selector of a binding rule.
func (c *limitsCluster) selectors(text func(selector string, n int) string) paths {
	rule := func(n int) object {
		return object{"AuthMethod": "jwt", "BindType": "service", "BindName": "web", "Selector": text("value.a", n)}
	}
	return labelled("selector", joined(
		c.overHTTP("API", func(api entrance, n int) error { return api.send("PUT", "acl/binding-rule", rule(n)) }),
		c.overRPC("ACL.BindingRuleSet", func(n int) object { return object{"BindingRule": rule(n)} }),
	))
}

// logins returns all ways to log in with a token.
func (c *limitsCluster) logins(token func(n int) string) paths {
	login := func(n int) object { return object{"AuthMethod": "jwt", "BearerToken": token(n)} }
	return joined(
		c.overHTTP("login", func(api entrance, n int) error { return api.send("POST", "acl/login", login(n)) }),
		c.overRPC("ACL.Login", func(n int) object { return object{"Auth": login(n)} }),
	)
}

// webToken returns a JSON Web Token without a valid signature.
func webToken(header, claims any) string {
	part := func(v any) string {
		b, _ := json.Marshal(v)
		return base64.RawURLEncoding.EncodeToString(b)
	}
	return part(header) + "." + part(claims) + ".AA"
}

func (c *limitsCluster) template(regexp string) object {
	return object{"Name": c.newName(), "Service": object{"Service": "x"}, "Template": object{"Type": "name_prefix_match", "Regexp": regexp}}
}

// queryOfSize returns a function that makes a prepared query of n bytes. The servers count the fields that a client leaves
// out, so they are asked for the size.
func (c *limitsCluster) queryOfSize() func(n int) object {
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
func (c *limitsCluster) queries(query func(n int) object) paths {
	update := func(api entrance, n int) error {
		var created struct{ ID string }
		answer, err := api.ask("POST", "/v1/query", object{"Name": c.newName(), "Service": object{"Service": "x"}})
		harness.Must(c.t, errors.Join(err, json.Unmarshal(answer, &created)))
		q := query(n)
		if tags, hasTags := q["Service"].(object)["Tags"].([]string); hasTags {
			tags[0] = tags[0][len(created.ID):] // the ID counts, too
		}
		return api.send("PUT", "query/"+created.ID, q)
	}
	return joined(
		c.overHTTP("new query", func(api entrance, n int) error { return api.send("POST", "query", query(n)) }),
		c.overHTTP("changed query", update),
		c.overRPC("PreparedQuery.Apply", func(n int) object { return object{"Op": "create", "Query": query(n)} }),
	)
}

// events returns all ways to fire an event of n bytes.
func (c *limitsCluster) events() paths {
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
func (c *limitsCluster) local(command string, request object) error {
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

// outputs returns all ways to report a check. The error says that the output was cut.
func (c *limitsCluster) outputs() paths {
	kept := func(api entrance, path string, n int) error {
		answer, err := api.ask("GET", path, "")
		harness.Must(c.t, err)
		if !strings.Contains(string(answer), `"Status":"passing"`) || !strings.Contains(string(answer), letters(n-1)) {
			c.t.Errorf("the check has lost its status or the end of its output: %.300s", answer)
		}
		if !strings.Contains(string(answer), letters(n)) {
			return errors.New("it is cut")
		}
		return nil
	}
	check := func(n int) object {
		return object{"Node": "external", "Name": "c", "Status": "passing", "Output": letters(n)}
	}
	catalog := func(what, path string, body func(n int) any) paths {
		return c.overHTTP(what, func(api entrance, n int) error {
			harness.Must(c.t, api.send("PUT", path, body(n)))
			return kept(api, "/v1/health/node/external", n)
		})
	}
	agent := func(report func(api entrance, n int) error) trial {
		return func(n int) error {
			api := entrance{agent: c.client}
			harness.Must(c.t, errors.Join(api.send("PUT", "agent/check/register", object{"Name": "c", "TTL": "1h"}), report(api, n)))
			return kept(api, "/v1/agent/checks", n)
		}
	}
	return joined(
		paths{
			"update": agent(func(api entrance, n int) error {
				return api.send("PUT", "agent/check/update/c", object{"Status": "passing", "Output": letters(n)})
			}),
			"note": agent(func(api entrance, n int) error { return api.send("PUT", "agent/check/pass/c?note="+letters(n), "") }),
		},
		catalog("Check", "catalog/register", func(n int) any { return object{"Node": "external", "SkipNodeUpdate": true, "Check": check(n)} }),
		catalog("Checks", "catalog/register", func(n int) any {
			return object{"Node": "external", "SkipNodeUpdate": true, "Checks": []object{check(n)}}
		}),
		catalog("txn", "txn", func(n int) any { return []object{{"Check": object{"Verb": "set", "Check": check(n)}}} }),
	)
}

// valueInAForm creates a key with the form of the pages.
func (c *limitsCluster) valueInAForm(n int) error {
	form := "index=0&name=" + c.newName() + "&value=" + letters(n)
	err := c.sendRaw(203, fmt.Sprintf("POST /ui/keys/ HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/x-www-form-urlencoded\r\n"+
		"Content-Length: %d\r\n\r\n%s", len(form), form))
	if answer, ok := errors.AsType[*harness.StatusError](err); ok && answer.Code == 303 { // to the page of the new key
		return nil
	}
	return err
}

// listedKeys sends a transaction that lists n keys again.
func (c *limitsCluster) listedKeys(n int) error {
	const times = 126                        // that all keys are listed again; the keys below a/ are the rest
	keys := []object{keyOp("set", "honest")} // the honest writers create it in any case
	for i := range n/times - 1 {
		keys = append(keys, keyOp("set", fmt.Sprint(map[bool]string{true: "a/", false: "b/"}[i < n%times], i)))
	}
	api := entrance{agent: c.client}
	harness.Must(c.t, api.send("DELETE", "kv/?recurse", ""))
	for part := range slices.Chunk(keys, 128) {
		harness.Must(c.t, api.send("PUT", "txn", part))
	}
	return api.send("PUT", "txn", append(slices.Repeat([]object{keyOp("get-tree", "")}, 1+times), keyOp("get-tree", "a/")))
}

const publicKey = `-----BEGIN PUBLIC KEY-----
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEN3UGZYBBC8dqhcHekX6NV3b+1Haz
wCMoZCJTOGhFQMS3ji2UdzQWtSalkOhyMUKloHgdVuZH7qxjbJ8wheQLiw==
-----END PUBLIC KEY-----`
