package httpapi

import (
	"net/http"

	"lictor/rpc/wire"
)

// route is one route of the API. The comment on API.table explains the values of access and right.
type route struct {
	path    string // a path that ends in "/" is followed by a name
	methods []string
	access  access // who the caller must be
	right   right  // who checks the ACL token
	serve   Func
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

// named wraps the handler of a route whose path is followed by a name, such as a service ID (see request.name). If the request has no
// name, the answer is "Missing" followed by description. Otherwise h answers.
func named(description string, h Func) Func {
	return func(w http.ResponseWriter, r *Request) error {
		if r.Name() == "" {
			return Errorf(http.StatusBadRequest, "Missing %s", description)
		}
		return h(w, r)
	}
}

// table returns all routes. There are no others. A request must pass two checks, access and right. Before both, allow_write_http_from
// applies to all methods except GET, HEAD and OPTIONS. The table also decides for the web pages and the local RPC.
//
// The column access says who may call a route without a token (access.go):
//
//	access      plain HTTP, this machine   plain HTTP, other machine   HTTPS
//	anyone      everybody                  everybody                   everybody
//	local       everybody                  nobody                      everybody
//	operators   root, the agent's user     everybody                   everybody
//	secrets     root, the agent's user     nobody                      everybody
//	authority   root, the agent's user     nobody                      the certificate of a server or an operator
//
// operatorWrites selects a line by the method: anyone for GET, and operators for other methods. There are four exceptions:
//   - If a listener lets other machines pass without a certificate, all users of this machine pass too (access_local.go). Outside
//     Linux they always pass in the line operators, because the system does not identify them.
//   - With ACLs, a caller passes in every cell if it sends a token with the permission for the route (access_token.go). The token also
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
		{"/v1/agent/self", get, anyone, agentRights, a.agentSelf, doc{"", "", "state, and settings in `DebugConfig`"}},
		{"/v1/agent/host", get, anyone, operatorRights, a.agentHost, doc{"", "", "the machine"}},
		{"/v1/agent/version", get, anyone, noRightNeeded, a.agentVersion, doc{"", "", "the version"}},
		{"/v1/agent/members", get, anyone, byHandler, a.agentMembers, doc{"", "node:read", "members; `?wan=1`"}},
		{joinPath, put, operators, agentRights, named("address", a.agentJoin), doc{"ADDRESS", "", "joins; `?wan=1`"}},
		{"/v1/agent/encryption", get, anyone, agentRights, a.agentEncryption,
			doc{"", "", "this agent's row of the [encryption status](#encryption)"}},
		{"/v1/agent/leave", put, operators, agentRights, a.agentLeave, doc{"", "", "leaves and stops"}},
		{"/v1/agent/force-leave/", put, operators, operatorRights, named("node name", a.agentForceLeave),
			doc{"NODE", "", "removes a member; `?prune`, `?wan`. A node without an agent also needs `node:write`"}},
		{"/v1/agent/reload", put, operators, agentRights, a.agentReload,
			doc{"", "", "returns `Changed`, `Unchanged`, `RestartNeeded` and `Warnings`, or 500; `?allow-lower-security`"}},
		{monitorPath, get, operators, agentRights, a.agentMonitor, doc{"", "", "streams the log; `?loglevel=`, `?logjson`"}},
		{"/v1/agent/metrics", get, anyone, agentRights, a.agentMetrics, doc{"", "", "[metrics](metrics.md)"}},
		{metricsStreamPath, get, anyone, agentRights, a.agentMetricsStream, doc{"", "", asAbove}},
		{"/v1/agent/maintenance", put, anyone, nodeRights, a.agentMaintenance,
			doc{"", "", "`?enable=true` starts maintenance; `?reason=`"}},

		{"/v1/agent/services", get, anyone, byHandler, a.agentServices, doc{"", "service:read", "this agent's services"}},
		{"/v1/agent/service/", get, anyone, byHandler, named("service ID", a.agentService),
			doc{"ID", "service:read", "one service; `?hash=` waits for a change"}},
		{"/v1/agent/service/register", put, anyone, byHandler, a.serviceRegister,
			doc{"", "service:write", "adds [a service](definitions.md); `?replace-existing-checks`"}},
		{"/v1/agent/service/deregister/", put, anyone, byHandler, named("service ID", a.serviceDeregister),
			doc{"ID", "service:write", "removes a service"}},
		{"/v1/agent/service/maintenance/", put, anyone, byHandler, named("service ID", a.serviceMaintenance),
			doc{"ID", "service:write", "`?enable=true` starts maintenance; `?reason=`"}},
		{"/v1/agent/checks", get, anyone, byHandler, a.agentChecks, doc{"", "service:read", "this agent's checks"}},
		{"/v1/agent/check/register", put, anyone, byHandler, a.checkRegister, doc{"", "service:write", "adds or removes a check"}},
		{"/v1/agent/check/deregister/", put, anyone, byHandler, named("check ID", a.checkDeregister), doc{"ID", "service:write", asAbove}},
		{"/v1/agent/check/pass/", put, anyone, byHandler, named("check ID", a.checkTTL(wire.HealthPassing)),
			doc{"ID", "service:write", "sets a TTL check; `?note=`"}},
		{"/v1/agent/check/warn/", put, anyone, byHandler, named("check ID", a.checkTTL(wire.HealthWarning)),
			doc{"ID", "service:write", asAbove}},
		{"/v1/agent/check/fail/", put, anyone, byHandler, named("check ID", a.checkTTL(wire.HealthCritical)),
			doc{"ID", "service:write", asAbove}},
		{checkUpdatePath, put, anyone, byHandler, named("check ID", a.checkUpdate),
			doc{"ID", "service:write", "sets `Status` and `Output` of a TTL check"}},
		{"/v1/agent/health/service/id/", get, anyone, byHandler, named("service ID", a.localHealthByID),
			doc{"ID", "service:read", "200 if passing, 429 if warning, 503 if critical; `?format=text`"}},
		{"/v1/agent/health/service/name/", get, anyone, byHandler, named("service name", a.localHealthByName),
			doc{"SERVICE", "service:read", asAbove}},

		{catalogRegisterPath, put, anyone, byServers, a.catalogRegister,
			doc{"", "node:write", "changes the catalog. A service needs `service:write`"}},
		{"/v1/catalog/deregister", put, anyone, byServers, a.catalogDeregister, doc{"", "node:write", asAbove}},
		{"/v1/catalog/datacenters", get, anyone, noRightNeeded, a.catalogDatacenters,
			doc{"", "", "datacenters; `?reachable` leaves out those that are down"}},
		{"/v1/catalog/nodes", get, anyone, byServers, a.catalogNodes, doc{"", "node:read", "nodes"}},
		{"/v1/catalog/services", get, anyone, byServers, a.catalogServices, doc{"", "node:read service:read", "services and their tags"}},
		{catalogServicePath, get, anyone, byServers, named("service name", a.catalogService),
			doc{"SERVICE", "node:read service:read", "instances; `?tag=`"}},
		{catalogConnectPath, get, anyone, byServers, named("service name", a.catalogConnect),
			doc{"SERVICE", "node:read service:read", "`Connect.Native` instances"}},
		{catalogNodePath, get, anyone, byServers, named("node name", a.catalogNode),
			doc{"NODE", "node:read service:read", "a node's services, by name or ID"}},
		{catalogNodeServicesPath, get, anyone, byServers, named("node name", a.catalogNodeServices),
			doc{"NODE", "node:read service:read", asAbove}},

		{"/v1/health/node/", get, anyone, byServers, named("node name", a.healthNode),
			doc{"NODE", "node:read service:read", "checks. Failing ones include `Since`"}},
		{"/v1/health/checks/", get, anyone, byServers, named("service name", a.healthChecks),
			doc{"SERVICE", "node:read service:read", asAbove}},
		{"/v1/health/state/", get, anyone, byServers, named("check state", a.healthState), doc{"STATE", "node:read service:read", asAbove}},
		{"/v1/health/service/", get, anyone, byServers, named("service name", a.healthService),
			doc{"SERVICE", "node:read service:read", "instances with their checks; `?passing`, `?tag=`"}},
		{"/v1/health/connect/", get, anyone, byServers, named("service name", a.healthConnect),
			doc{"SERVICE", "node:read service:read", "`Connect.Native` instances"}},
		{"/v1/health/failing", get, anyone, byServers, a.healthFailing,
			doc{"", "node:read service:read", "[what is unhealthy](#what-is-not-healthy)"}},

		{kvPath, getPutDelete, anyone, byServers, a.kv,
			doc{"KEY", "key:read/write", "keys; `?raw`, `?recurse`, `?keys`, `?separator=`, `?flags=`, `?cas=`, `?acquire=`, `?release=`. " +
				"`?keys&escaped` percent-encodes names that contain `%` or are not UTF-8"}},
		{txnPath, put, anyone, byServers, a.txn,
			doc{"", "key:write", "a transaction; 409 if it fails. Each operation needs only its own permission"}},

		{"/v1/connect/ca/roots", get, anyone, noRightNeeded, a.caRoots, doc{"", "", "the cluster's CAs; `?pem`"}},
		{"/v1/agent/connect/ca/roots", get, anyone, noRightNeeded, a.agentCARoots, doc{"", "", asAbove}},
		{"/v1/connect/ca/configuration", getPut, anyone, byServers, a.caConfiguration,
			doc{"", "operator:write", "Consul's CA settings, read-only"}},
		{"/v1/connect/intentions", []string{http.MethodGet, http.MethodPost}, anyone, byServers, refuseMeshWrites(a.intentions),
			doc{"", "service:read", "[mesh data](#mesh-data)"}},
		{"/v1/connect/intentions/", getPutDelete, anyone, byServers, refuseMeshWrites(named("intention ID", a.intention)),
			doc{"ID", "service:read", asAbove}},
		{"/v1/connect/intentions/match", get, anyone, byServers, a.intentionMatch, doc{"", "service:read", asAbove}},
		{"/v1/connect/intentions/check", get, anyone, byServers, a.intentionCheck, doc{"", "service:read", asAbove}},
		// Config entries are read-only. The route for PUT exists so that its error can say why.
		{"/v1/config", put, anyone, byServers, refuseMeshWrites(a.configEntries), doc{"", "service:read", asAbove}},
		{"/v1/config/", []string{http.MethodGet, http.MethodDelete}, anyone, byServers, refuseMeshWrites(a.configEntries),
			doc{"KIND", "service:read", asAbove}},
		{"/v1/peerings", get, anyone, byServers, a.emptyList("[]"), doc{"", "none", "an empty list"}},
		{"/v1/exported-services", get, anyone, byServers, a.emptyList("[]"), doc{"", "none", asAbove}},
		{"/v1/imported-services", get, anyone, byServers, a.emptyList("[]"), doc{"", "none", asAbove}},
		{"/v1/health/ingress/", get, anyone, byServers, named("service name", a.emptyList("[]")), doc{"SERVICE", "none", asAbove}},
		{"/v1/catalog/gateway-services/", get, anyone, byServers, named("gateway name", a.emptyList("[]")), doc{"NAME", "none", asAbove}},
		{"/v1/internal/ui/gateway-services-nodes/", get, anyone, byServers, named("gateway name", a.emptyList("[]")),
			doc{"NAME", "none", asAbove}},
		{"/v1/internal/ui/gateway-intentions/", get, anyone, byServers, named("gateway name", a.emptyList("[]")), doc{"NAME", "none", asAbove}},
		{"/v1/internal/federation-states/mesh-gateways", get, anyone, byServers, a.emptyList("{}"), doc{"", "none", asAbove}},
		{"/v1/operator/takeover/finish", put, operators, byServers, a.takeoverFinish, doc{"", "operator:write", "finishes a takeover"}},
		{"/v1/authority", get, anyone, operatorRights, a.authorityStatus, doc{"", "", "[CAs and certificates](#certificate-authority)"}},
		{importPath, put, authority, aclRights, a.authorityImport,
			doc{"", "", "imports your CA as `Cert` and `Key` in PEM; 409 if it is refused"}},
		{"/v1/authority/rotate", put, authority, byServers, a.onlyOnServers(changeCA, a.authorityRotate),
			doc{"", "operator:write", "creates a new CA"}},
		{"/v1/authority/finish", put, authority, byServers, a.authorityFinish,
			doc{"", "operator:write", "drops the old CA; 409 while agents need it, unless the body sets `Force`"}},
		{"/v1/authority/drop-cross-signatures", put, authority, byServers, a.onlyOnServers(changeCA, a.authorityDropCrossSignatures),
			doc{"", "operator:write", "cuts off programs and join tokens that know only an earlier CA; 409 during a rotation"}},
		{"/v1/authority/revoke/", put, authority, byServers,
			named("node name", a.onlyOnServers(revokeCertificates, a.authorityRevoke)),
			doc{"NODE", "operator:write", "revokes certificates. `Known` is false for an unknown name"}},
		{"/v1/authority/trust", put, authority, byServers, a.onlyOnServers(trustDatacenter, a.authorityTrust),
			doc{"", "operator:write", "trusts the datacenter that issued `JoinToken`"}},
		{"/v1/authority/members", get, authority, byServers, a.onlyOnServers(listRoster, a.authorityMembers),
			doc{"", "operator:read", "[the roster](#certificate-authority)"}},
		{"/v1/authority/join-token", put, authority, byServers, a.onlyOnServers(manageJoinTokens, a.joinTokenCreate),
			doc{"", "operator:write keyring:read", "creates a [join token](#join-tokens). A server token also needs `acl:write`"}},
		{joinTokenPath, []string{http.MethodDelete}, authority, byServers,
			named("join token ID", a.onlyOnServers(manageJoinTokens, a.joinTokenRevoke)),
			doc{"ID", "operator:write", "revokes a join token"}},
		{"/v1/authority/join-tokens", get, authority, byServers, a.onlyOnServers(manageJoinTokens, a.joinTokens),
			doc{"", "operator:read", "join tokens"}},
		{leafPath, get, local, byHandler, named("service name", a.caLeaf),
			doc{"SERVICE", "service:write", "a certificate and its key, for [mutual TLS](../guides/mutual-tls.md)"}},

		{"/v1/session/create", put, anyone, byServers, a.sessionCreate, doc{"", "session:write", "changes a session"}},
		{"/v1/session/destroy/", put, anyone, byServers, named("session", a.sessionDestroy), doc{"ID", "session:write", asAbove}},
		{"/v1/session/renew/", put, anyone, byServers, named("session", a.sessionRenew), doc{"ID", "session:write", asAbove}},
		{"/v1/session/info/", get, anyone, byServers, named("session", a.sessionInfo), doc{"ID", "session:read", "sessions"}},
		{"/v1/session/list", get, anyone, byServers, a.sessionList, doc{"", "session:read", asAbove}},
		{"/v1/session/node/", get, anyone, byServers, named("node name", a.sessionNode), doc{"NODE", "session:read", asAbove}},

		{"/v1/query", []string{http.MethodGet, http.MethodPost}, anyone, byServers, a.queries,
			doc{"", "query:read/write", "[prepared queries](#prepared-queries)"}},
		{queryPath, getPutDelete, anyone, byServers, named("prepared query ID", a.query), doc{"ID", "query:read/write", asAbove}},

		{"/v1/coordinate/datacenters", get, anyone, noRightNeeded, a.withCoordinates(a.coordinateDatacenters),
			doc{"", "", "server coordinates"}},
		{"/v1/coordinate/nodes", get, anyone, byServers, a.withCoordinates(a.coordinateNodes),
			doc{"", "node:read", "coordinates; 401 with `disable_coordinates`"}},
		{"/v1/coordinate/node/", get, anyone, byServers, a.withCoordinates(named("node name", a.coordinateNode)),
			doc{"NODE", "node:read", asAbove}},
		{"/v1/coordinate/update", put, anyone, byServers, a.withCoordinates(a.coordinateUpdate),
			doc{"", "node:write", "sets a coordinate"}},

		{"/v1/event/list", get, anyone, byHandler, a.eventList, doc{"", "event:read", "recent events; `?name=`"}},
		{"/v1/event/fire/", put, anyone, byHandler, named("name", a.eventFire), doc{"NAME", "event:write", "sends an event"}},
		{"/v1/status/leader", get, anyone, noRightNeeded, a.statusLeader, doc{"", "", "server addresses"}},
		{"/v1/status/peers", get, anyone, noRightNeeded, a.statusPeers, doc{"", "", asAbove}},

		{keyringPath, []string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete}, secrets, byServers, a.operatorKeyring,
			doc{"", "keyring:read/write", "lists, installs, uses or removes gossip keys"}},
		{rotateKeyPath, put, operators, byServers, a.keyringRotate,
			doc{"", "keyring:write", "rotates the gossip key, and waits up to 20 seconds"}},
		{"/v1/operator/evict/", put, authority, byServers, named("node name", a.onlyOnServers(evictMachine, a.evict)),
			doc{"NODE", "operator:write keyring:write", "evicts a machine; accepts `Force`. `WaysIn`, `OldTokens` and `ServiceTokens` list what remains"}},
		{"/v1/operator/encryption/verify", put, operators, operatorRights, a.encryptionVerify,
			doc{"", "", "[tests all ports](encryption-tests.md); `?lan`; 429 during another test"}},
		{"/v1/operator/raft/configuration", get, anyone, byServers, a.raftConfiguration, doc{"", "operator:read", "servers"}},
		{"/v1/operator/raft/peer", []string{http.MethodDelete}, operators, byServers, a.raftRemovePeer,
			doc{"", "operator:write", "removes a server; `?id=` or `?address=`"}},
		{"/v1/operator/raft/transfer-leader", post, operators, byServers, a.raftTransferLeader,
			doc{"", "operator:write", "changes the leader; `?id=`"}},
		{"/v1/operator/autopilot/configuration", getPut, operatorWrites, byServers, a.autopilotConfiguration,
			doc{"", "operator:read/write", "Autopilot's settings; `?cas=`"}},
		{"/v1/operator/autopilot/health", get, anyone, byServers, a.autopilotHealth,
			doc{"", "operator:read", "429 if a server is unhealthy, or its disk nearly full"}},
		{"/v1/operator/autopilot/state", get, anyone, byServers, a.autopilotState, doc{"", "operator:read", "each server's state"}},
		{"/v1/operator/area", []string{http.MethodGet, http.MethodPost}, operatorWrites, byServers, a.areas,
			doc{"", "operator:read/write", "network areas: `PeerDatacenter`, `RetryJoin`, `UseTLS`"}},
		{"/v1/operator/area/", getPutDelete, operatorWrites, byServers, named("network area ID", a.area),
			doc{"ID", "operator:read/write", "one area. `ID/members` lists servers, and `ID/join` accepts addresses"}},
		{"/v1/operator/features", get, anyone, operatorRights, a.operatorFeatures, doc{"", "", "an empty list"}},
		{"/v1/operator/usage", get, anyone, byServers, a.operatorUsage, doc{"", "operator:read", "counts services; `?global`"}},
		{"/v1/operator/encryption", get, anyone, byServers, a.operatorEncryption,
			doc{"", "operator:read", "the [encryption status](#encryption)"}},
		{securePath, getPut, operatorWrites, byServers, a.operatorSecure,
			doc{"", "operator:read/write", "the [progress and target](#secure) of encryption"}},
		{"/v1/operator/secure/lower", put, authority, byServers, a.secureLower,
			doc{"", "operator:write", "lowers the target of one datacenter"}},
		{snapshotPath, getPut, operatorWrites, byServers, a.snapshot, doc{"", "acl:write", "saves or [restores](#restores) a snapshot"}},
		{"/v1/snapshot/backups", get, anyone, byServers, a.backupList,
			doc{"", "acl:write", "`Backups`, and the `Latest`; 404 if backups are off"}},
		{backupPath, get, anyone, byServers, a.backup, doc{"NAME", "acl:write", "downloads a backup"}},

		{"/v1/internal/ui/nodes", get, anyone, byServers, a.uiNodes, doc{"", "node:read service:read", "summaries for web UIs"}},
		{"/v1/internal/ui/node/", get, anyone, byServers, named("node name", a.uiNode), doc{"NODE", "node:read service:read", asAbove}},
		{"/v1/internal/ui/services", get, anyone, byServers, a.uiServices, doc{"", "node:read service:read", asAbove}},
		{"/v1/internal/ui/catalog-overview", get, anyone, byServers, a.uiCatalogOverview, doc{"", "operator:read", "counts by health"}},
	}, a.aclTable()...)
}
