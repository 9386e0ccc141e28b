package routes

import "lictor/test/consul"

// Patterns for a status with its body.
const (
	accepted = `"200 .*`
	invalid  = `"400 .*`
	denied   = `"403 .*`
	missing  = `"404 .*`
	conflict = `"409 .*`
	failed   = `"500 .*`
	refused  = `"(4..|500) .*`
)

// Beginnings of requests.
const (
	anybody       = consul.AnyPair
	lictorServer  = consul.LictorServer
	lictorClient  = consul.LictorClient
	withoutRights = `server=\w+ client=\w+ as \S+ `
)

// with returns the pattern for the rest of a request that has a parameter, and for the request that shows its effect.
func with(parameter string) string { return `.*[?&](` + parameter + `)([& ].*)?` }

// varied is like with, for a variant of a body.
func varied(field string) string { return with(`vary=body\S*(` + field + `)`) }

// reasons are the differences that stay, beside those in package consul.
var reasons = []consul.Reason{
	// Consul has changed since the release that runs.
	{Request: lictorClient + `.*/autopilot/configuration\?vary=body(:empty|\S+:missing) .*`, Where: `body\.\w+`, Consul: `false|0|"0s"`, Before: consul.Described,
		Why: "later releases of Consul give the missing settings of autopilot their defaults"},
	{Request: lictorClient + `(PUT|DELETE) /v1/acl/` + with(`dc=nowhere`), Lictor: `.*No path to datacenter"`, Before: consul.Described,
		Why: "later releases of Consul send changes of access control to the datacenter in ?dc"},
	{Request: anybody + `\w+ /v1/acl/.*`, Where: `body.Description`, Consul: `"(Master Token)?"`, Lictor: `absent|"Initial Management Token"`, Before: consul.Described,
		Why: "later releases of Consul have other descriptions"},
	{Request: lictorClient + `PUT /v1/agent/check/register` + varied(`ServiceID:bad`), Consul: failed, Lictor: missing, Before: consul.Described,
		Why: "later releases of Consul answer 404 for what does not exist"},

	// Both programs refuse.
	{Request: withoutRights + `.*`, Where: `status`, Consul: `"(400|404|500) .*`, Lictor: denied, Why: twoFaults},
	{Request: withoutRights + `.*`, Where: `status`, Consul: denied, Lictor: `"(400|500) .*`, Why: twoFaults},
	{Request: anybody + `\w+ /v1/\S+/( .*)?`, Where: `status|body`, Consul: refused + `|"error: "`, Lictor: refused + `|"error: .*`, Why: noFaultOfTheServer},
	{Request: anybody + with(`id=|address=|role=<role>&policy=<policy>`), Consul: failed, Lictor: invalid, Why: noFaultOfTheServer},
	{Request: anybody + `GET /v1/connect/intentions/x`, Consul: invalid, Lictor: refused, Why: noSuchID},
	{Request: lictorServer + varied(`KV.Session:bad`), Where: `body.Errors\[\].What`, Why: noSuchID},
	{Request: lictorClient + varied(`Verb:\w+|0\.\w+:empty`), Where: `body.(ConsistencyLevel|Index|KnownLeader|LastContact)`, Consul: consul.Absent,
		Why: "only Lictor has this, and clients ignore it"},

	// Lictor refuses more.
	{Request: lictorClient + with(`(ns|partition)=other|peer=none`), Lictor: invalid, Why: "no route ignores a namespace"},
	{Request: lictorClient + varied(`:mistyped|0:empty|0\.\w+:missing`), Consul: accepted, Lictor: invalid, Why: senseless},
	{Request: withoutRights + `GET /v1/agent/checks\?filter=Nothing==1`, Consul: `"200 map\[\]"`, Lictor: failed, Why: senseless},
	{Request: lictorServer + `PUT /v1/txn` + varied(`Node.Address:(missing|empty)`), Consul: accepted, Lictor: conflict, Why: senseless},
	{Request: anybody + `GET /v1/(config/|connect/intentions/` + with(`(source|destination|name)=`) + `)`, Consul: accepted, Lictor: refused, Why: senseless},
	{Request: lictorServer + `PUT /v1/txn` + varied(`0.Service.(Node|Service):\w+`), Consul: `"200 .*Results:\[\].*`, Lictor: conflict,
		Why: "Consul 1.7 and 1.8 skip this operation"},
	{Request: withoutRights + `PUT /v1/session/destroy/` + noID, Lictor: denied, Why: "for an object that does not exist, the caller needs a right of its kind"},
	{Request: withoutRights + `GET /v1/query/\S+/execute.*`, Consul: `"200 .*Nodes:\[\].*`, Lictor: `.*Query not found"`, Why: "Lictor does not tell that a query exists"},
	{Request: withoutRights + `PUT /v1/txn .*"get".*`, Where: `status|body.Errors.*`, Why: "a transaction does not tell whether a hidden object exists"},
	{Request: withoutRights + `GET /v1/catalog/services` + with(`node-meta=rack:r2`), Where: `body.db`, Lictor: consul.Absent,
		Why: "a list of services does not reveal the metadata of a hidden node"},
	{Request: withoutRights + `GET /v1/acl/(token/self|auth-method/.*)`, Where: `body.(SecretID|Config.ServiceAccountJWT)`, Lictor: `"<hidden>"`,
		Why: "a caller gets no secret that would give it more rights"},
	{Request: lictorServer + `GET /v1/acl/(auth-method/|\S+authmethod=)FULL`, Why: "the names of auth methods are case-sensitive"},
	{Request: lictorServer + `GET /v1/connect/ca/configuration.*`, Consul: accepted, Lictor: refused, Why: "the CA of Lictor has no such configuration"},

	// Lictor accepts more.
	{Request: lictorClient + with(`(ns|partition)=default`), Consul: invalid, Why: "the default namespace is the only one"},
	{Request: anybody + with(`dc=DC1`), Consul: `"(500 string|.*No path to datacenter)"`, Why: anyCase},
	{Request: anybody + `GET /v1/(agent/health/service/name/WEB|coordinate/node/FULL)`, Why: anyCase},
	{Request: lictorClient + varied(`(After|Interval|Timeout|Threshold|StabilizationTime):empty|Header.A:mistyped`), Consul: invalid, Lictor: accepted,
		Why: "a body may be written like a file"},
	{Request: withoutRights + `GET /v1/\w+/connect/\w.*`, Where: `header.X-Consul-Knownleader`, Consul: `"false"`, Why: meshLikeOthers},
	{Request: withoutRights + `GET /v1/\w+/connect/db\?filter=.*`, Where: `status`, Consul: `"200 \[\]"`, Lictor: `"500 .*`, Why: meshLikeOthers},
	{Request: withoutRights + `GET /v1/\w+/connect/DB`, Where: `body\[\]`, Consul: consul.Absent, Why: meshLikeOthers},
	{Request: lictorClient + varied(`Weights:empty|Passing:missing`), Consul: invalid, Lictor: accepted, Why: "weights without Passing mean the same as in a file"},
	{Request: anybody + with(`source-type=|name=a/b/c/d|role=<role>&policy=<policy>`), Consul: failed, Lictor: accepted, Why: "an unusual selection has its plain meaning"},

	// Lictor does it in another way.
	{Request: anybody + `GET /v1/acl/policies.*`, Where: `body.\(empty\).Datacenters`, Consul: `\[\]`, Lictor: `null`,
		Why: "the stored form of a policy has no empty list"},
	{Request: lictorServer + varied(`Definition.Interval:\w+`), Where: `body.Checks\[\].Type`, Consul: `""`, Lictor: `"http"`,
		Why: "a check without an interval has a type, too"},
	{Request: lictorClient + with(`(stale|consistent|cached|recurse|keys|raw|wan)=false|wan|connect=x|replace-existing-checks=[1x]`),
		Why: "all boolean parameters are read in one way"},
	{Request: lictorClient + with(`cached`), Where: `header.(Age|X-Cache|X-Consul-Effective-Consistency)|body.ConsistencyLevel`,
		Why: "any server may fill the cache, and other requests share its entries"},
}

const (
	twoFaults          = "of two faults of a request, either may be reported"
	noFaultOfTheServer = "a missing parameter is no fault of the server"
	noSuchID           = "something that is no ID is an ID that does not exist"
	senseless          = "a senseless part of a request is not ignored"
	meshLikeOthers     = "a query for the mesh checks permissions like any other query"
	anyCase            = "the names of datacenters, nodes and services are not case-sensitive"
)
