package httpapi

import (
	"net/http"
	"strings"

	"github.com/hashicorp/go-metrics"

	"lictor/rpc/wire"
)

// handler answers one request, or returns the error to answer with.
type handler func(w http.ResponseWriter, r *request) error

// route is one route of the API. The comment on API.table explains the values of access and right.
type route struct {
	path    string // a path that ends in "/" is followed by a name
	methods []string
	access  access // who the caller must be
	right   right  // who checks the ACL token
	serve   handler
}

// named wraps the handler of a route whose path is followed by a name, such as a service ID (see request.name). If the request has no
// name, the answer is "Missing" followed by description. Otherwise h answers.
func named(description string, h handler) handler {
	return func(w http.ResponseWriter, r *request) error {
		if r.name() == "" {
			return failure(http.StatusBadRequest, "Missing %s", description)
		}
		return h(w, r)
	}
}

// table returns all routes. There are no others. A request must pass two checks, access and right. Before both, allow_write_http_from
// applies to all methods except GET, HEAD and OPTIONS.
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
// operatorWrites selects a line by the method: anyone for GET, and operators for other methods. There are three exceptions:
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
		{"/v1/agent/self", get, anyone, agentRights, a.agentSelf},
		{"/v1/agent/host", get, anyone, operatorRights, a.agentHost},
		{"/v1/agent/version", get, anyone, noRightNeeded, a.agentVersion},
		{"/v1/agent/members", get, anyone, byHandler, a.agentMembers},
		{joinPath, put, operators, agentRights, named("address", a.agentJoin)},
		{"/v1/agent/encryption", get, anyone, agentRights, a.agentEncryption},
		{"/v1/agent/leave", put, operators, agentRights, a.agentLeave},
		{"/v1/agent/force-leave/", put, operators, operatorRights, named("node name", a.agentForceLeave)},
		{"/v1/agent/reload", put, operators, agentRights, a.agentReload},
		{monitorPath, get, operators, agentRights, a.agentMonitor},
		{"/v1/agent/metrics", get, anyone, agentRights, a.agentMetrics},
		{metricsStreamPath, get, anyone, agentRights, a.agentMetricsStream},
		{"/v1/agent/maintenance", put, anyone, nodeRights, a.agentMaintenance},

		{"/v1/agent/services", get, anyone, byHandler, a.agentServices},
		{"/v1/agent/service/", get, anyone, byHandler, named("service ID", a.agentService)},
		{"/v1/agent/service/register", put, anyone, byHandler, a.serviceRegister},
		{"/v1/agent/service/deregister/", put, anyone, byHandler, named("service ID", a.serviceDeregister)},
		{"/v1/agent/service/maintenance/", put, anyone, byHandler, named("service ID", a.serviceMaintenance)},
		{"/v1/agent/checks", get, anyone, byHandler, a.agentChecks},
		{"/v1/agent/check/register", put, anyone, byHandler, a.checkRegister},
		{"/v1/agent/check/deregister/", put, anyone, byHandler, named("check ID", a.checkDeregister)},
		{"/v1/agent/check/pass/", put, anyone, byHandler, named("check ID", a.checkTTL(wire.HealthPassing))},
		{"/v1/agent/check/warn/", put, anyone, byHandler, named("check ID", a.checkTTL(wire.HealthWarning))},
		{"/v1/agent/check/fail/", put, anyone, byHandler, named("check ID", a.checkTTL(wire.HealthCritical))},
		{checkUpdatePath, put, anyone, byHandler, named("check ID", a.checkUpdate)},
		{"/v1/agent/health/service/id/", get, anyone, byHandler, named("service ID", a.localHealthByID)},
		{"/v1/agent/health/service/name/", get, anyone, byHandler, named("service name", a.localHealthByName)},

		{catalogRegisterPath, put, anyone, byServers, a.catalogRegister},
		{"/v1/catalog/deregister", put, anyone, byServers, a.catalogDeregister},
		{"/v1/catalog/datacenters", get, anyone, noRightNeeded, a.catalogDatacenters},
		{"/v1/catalog/nodes", get, anyone, byServers, a.catalogNodes},
		{"/v1/catalog/services", get, anyone, byServers, a.catalogServices},
		{catalogServicePath, get, anyone, byServers, named("service name", a.catalogService)},
		{catalogNodePath, get, anyone, byServers, named("node name", a.catalogNode)},
		{catalogNodeServicesPath, get, anyone, byServers, named("node name", a.catalogNodeServices)},

		{"/v1/health/node/", get, anyone, byServers, named("node name", a.healthNode)},
		{"/v1/health/checks/", get, anyone, byServers, named("service name", a.healthChecks)},
		{"/v1/health/state/", get, anyone, byServers, named("check state", a.healthState)},
		{"/v1/health/service/", get, anyone, byServers, named("service name", a.healthService)},
		{"/v1/health/failing", get, anyone, byServers, a.healthFailing},

		{kvPath, getPutDelete, anyone, byServers, a.kv},
		{txnPath, put, anyone, byServers, a.txn},

		{"/v1/connect/ca/roots", get, anyone, noRightNeeded, a.caRoots},
		{"/v1/agent/connect/ca/roots", get, anyone, noRightNeeded, a.agentCARoots},
		{"/v1/connect/ca/configuration", get, anyone, byServers, a.caConfiguration},
		{"/v1/connect/intentions", []string{http.MethodGet, http.MethodPost}, anyone, byServers, refuseMeshWrites(a.intentions)},
		{"/v1/connect/intentions/", getPutDelete, anyone, byServers, refuseMeshWrites(named("intention ID", a.intention))},
		{"/v1/connect/intentions/match", get, anyone, byServers, a.intentionMatch},
		{"/v1/connect/intentions/check", get, anyone, byServers, a.intentionCheck},
		// Config entries are read-only. The route for PUT exists so that its error can say why.
		{"/v1/config", put, anyone, byServers, refuseMeshWrites(a.configEntries)},
		{"/v1/config/", []string{http.MethodGet, http.MethodDelete}, anyone, byServers, refuseMeshWrites(a.configEntries)},
		{"/v1/operator/takeover/finish", put, operators, byServers, a.takeoverFinish},
		{"/v1/authority", get, anyone, operatorRights, a.authorityStatus},
		{importPath, put, authority, aclRights, a.authorityImport},
		{"/v1/authority/rotate", put, authority, byServers, a.onlyOnServers(changeCA, a.authorityRotate)},
		{"/v1/authority/finish", put, authority, byServers, a.authorityFinish},
		{"/v1/authority/revoke/", put, authority, byServers,
			named("the name of the node", a.onlyOnServers(revokeCertificates, a.authorityRevoke))},
		{"/v1/authority/join-token", put, authority, byServers, a.onlyOnServers(manageJoinTokens, a.joinTokenCreate)},
		{joinTokenPath, []string{http.MethodDelete}, authority, byServers,
			named("the ID of the join token", a.onlyOnServers(manageJoinTokens, a.joinTokenRevoke))},
		{"/v1/authority/join-tokens", get, authority, byServers, a.onlyOnServers(manageJoinTokens, a.joinTokens)},
		{leafPath, get, local, byHandler, named("service name", a.caLeaf)},

		{"/v1/session/create", put, anyone, byServers, a.sessionCreate},
		{"/v1/session/destroy/", put, anyone, byServers, named("session", a.sessionDestroy)},
		{"/v1/session/renew/", put, anyone, byServers, named("session", a.sessionRenew)},
		{"/v1/session/info/", get, anyone, byServers, named("session", a.sessionInfo)},
		{"/v1/session/list", get, anyone, byServers, a.sessionList},
		{"/v1/session/node/", get, anyone, byServers, named("node name", a.sessionNode)},

		{"/v1/query", []string{http.MethodGet, http.MethodPost}, anyone, byServers, a.queries},
		{queryPath, getPutDelete, anyone, byServers, named("prepared query ID", a.query)},

		{"/v1/coordinate/datacenters", get, anyone, noRightNeeded, a.withCoordinates(a.coordinateDatacenters)},
		{"/v1/coordinate/nodes", get, anyone, byServers, a.withCoordinates(a.coordinateNodes)},
		{"/v1/coordinate/node/", get, anyone, byServers, a.withCoordinates(named("node name", a.coordinateNode))},
		{"/v1/coordinate/update", put, anyone, byServers, a.withCoordinates(a.coordinateUpdate)},

		{"/v1/event/list", get, anyone, byHandler, a.eventList},
		{"/v1/event/fire/", put, anyone, byHandler, named("name", a.eventFire)},
		{"/v1/status/leader", get, anyone, noRightNeeded, a.statusLeader},
		{"/v1/status/peers", get, anyone, noRightNeeded, a.statusPeers},

		{keyringPath, []string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete}, secrets, byServers, a.operatorKeyring},
		{rotateKeyPath, put, operators, byServers, a.keyringRotate},
		{"/v1/operator/evict/", put, authority, byServers, named("the name of the node", a.onlyOnServers(evictMachine, a.evict))},
		{"/v1/operator/encryption/verify", put, operators, operatorRights, a.encryptionVerify},
		{"/v1/operator/raft/configuration", get, anyone, byServers, a.raftConfiguration},
		{"/v1/operator/raft/peer", []string{http.MethodDelete}, operators, byServers, a.raftRemovePeer},
		{"/v1/operator/raft/transfer-leader", post, operators, byServers, a.raftTransferLeader},
		{"/v1/operator/autopilot/configuration", getPut, operatorWrites, byServers, a.autopilotConfiguration},
		{"/v1/operator/autopilot/health", get, anyone, byServers, a.autopilotHealth},
		{"/v1/operator/autopilot/state", get, anyone, byServers, a.autopilotState},
		{"/v1/operator/area", []string{http.MethodGet, http.MethodPost}, operatorWrites, byServers, a.areas},
		{"/v1/operator/area/", getPutDelete, operatorWrites, byServers, named("network area ID", a.area)},
		{"/v1/operator/features", get, anyone, operatorRights, a.operatorFeatures},
		{"/v1/operator/usage", get, anyone, byServers, a.operatorUsage},
		{"/v1/operator/encryption", get, anyone, byServers, a.operatorEncryption},
		{securePath, getPut, operatorWrites, byServers, a.operatorSecure},
		{"/v1/operator/secure/lower", put, authority, byServers, a.secureLower},
		{snapshotPath, getPut, operatorWrites, byServers, a.snapshot},
		{"/v1/snapshot/backups", get, anyone, byServers, a.backupList},
		{backupPath, get, anyone, byServers, a.backup},

		{"/v1/internal/ui/nodes", get, anyone, byServers, a.uiNodes},
		{"/v1/internal/ui/node/", get, anyone, byServers, named("node name", a.uiNode)},
		{"/v1/internal/ui/services", get, anyone, byServers, a.uiServices},
		{"/v1/internal/ui/catalog-overview", get, anyone, byServers, a.uiCatalogOverview},
	}, a.aclTable()...)
}

// compiledRoute is a route with the settings that follow from it.
type compiledRoute struct {
	route
	allow   []string // value of the Allow header
	limit   int64    // maximum size of a body in bytes; negative for no limit
	setting string   // configuration key that changes limit
	stream  bool     // the answer is an endless stream

	// limitAfterCut is set for routes whose body may have the outputs of checks, and is 0 for all others. Such a body may be as
	// large as limit when it arrives, and must fit into limitAfterCut after cutOutputs has shortened the outputs.
	limitAfterCut int64

	metricLabels map[string][]metrics.Label // labels of its metrics, by method
}

func (a *API) compile(r route) *compiledRoute {
	c := &compiledRoute{
		route: r, allow: []string{allow(r)}, limit: a.cfg.MaxBodyBytes, setting: "limits.http_max_request_body_size", metricLabels: r.labels(),
	}
	switch r.path {
	case kvPath:
		c.limit, c.setting = a.cfg.Data.KVMaxValueSize, "limits.kv_max_value_size"
	case txnPath:
		c.limit, c.setting = a.cfg.Data.TxnMaxReqLen, "limits.txn_max_req_len"
	case snapshotPath:
		c.limit = -1 // the body is forwarded and not kept
	case monitorPath, metricsStreamPath:
		c.stream = true
	}
	switch r.path {
	case checkUpdatePath, catalogRegisterPath, txnPath: // the configured limit applies only after long outputs are shortened
		c.limitAfterCut, c.limit = c.limit, max(c.limit, maxReportBytes)
	}
	return c
}

const (
	unknownEndpoint = "Invalid URL path: not a recognized HTTP API endpoint\n"
	unknownPath     = "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'\n"
	rootText        = "This is an agent of Lictor. The paths of its HTTP API begin with /v1/.\n"
)

// router finds the route for a decoded path. Unlike http.ServeMux, it does not clean the path: /v1/kv/a/../b names the key "a/../b".
// Paths with a doubled or a missing slash are redirected before they are routed (redirect.go).
type router struct {
	exact  map[string]*compiledRoute
	prefix map[string]*compiledRoute // by path; the longest match wins
	depth  int                       // number of slashes in the longest prefix
}

func (a *API) newRouter() *router {
	rt := &router{exact: map[string]*compiledRoute{}, prefix: map[string]*compiledRoute{}}
	for _, r := range a.table() {
		if strings.HasSuffix(r.path, "/") {
			rt.prefix[r.path] = a.compile(r)
			rt.depth = max(rt.depth, strings.Count(r.path, "/"))
		} else {
			rt.exact[r.path] = a.compile(r)
		}
	}
	return rt
}

// find returns the route with exactly this path, or else the route with the longest prefix of the path, or nil.
func (rt *router) find(path string) *compiledRoute {
	if row := rt.exact[path]; row != nil {
		return row
	}
	var found *compiledRoute
	end := 0
	for range rt.depth {
		i := strings.IndexByte(path[end:], '/')
		if i < 0 {
			break
		}
		end += i + 1
		if row := rt.prefix[path[:end]]; row != nil {
			found = row
		}
	}
	return found
}

const debugPath = "/debug/pprof/"

// isProfile reports whether a path belongs to /debug/pprof, and enable_debug is on.
func (a *API) isProfile(path string) bool {
	return a.debug.Load() && strings.HasPrefix(path, debugPath)
}
