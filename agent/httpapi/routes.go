package httpapi

import (
	"net/http"

	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/trust"
	"lictor/rpc/wire"
)

// The paths that the pipeline treats in a special way: for the limit of the body, for the logs, or for permissions.
const (
	joinPath          = "/v1/agent/join/"
	monitorPath       = "/v1/agent/monitor"
	metricsStreamPath = "/v1/agent/metrics/stream"
	checkUpdatePath   = "/v1/agent/check/update/"
	agentTokenPath    = "/v1/agent/token/"
	leafPath          = "/v1/agent/connect/ca/leaf/"
	agentServicePath  = "/v1/agent/service/"
	eventListPath     = "/v1/event/list"

	catalogRegisterPath     = "/v1/catalog/register"
	catalogServicePath      = "/v1/catalog/service/"
	catalogConnectPath      = "/v1/catalog/connect/"
	catalogNodePath         = "/v1/catalog/node/"
	catalogNodeServicesPath = "/v1/catalog/node-services/"
	kvPath                  = "/v1/kv/"
	txnPath                 = "/v1/txn"
	queryPath               = "/v1/query/"

	tokenPath     = "/v1/acl/token/"
	importPath    = "/v1/authority/import"
	joinTokenPath = "/v1/authority/join-token/"
	keyringPath   = "/v1/operator/keyring"
	rotateKeyPath = "/v1/operator/keyring/rotate"
	securePath    = "/v1/operator/secure"
	snapshotPath  = "/v1/snapshot"
	backupPath    = "/v1/snapshot/backup/"
)

// route is one route of the API. The comment on API.table explains the values of access and right.
type route struct {
	path    string // a path that ends in "/" is followed by a name
	methods []string
	access  accessRule // who the caller must be
	right   right      // who checks the ACL token
	serve   handler.Func
	doc     doc
}

// doc is what docs/reference/http-api.md says about a route. "make docs" writes it there.
type doc struct {
	name string // stands for the name that follows the path, such as "NODE"
	// needs has the rights that the servers or the handler require, separated by spaces, or "none". It is empty if route.right names
	// the right. "key:read/write" means read for GET, and write for other methods. TestRightsAsStated tries these rights on an agent.
	needs string
	about string // a few words in Markdown, or asAbove
}

// asAbove puts a route into the same row of the manual as the route before it.
const asAbove = "as above"

// table returns all routes. There are no others. A request must pass two checks, access and right. Before both, allow_write_http_from
// applies to all methods except GET, HEAD and OPTIONS. The table also decides for the web pages and the local RPC.
//
// The column access says who may call a route without a token (callers.go):
//
//	access      plain HTTP, this machine   plain HTTP, other machine   HTTPS
//	anyone      everybody                  everybody                   everybody
//	localUsers  everybody                  nobody                      everybody
//	operators   root, the agent's user     everybody                   everybody
//	secrets     root, the agent's user     nobody                      everybody
//	authority   root, the agent's user     nobody                      the certificate of a server or an operator
//
// operatorWrites selects a line by the method: anyone for GET, and operators for other methods. There are four exceptions:
//   - If a listener lets other machines pass without a certificate, all users of this machine pass too (callers_local.go). Outside
//     Linux they always pass in the line operators, because the system does not identify them.
//   - With ACLs, a caller passes in every cell if it sends a token with the permission for the route (callers_token.go). The token also
//     overrides "nobody" and the certificate. Only the import of a CA is never accepted over plain HTTP from another machine.
//   - On a unix socket, the user in unix_sockets counts as root. So does the group there, except on routes for keys and tokens.
//   - Health checks and web pages of other sites pass only in the line anyone, even if they send a token.
//
// The column right says who checks the ACL token (rights.go):
//   - noRightNeeded: nobody does.
//   - byServers, byHandler: the servers do, or the handler does.
//   - agentRights, nodeRights, operatorRights, aclRights: this agent does, before the handler runs. The token needs a right for the
//     resource agent, node, operator or acl.
func (a *API) table() []route {
	get, put, post := []string{http.MethodGet}, []string{http.MethodPut}, []string{http.MethodPost}
	getPut := []string{http.MethodGet, http.MethodPut}
	getPutDelete := []string{http.MethodGet, http.MethodPut, http.MethodDelete}
	return append([]route{
		{"/v1/agent/self", get, anyone, agentRights, a.local.Self, doc{"", "", "state, and settings in `DebugConfig`"}},
		{"/v1/agent/host", get, anyone, operatorRights, a.local.Host, doc{"", "", "the machine"}},
		{"/v1/agent/version", get, anyone, noRightNeeded, a.local.Version, doc{"", "", "the version"}},
		{"/v1/agent/members", get, anyone, byHandler, a.local.Members, doc{"", "node:read", "members; `?wan=1`"}},
		{joinPath, put, operators, agentRights, named("address", a.local.Join), doc{"ADDRESS", "", "joins; `?wan=1`"}},
		{"/v1/agent/encryption", get, anyone, agentRights, a.trust.AgentEncryption,
			doc{"", "", "this agent's row of the [encryption status](#encryption)"}},
		{"/v1/agent/leave", put, operators, agentRights, a.local.Leave, doc{"", "", "leaves and stops"}},
		{"/v1/agent/force-leave/", put, operators, operatorRights, named("node name", a.local.ForceLeave),
			doc{"NODE", "", "removes a member; `?prune`, `?wan`. A node without an agent also needs `node:write`"}},
		{"/v1/agent/reload", put, operators, agentRights, a.local.Reload,
			doc{"", "", "returns `Changed`, `Unchanged`, `RestartNeeded` and `Warnings`, or 500; `?allow-lower-security`"}},
		{monitorPath, get, operators, agentRights, a.local.Monitor, doc{"", "", "streams the log; `?loglevel=`, `?logjson`"}},
		{"/v1/agent/metrics", get, anyone, agentRights, a.local.Metrics, doc{"", "", "[metrics](metrics.md)"}},
		{metricsStreamPath, get, anyone, agentRights, a.local.MetricsStream, doc{"", "", asAbove}},
		{"/v1/agent/maintenance", put, anyone, nodeRights, a.local.Maintenance,
			doc{"", "", "`?enable=true` starts maintenance; `?reason=`"}},

		{"/v1/agent/services", get, anyone, byHandler, a.local.Services, doc{"", "service:read", "this agent's services"}},
		{agentServicePath, get, anyone, byHandler, named("service ID", a.local.Service),
			doc{"ID", "service:read", "one service; `?hash=` waits for a change"}},
		{"/v1/agent/service/register", put, anyone, byHandler, a.local.ServiceRegister,
			doc{"", "service:write", "adds [a service](definitions.md); `?replace-existing-checks`"}},
		{"/v1/agent/service/deregister/", put, anyone, byHandler, named("service ID", a.local.ServiceDeregister),
			doc{"ID", "service:write", "removes a service"}},
		{"/v1/agent/service/maintenance/", put, anyone, byHandler, named("service ID", a.local.ServiceMaintenance),
			doc{"ID", "service:write", "`?enable=true` starts maintenance; `?reason=`"}},
		{"/v1/agent/checks", get, anyone, byHandler, a.local.Checks, doc{"", "service:read", "this agent's checks"}},
		{"/v1/agent/check/register", put, anyone, byHandler, a.local.CheckRegister, doc{"", "service:write", "adds or removes a check"}},
		{"/v1/agent/check/deregister/", put, anyone, byHandler, named("check ID", a.local.CheckDeregister), doc{"ID", "service:write", asAbove}},
		{"/v1/agent/check/pass/", put, anyone, byHandler, named("check ID", a.local.CheckTTL(wire.HealthPassing)),
			doc{"ID", "service:write", "sets a TTL check; `?note=`"}},
		{"/v1/agent/check/warn/", put, anyone, byHandler, named("check ID", a.local.CheckTTL(wire.HealthWarning)),
			doc{"ID", "service:write", asAbove}},
		{"/v1/agent/check/fail/", put, anyone, byHandler, named("check ID", a.local.CheckTTL(wire.HealthCritical)),
			doc{"ID", "service:write", asAbove}},
		{checkUpdatePath, put, anyone, byHandler, named("check ID", a.local.CheckUpdate),
			doc{"ID", "service:write", "sets `Status` and `Output` of a TTL check"}},
		{"/v1/agent/health/service/id/", get, anyone, byHandler, named("service ID", a.local.HealthByID),
			doc{"ID", "service:read", "200 if passing, 429 if warning, 503 if critical; `?format=text`"}},
		{"/v1/agent/health/service/name/", get, anyone, byHandler, named("service name", a.local.HealthByName),
			doc{"SERVICE", "service:read", asAbove}},

		{catalogRegisterPath, put, anyone, byServers, a.data.CatalogRegister,
			doc{"", "node:write", "changes the catalog. A service needs `service:write`"}},
		{"/v1/catalog/deregister", put, anyone, byServers, a.data.CatalogDeregister, doc{"", "node:write", asAbove}},
		{"/v1/catalog/datacenters", get, anyone, noRightNeeded, a.data.CatalogDatacenters,
			doc{"", "", "datacenters; `?reachable` leaves out those that are down"}},
		{"/v1/catalog/nodes", get, anyone, byServers, a.data.CatalogNodes, doc{"", "node:read", "nodes"}},
		{"/v1/catalog/services", get, anyone, byServers, a.data.CatalogServices, doc{"", "node:read service:read", "services and their tags"}},
		{catalogServicePath, get, anyone, byServers, named("service name", a.data.CatalogService),
			doc{"SERVICE", "node:read service:read", "instances; `?tag=`"}},
		{catalogConnectPath, get, anyone, byServers, named("service name", a.data.CatalogConnect),
			doc{"SERVICE", "node:read service:read", "`Connect.Native` instances"}},
		{catalogNodePath, get, anyone, byServers, named("node name", a.data.CatalogNode),
			doc{"NODE", "node:read service:read", "a node's services, by name or ID"}},
		{catalogNodeServicesPath, get, anyone, byServers, named("node name", a.data.CatalogNodeServices),
			doc{"NODE", "node:read service:read", asAbove}},

		{"/v1/health/node/", get, anyone, byServers, named("node name", a.data.HealthNode),
			doc{"NODE", "node:read service:read", "checks. Failing ones include `Since`"}},
		{"/v1/health/checks/", get, anyone, byServers, named("service name", a.data.HealthChecks),
			doc{"SERVICE", "node:read service:read", asAbove}},
		{"/v1/health/state/", get, anyone, byServers, named("check state", a.data.HealthState), doc{"STATE", "node:read service:read", asAbove}},
		{"/v1/health/service/", get, anyone, byServers, named("service name", a.data.HealthService),
			doc{"SERVICE", "node:read service:read", "instances with their checks; `?passing`, `?tag=`"}},
		{"/v1/health/connect/", get, anyone, byServers, named("service name", a.data.HealthConnect),
			doc{"SERVICE", "node:read service:read", "`Connect.Native` instances"}},
		{"/v1/health/failing", get, anyone, byServers, a.cluster.Failing,
			doc{"", "node:read service:read", "[what is unhealthy](#what-is-not-healthy)"}},

		{kvPath, getPutDelete, anyone, byServers, a.data.KV,
			doc{"KEY", "key:read/write", "keys; `?raw`, `?recurse`, `?keys`, `?separator=`, `?flags=`, `?cas=`, `?acquire=`, `?release=`. " +
				"`?keys&escaped` percent-encodes names that contain `%` or are not UTF-8"}},
		{txnPath, put, anyone, byServers, a.data.Txn,
			doc{"", "key:write", "a transaction; 409 if it fails. Each operation needs only its own permission"}},

		{"/v1/connect/ca/roots", get, anyone, noRightNeeded, a.trust.CARoots, doc{"", "", "the cluster's CAs; `?pem`"}},
		{"/v1/agent/connect/ca/roots", get, anyone, noRightNeeded, a.trust.AgentCARoots, doc{"", "", asAbove}},
		{"/v1/connect/ca/configuration", getPut, anyone, byServers, a.data.CAConfiguration,
			doc{"", "operator:write", "Consul's CA settings, read-only"}},
		{"/v1/connect/intentions", []string{http.MethodGet, http.MethodPost}, anyone, byServers, refuseMeshWrites(a.data.Intentions),
			doc{"", "service:read", "[mesh data](#mesh-data)"}},
		{"/v1/connect/intentions/", getPutDelete, anyone, byServers, refuseMeshWrites(named("intention ID", a.data.Intention)),
			doc{"ID", "service:read", asAbove}},
		{"/v1/connect/intentions/match", get, anyone, byServers, a.data.IntentionMatch, doc{"", "service:read", asAbove}},
		{"/v1/connect/intentions/check", get, anyone, byServers, a.data.IntentionCheck, doc{"", "service:read", asAbove}},
		// Config entries are read-only. The route for PUT exists so that its error can say why.
		{"/v1/config", put, anyone, byServers, refuseMeshWrites(a.data.ConfigEntries), doc{"", "service:read", asAbove}},
		{"/v1/config/", []string{http.MethodGet, http.MethodDelete}, anyone, byServers, refuseMeshWrites(a.data.ConfigEntries),
			doc{"KIND", "service:read", asAbove}},
		{"/v1/peerings", get, anyone, byServers, a.data.EmptyList("[]"), doc{"", "none", "an empty list"}},
		{"/v1/exported-services", get, anyone, byServers, a.data.EmptyList("[]"), doc{"", "none", asAbove}},
		{"/v1/imported-services", get, anyone, byServers, a.data.EmptyList("[]"), doc{"", "none", asAbove}},
		{"/v1/health/ingress/", get, anyone, byServers, named("service name", a.data.EmptyList("[]")), doc{"SERVICE", "none", asAbove}},
		{"/v1/catalog/gateway-services/", get, anyone, byServers, named("gateway name", a.data.EmptyList("[]")), doc{"NAME", "none", asAbove}},
		{"/v1/internal/ui/gateway-services-nodes/", get, anyone, byServers, named("gateway name", a.data.EmptyList("[]")),
			doc{"NAME", "none", asAbove}},
		{"/v1/internal/ui/gateway-intentions/", get, anyone, byServers, named("gateway name", a.data.EmptyList("[]")), doc{"NAME", "none", asAbove}},
		{"/v1/internal/federation-states/mesh-gateways", get, anyone, byServers, a.data.EmptyList("{}"), doc{"", "none", asAbove}},
		{"/v1/operator/takeover/finish", put, operators, byServers, a.cluster.TakeoverFinish, doc{"", "operator:write", "finishes a takeover"}},
		{"/v1/authority", get, anyone, operatorRights, a.trust.AuthorityStatus, doc{"", "", "[CAs and certificates](#certificate-authority)"}},
		{importPath, put, authority, aclRights, a.trust.AuthorityImport,
			doc{"", "", "imports your CA as `Cert` and `Key` in PEM; 409 if it is refused"}},
		{"/v1/authority/rotate", put, authority, byServers, a.trust.OnlyOnServers(trust.ChangeCA, a.trust.AuthorityRotate),
			doc{"", "operator:write", "creates a new CA"}},
		{"/v1/authority/finish", put, authority, byServers, a.trust.AuthorityFinish,
			doc{"", "operator:write", "drops the old CA; 409 while agents need it, unless the body sets `Force`"}},
		{"/v1/authority/drop-cross-signatures", put, authority, byServers, a.trust.OnlyOnServers(trust.ChangeCA, a.trust.AuthorityDropCrossSignatures),
			doc{"", "operator:write", "cuts off programs and join tokens that know only an earlier CA; 409 during a rotation"}},
		{"/v1/authority/revoke/", put, authority, byServers,
			named("node name", a.trust.OnlyOnServers(trust.RevokeCertificates, a.trust.AuthorityRevoke)),
			doc{"NODE", "operator:write", "revokes certificates. `Known` is false for an unknown name"}},
		{"/v1/authority/trust", put, authority, byServers, a.trust.OnlyOnServers(trust.TrustDatacenter, a.trust.AuthorityTrust),
			doc{"", "operator:write", "trusts the datacenter that issued `JoinToken`"}},
		{"/v1/authority/members", get, authority, byServers, a.trust.OnlyOnServers(trust.ListRoster, a.trust.AuthorityMembers),
			doc{"", "operator:read", "[the roster](#certificate-authority)"}},
		{"/v1/authority/join-token", put, authority, byServers, a.trust.OnlyOnServers(trust.ManageJoinTokens, a.trust.JoinTokenCreate),
			doc{"", "operator:write keyring:read", "creates a [join token](#join-tokens). A server token also needs `acl:write`"}},
		{joinTokenPath, []string{http.MethodDelete}, authority, byServers,
			named("join token ID", a.trust.OnlyOnServers(trust.ManageJoinTokens, a.trust.JoinTokenRevoke)),
			doc{"ID", "operator:write", "revokes a join token"}},
		{"/v1/authority/join-tokens", get, authority, byServers, a.trust.OnlyOnServers(trust.ManageJoinTokens, a.trust.JoinTokens),
			doc{"", "operator:read", "join tokens"}},
		{leafPath, get, localUsers, byHandler, named("service name", a.trust.CALeaf),
			doc{"SERVICE", "service:write", "a certificate and its key, for [mutual TLS](../guides/mutual-tls.md)"}},

		{"/v1/session/create", put, anyone, byServers, a.data.SessionCreate, doc{"", "session:write", "changes a session"}},
		{"/v1/session/destroy/", put, anyone, byServers, named("session", a.data.SessionDestroy), doc{"ID", "session:write", asAbove}},
		{"/v1/session/renew/", put, anyone, byServers, named("session", a.data.SessionRenew), doc{"ID", "session:write", asAbove}},
		{"/v1/session/info/", get, anyone, byServers, named("session", a.data.SessionInfo), doc{"ID", "session:read", "sessions"}},
		{"/v1/session/list", get, anyone, byServers, a.data.SessionList, doc{"", "session:read", asAbove}},
		{"/v1/session/node/", get, anyone, byServers, named("node name", a.data.SessionNode), doc{"NODE", "session:read", asAbove}},

		{"/v1/query", []string{http.MethodGet, http.MethodPost}, anyone, byServers, a.data.Queries,
			doc{"", "query:read/write", "[prepared queries](#prepared-queries)"}},
		{queryPath, getPutDelete, anyone, byServers, named("prepared query ID", a.data.Query), doc{"ID", "query:read/write", asAbove}},

		{"/v1/coordinate/datacenters", get, anyone, noRightNeeded, a.withCoordinates(a.data.CoordinateDatacenters),
			doc{"", "", "server coordinates"}},
		{"/v1/coordinate/nodes", get, anyone, byServers, a.withCoordinates(a.data.CoordinateNodes),
			doc{"", "node:read", "coordinates; 401 with `disable_coordinates`"}},
		{"/v1/coordinate/node/", get, anyone, byServers, a.withCoordinates(named("node name", a.data.CoordinateNode)),
			doc{"NODE", "node:read", asAbove}},
		{"/v1/coordinate/update", put, anyone, byServers, a.withCoordinates(a.data.CoordinateUpdate),
			doc{"", "node:write", "sets a coordinate"}},

		{eventListPath, get, anyone, byHandler, a.cluster.EventList, doc{"", "event:read", "recent events; `?name=`"}},
		{"/v1/event/fire/", put, anyone, byHandler, named("name", a.cluster.EventFire), doc{"NAME", "event:write", "sends an event"}},
		{"/v1/status/leader", get, anyone, noRightNeeded, a.cluster.StatusLeader, doc{"", "", "server addresses"}},
		{"/v1/status/peers", get, anyone, noRightNeeded, a.cluster.StatusPeers, doc{"", "", asAbove}},

		{keyringPath, []string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete}, secrets, byServers, a.trust.Keyring,
			doc{"", "keyring:read/write", "lists, installs, uses or removes gossip keys"}},
		{rotateKeyPath, put, operators, byServers, a.trust.KeyringRotate,
			doc{"", "keyring:write", "rotates the gossip key, and waits up to 20 seconds"}},
		{"/v1/operator/evict/", put, authority, byServers, named("node name", a.trust.OnlyOnServers(trust.EvictMachine, a.trust.Evict)),
			doc{"NODE", "operator:write keyring:write", "evicts a machine; accepts `Force`. `WaysIn`, `OldTokens` and `ServiceTokens` list what remains"}},
		{"/v1/operator/encryption/verify", put, operators, operatorRights, a.trust.EncryptionVerify,
			doc{"", "", "[tests all ports](encryption-tests.md); `?lan`; 429 during another test"}},
		{"/v1/operator/raft/configuration", get, anyone, byServers, a.cluster.RaftConfiguration, doc{"", "operator:read", "servers"}},
		{"/v1/operator/raft/peer", []string{http.MethodDelete}, operators, byServers, a.cluster.RaftRemovePeer,
			doc{"", "operator:write", "removes a server; `?id=` or `?address=`"}},
		{"/v1/operator/raft/transfer-leader", post, operators, byServers, a.cluster.RaftTransferLeader,
			doc{"", "operator:write", "changes the leader; `?id=`"}},
		{"/v1/operator/autopilot/configuration", getPut, operatorWrites, byServers, a.cluster.AutopilotConfiguration,
			doc{"", "operator:read/write", "Autopilot's settings; `?cas=`"}},
		{"/v1/operator/autopilot/health", get, anyone, byServers, a.cluster.AutopilotHealth,
			doc{"", "operator:read", "429 if a server is unhealthy, or its disk nearly full"}},
		{"/v1/operator/autopilot/state", get, anyone, byServers, a.cluster.AutopilotState, doc{"", "operator:read", "each server's state"}},
		{"/v1/operator/area", []string{http.MethodGet, http.MethodPost}, operatorWrites, byServers, a.cluster.Areas,
			doc{"", "operator:read/write", "network areas: `PeerDatacenter`, `RetryJoin`, `UseTLS`"}},
		{"/v1/operator/area/", getPutDelete, operatorWrites, byServers, named("network area ID", a.cluster.Area),
			doc{"ID", "operator:read/write", "one area. `ID/members` lists servers, and `ID/join` accepts addresses"}},
		{"/v1/operator/features", get, anyone, operatorRights, a.cluster.Features, doc{"", "", "an empty list"}},
		{"/v1/operator/usage", get, anyone, byServers, a.cluster.Usage, doc{"", "operator:read", "counts services; `?global`"}},
		{"/v1/operator/encryption", get, anyone, byServers, a.trust.Encryption,
			doc{"", "operator:read", "the [encryption status](#encryption)"}},
		{securePath, getPut, operatorWrites, byServers, a.trust.Secure,
			doc{"", "operator:read/write", "the [progress and target](#secure) of encryption"}},
		{"/v1/operator/secure/lower", put, authority, byServers, a.trust.SecureLower,
			doc{"", "operator:write", "lowers the target of one datacenter"}},
		{snapshotPath, getPut, operatorWrites, byServers, a.cluster.Snapshot, doc{"", "acl:write", "saves or [restores](#restores) a snapshot"}},
		{"/v1/snapshot/backups", get, anyone, byServers, a.cluster.BackupList,
			doc{"", "acl:write", "`Backups`, and the `Latest`; 404 if backups are off"}},
		{backupPath, get, anyone, byServers, a.cluster.Backup, doc{"NAME", "acl:write", "downloads a backup"}},

		{"/v1/internal/ui/nodes", get, anyone, byServers, a.data.UINodes, doc{"", "node:read service:read", "summaries for web UIs"}},
		{"/v1/internal/ui/node/", get, anyone, byServers, named("node name", a.data.UINode), doc{"NODE", "node:read service:read", asAbove}},
		{"/v1/internal/ui/services", get, anyone, byServers, a.data.UIServices, doc{"", "node:read service:read", asAbove}},
		{"/v1/internal/ui/catalog-overview", get, anyone, byServers, a.data.UICatalogOverview, doc{"", "operator:read", "counts by health"}},
	}, a.aclTable()...)
}

// aclTable returns the last part of the table: the routes that exist only with access control.
func (a *API) aclTable() []route {
	get, put, post := []string{http.MethodGet}, []string{http.MethodPut}, []string{http.MethodPost}
	getPutDelete := []string{http.MethodGet, http.MethodPut, http.MethodDelete}
	policies, roles, methods, rules := a.access.Policies(), a.access.Roles(), a.access.AuthMethods(), a.access.BindingRules()
	rows := []route{
		{agentTokenPath, put, anyone, agentRights, named("token kind", a.local.SetToken),
			doc{"KIND", "", "sets the `Token` for a key in `acl.tokens`"}},
		{"/v1/acl/bootstrap", put, anyone, noRightNeeded, a.access.Bootstrap,
			doc{"", "", "creates the first token; accepts `BootstrapSecret` and `Reset`"}},
		{"/v1/acl/login", post, anyone, noRightNeeded, a.access.Login, doc{"", "", "[logs in](access-control.md#logins)"}},
		{"/v1/acl/login/renew", post, anyone, byServers, a.access.RenewLogin,
			doc{"", "none", "renews a login and its permissions with a new `BearerToken`"}},
		{"/v1/acl/oidc/auth-url", post, anyone, noRightNeeded, a.access.AuthURL, doc{"", "", "logs in with a browser"}},
		{"/v1/acl/oidc/callback", post, anyone, noRightNeeded, a.access.Callback, doc{"", "", asAbove}},
		{"/v1/acl/logout", post, anyone, byServers, a.access.Logout, doc{"", "none", "deletes a login token"}},
		{"/v1/acl/replication", get, anyone, noRightNeeded, a.access.Replication, doc{"", "", "replication status"}},
		{"/v1/acl/report", get, anyone, byServers, a.access.Report,
			doc{"", "acl:read", "report mode: `Uses`, `Missing` servers, `MissingAgents`, the numbers of `UnknownSessions` and `Dropped` uses; `?local-only`"}},
		{"/v1/acl/permitted", get, anyone, byServers, a.access.Permitted,
			doc{"", "acl:read", "[who can access an object](#checking-permissions)"}},
		{"/v1/internal/acl/authorize", post, anyone, byServers, a.access.Authorize,
			doc{"", "none", "[what the token allows](#checking-permissions)"}},

		{"/v1/acl/tokens", get, anyone, byServers, a.access.Tokens,
			doc{"", "acl:read",
				"tokens, with `LastUsed` and `UsesKnownSince`; one of `?policy=`, `?role=`, `?authmethod=`, `?servicename=`"}},
		{"/v1/acl/token", put, anyone, byServers, a.access.TokenCreate, doc{"", "acl:write", "creates a token"}},
		{tokenPath, getPutDelete, anyone, byServers, namedOrNew("token ID", a.access.Token, a.access.TokenCreate),
			doc{"ID", "acl:read/write", "one token; `?expanded`. With `?if-hash=`, an update of a token, policy or role gets 409 " +
				"if its `Hash` has changed. `ID/clone` copies it. Reading `self` needs no permission"}},
		{"/v1/acl/policies", get, anyone, byServers, policies.List, doc{"", "acl:read/write", "policies"}},
		{"/v1/acl/policy", put, anyone, byServers, policies.Create, doc{"", "acl:read/write", asAbove}},
		{"/v1/acl/policy/", getPutDelete, anyone, byServers, namedOrNew("policy ID", policies.ByID, policies.Create),
			doc{"ID", "acl:read/write", asAbove}},
		{"/v1/acl/policy/name/", get, anyone, byServers, named("policy name", policies.ByName), doc{"NAME", "acl:read/write", asAbove}},
		{"/v1/acl/roles", get, anyone, byServers, roles.List, doc{"", "acl:read/write", "roles"}},
		{"/v1/acl/role", put, anyone, byServers, roles.Create, doc{"", "acl:read/write", asAbove}},
		{"/v1/acl/role/", getPutDelete, anyone, byServers, namedOrNew("role ID", roles.ByID, roles.Create),
			doc{"ID", "acl:read/write", asAbove}},
		{"/v1/acl/role/name/", get, anyone, byServers, named("role name", roles.ByName), doc{"NAME", "acl:read/write", asAbove}},
		{"/v1/acl/auth-methods", get, anyone, byServers, methods.List, doc{"", "acl:read/write", "auth methods"}},
		{"/v1/acl/auth-method", put, anyone, byServers, methods.Create, doc{"", "acl:read/write", asAbove}},
		{"/v1/acl/auth-method/", getPutDelete, anyone, byServers, namedOrNew("auth method ID", methods.ByID, methods.Create),
			doc{"NAME", "acl:read/write", asAbove}},
		{"/v1/acl/binding-rules", get, anyone, byServers, rules.List, doc{"", "acl:read/write", "binding rules"}},
		{"/v1/acl/binding-rule", put, anyone, byServers, rules.Create, doc{"", "acl:read/write", asAbove}},
		{"/v1/acl/binding-rule/", getPutDelete, anyone, byServers, namedOrNew("binding rule ID", rules.ByID, rules.Create),
			doc{"ID", "acl:read/write", asAbove}},
		{"/v1/acl/templated-policies", get, anyone, aclRights, a.access.Templates, doc{"", "", "templated policies"}},
		{"/v1/acl/templated-policy/name/", get, anyone, aclRights, named("templated policy Name", a.access.Template), doc{"NAME", "", asAbove}},
		{"/v1/acl/templated-policy/preview/", post, anyone, byHandler, named("templated policy Name", a.access.TemplatePreview),
			doc{"NAME", "acl:read", asAbove}},
	}
	for i := range rows {
		rows[i].serve = a.withAccessControl(rows[i].serve)
	}
	return rows
}
