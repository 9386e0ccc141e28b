package random_test

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

// TestRights sends requests with tokens whose rules are random. The servers must permit the same ones, show the same objects,
// and have the same state afterwards.
func TestRights(t *testing.T) {
	t.Parallel()
	for _, policy := range []string{"deny", "allow"} {
		t.Run(policy, func(t *testing.T) {
			t.Parallel()
			config := object{"acl": object{
				"enabled": true, "default_policy": policy, "enable_key_list_policy": policy == "allow",
				"tokens": object{"master": management, "agent": management},
			}}
			s := &store{pair: newPair(t, config, slices.Concat(rightsReasons, writeReasons)), others: []request{
				get("/v1/query"), get("/v1/agent/services").seen(names), get("/v1/agent/checks").seen(names),
			}}
			s.rounds(20, s.useTokens)
			s.tally.need(t, "ok", 2.0/5)
			s.tally.need(t, "refused", 1.0/8)
		})
	}
}

func (s *store) useTokens() {
	s.clearAgent()
	s.clear()
	for i := 0; i < 12 && s.goesOn(); i++ {
		s.send(pick(s.dice, s.register, s.register, s.register, s.setKey, s.setKey, s.createSession, s.createQuery, s.registerWithAgent)())
	}
	var token string
	for i := 0; i < 60 && s.goesOn(); i++ {
		if i%20 == 0 {
			token = s.newToken(i / 20)
			s.lookAround(token)
		}
		r := pick(s.dice, s.change, s.change, s.change, s.read, s.read, s.read, s.useQuery, s.useAgent, s.useCluster)()
		r.token = token
		outcome := "failed"
		switch status, _ := s.send(r); status {
		case http.StatusOK:
			outcome = "ok"
		case http.StatusForbidden:
			outcome = "refused"
		}
		if strings.HasPrefix(r.kind, "txn") {
			r.kind = "txn"
		}
		s.tally.add(r.kind, outcome)
	}
}

// lookAround reads each service with a token. Few random reads meet an instance of which the token may see only the service, or
// only the node.
func (s *store) lookAround(token string) {
	for _, service := range serviceNames {
		for _, path := range []string{"/v1/catalog/service/", "/v1/health/service/", "/v1/health/checks/"} {
			r := get(path + service)
			r.token = token
			s.send(r)
		}
	}
}

// newToken makes a token with one or two random policies, and returns its secret.
func (s *store) newToken(n int) string {
	secret := fixedID(1000*s.round + n)
	token := object{"SecretID": secret}
	var policies []object
	for i := range 1 + s.IntN(2) {
		name := fmt.Sprintf("policy-%d-%d-%d", s.round, n, i)
		s.prepare(put("/v1/acl/policy", object{"Name": name, "Rules": s.rules()}).seen(nothing))
		policies = append(policies, object{"Name": name})
	}
	if token["Policies"] = policies; s.oneIn(8) {
		token["ServiceIdentities"] = []object{{"ServiceName": pick(s.dice, serviceNames...)}}
	}
	s.prepare(put("/v1/acl/token", token).seen(nothing))
	return secret
}

func (s *store) rules() string {
	var rules []string
	level := func() string { return pick(s.dice, "read", "write", "write", "deny") }
	for _, resource := range []string{"acl", "operator", "keyring"} {
		if s.oneIn(3) {
			rules = append(rules, fmt.Sprintf("%s = %q", resource, level()))
		}
	}
	nodes := append([]string{serverName}, nodeNames...)
	for _, r := range []struct {
		resource        string
		names, prefixes []string
	}{
		{"key", []string{s.root() + "a", s.root() + "a/1", s.root() + "b/1"}, []string{s.root(), s.root() + "a", s.root() + "a/", s.root() + "b"}},
		{"node", nodes, []string{"app", "d"}},
		{"session", nodes, []string{"app", "d"}},
		{"service", slices.Concat(serviceNames, agentServices), []string{"web", "web-", "s"}},
		{"query", queryNames, []string{"find"}},
		{"agent", []string{serverName}, []string{"s"}},
		{"event", []string{"deploy"}, []string{"d"}},
	} {
		rule := func(ending, name string) {
			policy := level()
			if r.resource == "key" && ending != "" && s.oneIn(4) {
				policy = "list"
			}
			rules = append(rules, fmt.Sprintf("%s%s %q { policy = %q }", r.resource, ending, name, policy))
		}
		if s.oneIn(2) {
			rule("_prefix", "")
		}
		for _, prefix := range some(s.dice, some(s.dice, r.prefixes...)...) {
			rule("_prefix", prefix)
		}
		for _, name := range some(s.dice, some(s.dice, r.names...)...) {
			rule("", name)
		}
	}
	return strings.Join(rules, "\n")
}

func nothing(any) any { return nil }

// names returns the keys of an object.
func names(body any) any {
	o, _ := body.(object)
	return strings.Join(slices.Sorted(maps.Keys(o)), " ")
}

// column returns a view that has one field of each element of a list.
func column(name string) func(any) any {
	return func(body any) any {
		var values []string
		for _, e := range elements(body) {
			values = append(values, field(e, name))
		}
		slices.Sort(values)
		return strings.Join(values, " ")
	}
}

// catalogServices returns the names of services, without those of the server's own node.
func catalogServices(body any) any {
	listed := object{}
	for name := range body.(object) {
		if slices.Contains(serviceNames, name) {
			listed[name] = "listed"
		}
	}
	return listed
}

// read returns a request that reads keys, sessions or the catalog.
func (s *store) read() request {
	node, service := s.oldNode(), pick(s.dice, serviceNames...)
	return pick(s.dice,
		get("/v1/kv/"+s.oldKey()).as("get key"),
		get("/v1/kv/"+s.prefix()+"?recurse").as("list keys"),
		get("/v1/kv/"+s.prefix()+"?keys&separator="+pick(s.dice, "", "/")).as("list names of keys"),
		get("/v1/session/list").as("list sessions"),
		get("/v1/session/node/"+node).as("list sessions"),
		get("/v1/session/info/"+s.session()).as("get session"),
		get("/v1/catalog/nodes").seen(column("Node")).as("list nodes"),
		get("/v1/catalog/services").seen(catalogServices).as("list services"),
		get("/v1/catalog/service/"+service).as("list instances"),
		get("/v1/catalog/node/"+node).as("get node"),
		get("/v1/catalog/node-services/"+node).as("get node"),
		get("/v1/health/node/"+node).as("list checks"),
		get("/v1/health/checks/"+service).as("list checks"),
		get("/v1/health/state/"+pick(s.dice, "any", "passing", "critical")).seen(withoutServer).as("list checks"),
		get("/v1/health/service/"+service+pick(s.dice, "", "?passing", "?tag=blue")).as("list health"),
	)
}

var queryNames = []string{"find-web", "find-sql", "nearest"}

func (s *store) query() object {
	return object{"Name": pick(s.dice, queryNames...), "Service": object{"Service": pick(s.dice, serviceNames...)}}
}

func (s *store) createQuery() request {
	body := s.query()
	if len(s.state.Sessions) > 0 && s.oneIn(4) {
		body["Name"], body["Session"] = "", pickName(s.dice, s.state.Sessions)
	}
	return request{method: http.MethodPost, path: "/v1/query", body: body}.as("create query")
}

func (s *store) useQuery() request {
	queries := elements(s.state.Others["/v1/query"])
	if len(queries) == 0 || s.oneIn(6) {
		return s.createQuery()
	}
	query := pick(s.dice, queries...)
	path := "/v1/query/" + field(query, "ID")
	found := func(body any) any {
		var instances []string
		for _, e := range elements(body.(object)["Nodes"]) {
			instances = append(instances, field(e.(object)["Node"], "Node")+"/"+field(e.(object)["Service"], "ID"))
		}
		slices.Sort(instances)
		return strings.Join(instances, " ")
	}
	r := pick(s.dice,
		get("/v1/query").as("list queries"),
		get(path).as("get query"),
		get(path+"/explain").as("get query"),
		get(path+"/execute").seen(found).as("run query"),
		put(path, s.query()).as("change query"),
		del(path).as("delete query"),
	)
	if field(query, "Name") == "" {
		s.fact("without a name")
	}
	return r
}

// agentServices are registered with the agent. They get to the catalog later, so they have names of their own.
var agentServices = []string{"web-local", "spool"}

// registerWithAgent may give a service another name. It replaces the checks, because one that stayed would keep the old name in Consul 1.7.
func (s *store) registerWithAgent() request {
	service := object{"ID": pick(s.dice, "l1", "l2"), "Name": pick(s.dice, agentServices...), "Check": object{"TTL": "1h"}}
	return put("/v1/agent/service/register?replace-existing-checks=true", service).as("agent: register service")
}

func (s *store) atAgent(path string) []string { return strings.Fields(field(s.state.Others, path)) }

// clearAgent removes the agent's services and checks, and the prepared queries.
func (s *store) clearAgent() {
	for _, side := range s.sides {
		var services, checks object
		var queries []struct{ ID string }
		harness.Must(s.t, errors.Join(side.GetJSON("/v1/agent/checks", &checks), side.GetJSON("/v1/agent/services", &services), side.GetJSON("/v1/query", &queries)))
		var all []request
		for id := range checks {
			all = append(all, put("/v1/agent/check/deregister/"+id, nil))
		}
		for id := range services {
			all = append(all, put("/v1/agent/service/deregister/"+id, nil))
		}
		for _, q := range queries {
			all = append(all, del("/v1/query/"+q.ID))
		}
		for _, r := range all {
			_, err := side.must(r)
			harness.Must(s.t, err)
		}
	}
}

// useAgent returns a request about the agent's own services and checks.
func (s *store) useAgent() request {
	services, checks := s.atAgent("/v1/agent/services"), s.atAgent("/v1/agent/checks")
	if len(services) == 0 || len(checks) == 0 {
		return s.registerWithAgent()
	}
	service, check := pick(s.dice, services...), pick(s.dice, checks...)
	return pick(s.dice,
		s.registerWithAgent(),
		put("/v1/agent/service/deregister/"+service, nil).as("agent: deregister"),
		put("/v1/agent/check/deregister/"+check, nil).as("agent: deregister"),
		put("/v1/agent/check/register", object{"Name": pick(s.dice, "disk", "load"), "TTL": "1h", "ServiceID": pick(s.dice, "", service)}).as("agent: register check"),
		put("/v1/agent/check/"+pick(s.dice, "pass/", "warn/", "fail/")+check, nil).as("agent: update check"),
		get("/v1/agent/service/"+service).seen(nothing).as("agent: get service"),
		get("/v1/agent/services").seen(names).as("agent: list"),
		get("/v1/agent/checks").seen(names).as("agent: list"),
	)
}

// useCluster returns a request about the agent or the cluster themselves.
func (s *store) useCluster() request {
	if s.oneIn(8) {
		return get("/v1/agent/members").seen(column("Name")).as("list members")
	}
	return pick(s.dice,
		get("/v1/agent/self").as("read agent"),
		get("/v1/agent/metrics").as("read agent"),
		put("/v1/agent/token/replication", object{"Token": ""}).as("change agent"),
		put("/v1/agent/maintenance?enable=false", nil).as("change agent"),
		put("/v1/event/fire/"+pick(s.dice, "deploy", "drain", "restart"), nil).as("fire event"),
		get("/v1/operator/raft/configuration").as("read cluster"),
		get("/v1/operator/autopilot/configuration").as("read cluster"),
		put("/v1/operator/autopilot/configuration?cas=1", object{}).as("change cluster"),
		get("/v1/acl/policies").as("read rules"),
		get("/v1/acl/tokens").as("read rules"),
		put("/v1/acl/token", object{}).as("change rules"),
		get("/v1/acl/token/self").as("no right needed"),
		get("/v1/status/leader").as("no right needed"),
	).seen(nothing)
}

// Patterns for the operations of a transaction.
const (
	txnGet     = `\d (KV|Node|Service|Check) get`
	txnGetTree = `\d KV get-tree`
	txnCatalog = `\d (Node|Service|Check) (set|cas|delete|delete-cas)`
	refused    = `"403 Permission denied"`
)

// txnRefuses returns the reasons for transactions of which only Lictor refuses some operations. It may refuse a get-tree in any of them.
func txnRefuses(facts, ops, why string) []consul.Reason {
	return []consul.Reason{
		{Request: "PUT /v1/txn .*" + facts, Where: "status", Consul: `"(200|409) .*`, Lictor: `"403 map\[((` + ops + "|" + txnGetTree + `):Permission denied ?)+\]"`, Why: why},
		{Request: "PUT /v1/txn .*" + facts, Where: `body\.` + ops, Consul: consul.Absent, Lictor: `"Permission denied"`, Why: why},
	}
}

const (
	whyOwner   = "to replace an object, Lictor asks for the right for the old one, too (CVE-2026-115804)"
	whyMissing = "for an object that does not exist, Lictor asks for the right for some other one of its kind"
	whyResult  = "in Lictor, node:write permits a new result for the check of a service"
	whyHidden  = "a transaction does not tell whether an object exists that the caller may not read"
)

var rightsReasons = slices.Concat(
	txnRefuses(`\((replaces another's|ID of another node)\).*`, txnCatalog, whyOwner),
	txnRefuses(`\(missing\).*`, txnCatalog, whyMissing),
	txnRefuses("", txnGetTree, "with enable_key_list_policy, Lictor asks for key:list in a transaction, too"),
	[]consul.Reason{
		{Request: `PUT /v1/catalog/register .*\((replaces another's|ID of another node)\).*`, Where: "status", Consul: `"(200|500) .*`, Lictor: refused, Why: whyOwner},
		{Request: `PUT /v1/(session/destroy|catalog/deregister).* \(missing\)`, Where: "status", Consul: `"200 true"`, Lictor: refused, Why: whyMissing},
		{
			Request: `PUT /v1/catalog/register .*`, Where: "status", Consul: `"500 Unknown service .* for check .*`, Lictor: refused,
			Why: whyMissing,
		},
		{
			Request: `PUT /v1/catalog/deregister .* \(missing\)`, Where: "status", Consul: `"500 Unknown (service|check) .*`, Lictor: `"200 true"|` + refused,
			Why: "with access control, Consul reports an error for the removal of what does not exist; Lictor does not tell whether it does",
		},
		{Request: `PUT /v1/txn .*\(missing\).*`, Where: "status", Consul: `"403 map\[(` + txnCatalog + `:Permission denied ?)+\]"`, Lictor: `"(200|409) .*`, Why: whyMissing},
		{Request: `PUT /v1/txn .*\(missing\).*`, Where: `body\.` + txnCatalog, Consul: `"Permission denied"`, Lictor: consul.Absent, Why: whyMissing},
		{Request: `PUT /v1/(catalog/register|txn) .*\(known check of a service\).*`, Where: "status", Consul: `"403 .*`, Lictor: `"(200|409|500) .*`, Why: whyResult},
		{Request: `PUT /v1/txn .*\(known check of a service\).*`, Where: `body\.\d Check (set|cas)`, Consul: `"Permission denied"`, Lictor: consul.Absent, Why: whyResult},
		{Where: "status", Consul: `"200 .*`, Lictor: `"409 map\[(\d (Node|Service|Check) get:[^:]* doesn't exist ?)+\]"`, Why: whyHidden},
		{Where: `body\.\d (Node|Service|Check) get`, Consul: consul.Absent, Lictor: `".* doesn't exist"`, Why: whyHidden},
		{Where: "status", Consul: `"409 map\[(` + txnGet + `:[^:]* doesn't exist ?)+\]"`, Lictor: `"200 .*`, Why: whyHidden},
		{Where: `body\.` + txnGet, Consul: `".* doesn't exist"`, Lictor: consul.Absent, Why: whyHidden},
		{
			Request: `PUT /v1/catalog/register .*\(only a node\).*`, Where: "status", Consul: `"200 true"`, Lictor: refused,
			Why: "a registration of nothing but a node needs node:write in Lictor, also if it changes nothing",
		},
		{
			Request: "PUT /v1/txn .*", Where: `body\.Check \w+`, Consul: `.*"ServiceID".*`, Lictor: consul.Absent,
			Why: "Lictor shows the check of a service only to those who may read its node, in a transaction as in lists",
		},
		{
			Request: `(POST|PUT|DELETE) /v1/query.*(\(without a name\)|"Name":"".*)`, Where: "status", Consul: `"(200|500 name) .*`, Lictor: refused,
			Why: "in Lictor, a prepared query without a name belongs to its session",
		},
		{
			Request: `GET /v1/query/.*/explain \(without a name\)`, Where: "status", Consul: refused, Lictor: `"200 .*`,
			Why: "who knows the ID of a query without a name may read it in both programs; Lictor also explains it to him",
		},
		{
			Request: "GET /v1/query/.*/execute", Where: "status", Consul: `"200 "`, Lictor: `"404 Query not found"`,
			Why: "Lictor does not tell that a query exists if the caller may read neither it nor its service",
		},
		{
			Request: `GET /v1/catalog/node/\w+`, Where: `body\.Services(\.\w+)?`,
			Why: "on this path, Consul 1.7 and 1.8 look for the right by the ID of a service, and not by its name",
		},
		{
			Request: "GET /v1/catalog/services", Where: `body\..*`, Lictor: consul.Absent, Before: described,
			Why: "old releases name a service also to callers who may read none of its nodes",
		},
	},
)
