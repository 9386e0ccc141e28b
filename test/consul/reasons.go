package consul

// Beginnings of requests: the programs of the cluster in which a difference may be, and any token.
const (
	AnyPair      = `server=\w+ client=\w+ (as \S+ )?`
	LictorServer = `server=Lictor client=\w+ (as \S+ )?`
	LictorClient = `server=\w+ client=Lictor (as \S+ )?`
)

// Described is the release of Consul whose answers Lictor follows where older ones differ. Which release brought a
// change is not known for most of them.
const Described = "1.21"

const (
	absent = Absent

	newerHeaders = `X-Consul-(Default-Acl-Policy|Query-Backend|Results-Filtered-By-Acls)|Content-Security-Policy`
	newerFields  = `consul-version|non_voter|read_replica|ft_fs|ft_si|PrimaryKeys|LastIndex|LastErrorMessage|MaxTokenTTL|SecretID|` +
		`Locality|ServiceLocality|ServiceSocketPath|DaysRemaining|ServicePorts|(Service)?Proxy\.Mode|PeerName|ExposedPort|Interval|Timeout|` +
		`Definition\.(GRPC|GRPCUseTLS|OSService|TCPUseTLS|TLSServerName|UDP)|Backend|NotModified|ResultsFilteredByACLs|Targets|Peer|SamenessGroup`
	notAnID = `\w+ /v1/(session/\w+|query|acl/[a-z-]+)/x(/clone.*)?|PUT /v1/kv/\w\?acquire=x.*`
)

// reasons are the differences that stay.
var reasons = []Reason{
	// Consul has changed since the release that runs.
	{Where: `header\.(` + newerHeaders + `)`, Consul: absent, Before: Described, Why: "later releases of Consul have this header"},
	{Where: `.*\.(` + newerFields + `)`, Consul: absent, Before: Described, Why: "later releases of Consul have this field"},
	{Request: LictorClient + `GET /v1/agent/(services|service/|health/).*`, Where: `.*\.Datacenter`, Consul: absent, Before: Described, Why: "later releases of Consul have this field"},
	{Request: LictorClient + `GET /v1/connect/intentions.*`, Where: `.*\.(DefaultAddr|DefaultPort|Description|Meta)`, Consul: `""|0|\{\}`, Lictor: absent, Before: Described,
		Why: "later releases of Consul leave out the empty fields of an intention"},
	{Where: `header.X-Consul-(Index|Knownleader|Lastcontact)`, Consul: absent, Before: Described, Why: "later releases of Consul have the headers of a read also if it fails"},
	{Request: AnyPair + `(GET /v1/query/.*|PUT /v1/txn.*)`, Where: `body.Index`, Consul: `0`, Before: Described, Why: "later releases of Consul never answer with the index 0"},
	{Request: AnyPair + `GET /v1/(agent/)?connect/ca/roots.*`, Where: `header.X-Consul-Knownleader`, Consul: `"false"`, Before: Described, Why: "Consul 1.8 forgets to say here that there is a leader"},
	{Request: AnyPair + `GET /v1/kv/\S+\?raw(=true)?`, Where: `header.Content-Type`, Lictor: `"text/plain"`, Before: Described, Why: "later releases of Consul do not guess the type of a value"},
	{Request: LictorServer + `.*PUT /v1/txn.*|.* /v1/health/service/t`, Where: `.*\.Type`, Consul: `""`, Lictor: `"(tcp|http)"`, Before: Described,
		Why: "later releases of Consul take the type of a check from its definition, also in a transaction"},
	{Request: LictorServer + `PUT /v1/txn \[\{"Service": \{"Verb": "set", "Node": "none".*`, Where: `status`, Lictor: `"409 .*`, Before: Described,
		Why: "old releases of Consul report success for a service on a node that does not exist, and store nothing"},
	{Request: LictorClient + `(PUT /v1/agent/(service|check)/.*none.*|GET /v1/(query|connect/intentions)/.*)`, Where: `status`, Consul: `"(200 |500 .*)"`, Lictor: `"404 .*`, Before: Described,
		Why: "later releases of Consul answer 404 for what does not exist"},
	{Request: AnyPair + `(GET|DELETE) /v1/acl/(token|policy|role|auth-method|binding-rule)/.*`, Where: `status|body|header.X-Consul-Knownleader`,
		Consul: `"(200 true|403 error: ACL not found|error: |true)"`, Lictor: `"((40[34] )?error: (ACL not found)?|false)"`, Before: Described,
		Why: "later releases of Consul answer with an error, and mostly with 404, for tokens, policies and the like that do not exist"},
	{Request: LictorClient + `(POST /v1/acl/logout|PUT /v1/event/fire/.*|GET /v1/operator/keyring)`, Where: `status`, Consul: `"(403|500) .*`, Lictor: `"40[13] .*`, Before: Described,
		Why: "later releases of Consul answer 401 for a logout without a token, and 403 for other tokens that do not count"},
	{Request: LictorServer + `GET /v1/acl/(policies|tokens)(\?.*)?`, Where: `body.\((builtin/global-read-only\)|(global-management|id)\).Description)`, Before: Described,
		Why: "later releases of Consul have a second built-in policy, and other words for the first one and its token"},
	{Request: LictorServer + `GET /v1/catalog/node/full`, Where: `body.Services.db1`, Consul: absent, Before: Described,
		Why: "old releases of Consul look for the right to the ID of a service, and not to its name"},
	{Request: LictorClient + `GET /v1/agent/(members|self).*`, Where: `.*\.Tags.acls`, Lictor: absent, Before: "1.11", Why: "only servers need to say which kind of access control they have"},

	{Request: LictorClient + `GET /v1/agent/host`, Where: `body.(Host|Memory)\..*`, Before: Described, Why: "later releases of the library that measures the machine spell these fields in another way"},
	{Request: AnyPair + `GET /v1/operator/keyring\?local-only=true.*`, Where: `body.\(\w+ dc.\)`, Before: Described,
		Why: "with local-only, Consul 1.7 lists other datacenters, and 1.8 leaves out the WAN pool"},

	// Lictor has more.
	{Request: LictorClient + `GET /v1/agent/(self|metrics).*`, Where: `body\..*`, Consul: absent, Why: "an agent says more about itself"},
	{Request: LictorClient + `POST /v1/internal/acl/authorize.*`, Where: `.*\.(Policy|Rule)`, Consul: absent, Why: "a decision names the rule that has made it"},
	{Request: LictorClient + `GET /v1/agent/connect/ca/leaf/web.*`, Where: `header.Cache-Control`, Consul: absent, Why: "no cache may keep a private key"},
	{Where: `header.(X-Content-Type-Options|Vary|Content-Type)`, Consul: absent, Why: "each answer says what it is, so that browsers do not guess"},
	{Request: LictorClient + `GET /v1/agent/health/.*`, Where: `header.Content-Type`, Lictor: `"text/plain; charset=utf-8"`, Why: "each text names its encoding"},
	{Request: LictorClient + `GET /v1/agent/health/.*`, Where: `.*\.(Type|Interval|Timeout|Since)`, Consul: `""|absent`, Why: "the health of a local service has all that /v1/agent/checks says of its checks"},
	{Where: `header.X-Lictor-(Sees-Nothing|Restore)|.*\.(Since|UsesKnownSince|LastUsed|Tags.(enc|lictor_\w+))`, Consul: absent, Why: "only Lictor has this, and clients ignore it"},
	{Request: LictorClient + `PUT /v1/agent/reload`, Where: `body`, Consul: `""`, Why: "a reload says what it has changed"},
	{Request: AnyPair + `GET /v1/agent/metrics.*`, Where: `body\.\w+\[\](\.Labels\..*)?`, Why: "what an agent has measured depends on the moment"},
	{Where: `.*\.(version|Version|build|consul-version)`, Why: "each program has its version"},

	// Lictor does it in another way, on purpose.
	{Request: AnyPair + `(GET /v1/(agent/health/|internal/ui/node|query/\S+/execute|catalog/node-services/|connect/intentions/match|session/)|PUT /v1/txn).*`,
		Where: `body(.*\.(Services|Checks|Tags|ServiceTags|NodeChecks)|\.[ab/]*)`, Consul: `null`, Lictor: `\[\]`, Why: "an empty list is never null, so that programs need not check"},
	{Request: LictorServer + `(` + notAnID + `)`, Where: `status|body`, Consul: `"(500 )?error: "`, Why: "something that is no ID is an ID that does not exist, and no fault of the server"},
	{Request: LictorClient + `GET /v1/(connect/intentions/(match|check).*|agent/connect/ca/leaf/)`, Where: `status`, Consul: `"500 .*`, Lictor: `"400 .*`, Why: "a missing parameter is no fault of the server"},
	{Request: LictorServer + `POST /v1/acl/login .*"BearerToken": "x"\}`, Where: `status`, Consul: `"500 .*`, Lictor: `"403 .*`, Why: "a login that is refused is no fault of the server"},
	{Request: LictorClient + `GET /v1/session/info/<disk>`, Where: `body\[\].NodeChecks\[\]`, Consul: absent,
		Why: "an empty list of checks under one name does not drop those that the caller has given under the other name"},
	{Request: LictorClient + `POST /v1/query/\S+/execute`, Where: `header.Allow`, Why: "all paths of a query are one route"},
	{Request: AnyPair + `GET (.*\?cached|/v1/health/service/[\w-]+\?(.*&)?index=.*)`, Where: `header.(X-Consul-Effective-Consistency|X-Cache|Age)`, Lictor: `"(stale|HIT|text)"`,
		Why: "any server may fill the cache, which blocking queries share, and the answer says so"},
	{Request: LictorClient + `GET .*\?cached.*`, Where: `header.X-Consul-(Index|Knownleader|Lastcontact)`, Lictor: absent, Why: "the agent refuses an unknown token before it asks its cache"},
	{Request: AnyPair + `PUT /v1/txn.*|.* /v1/(catalog|health)/service/t`, Where: `.*\.Datacenter`, Why: "a node is in the datacenter that stores it, and not in that of the agent that was asked"},
	{Request: AnyPair + `GET /v1/query/nearest/execute.*`, Where: `body.Datacenter`, Why: "a query that finds nothing anywhere names its own datacenter, and not the last one that it asked"},
	{Request: LictorServer + `GET /v1/query(/<nameless>)?`, Where: `.*\.Token`, Lictor: `"<hidden>"`, Why: "without access control, nobody has the right to see the token of a query"},
	{Request: LictorServer + `GET /v1/query/geo-db/execute`, Where: `status`, Consul: `"200 .*Nodes:\[\].*`, Lictor: `.*Query not found"`,
		Why: "a caller who may read neither a query nor its service does not learn that it exists"},
	{Request: LictorClient + `GET /v1/agent/self`, Where: `body.DebugConfig\..*`, Why: "TestDebugConfig compares it, with the values"},
	{Request: LictorClient + `GET /v1/agent/connect/ca/.*`, Where: `header.(X-Cache|Age)`, Lictor: absent, Why: "certificates are not in the cache that ?cached uses"},
	{Request: `server=(Consul client=Lictor|Lictor client=Consul) POST /v1/operator/raft/transfer-leader`, Where: `body`,
		Why: "the leadership is transferred through an agent of the leader's program, and the answer says so"},
	{Request: LictorClient + `GET /v1/internal/ui/services`, Why: "this route is for Consul's own web pages, and changes with each release"},
	{Request: AnyPair + `(PUT|POST|DELETE) /v1/(config|connect/intentions).*`, Where: `status`, Consul: `"200 .*`, Lictor: `"[45]00 error: no service mesh"`,
		Why: "Lictor keeps config entries and intentions, and does not change them"},
}
