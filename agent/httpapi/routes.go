package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/http/pprof"
	"net/netip"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/acl"
	"lictor/agent/telemetry/audit"
	"lictor/rpc/wire"
)

// handler answers one request, or returns the error to answer with.
type handler func(w http.ResponseWriter, r *request) error

// route is one route of the API: its path, its methods, who may use it over plain HTTP, who
// decides whether a token permits it, and its handler. A path that ends in "/" is followed by
// a name. allow_write_http_from applies to all methods that may write, that is, not to GET,
// HEAD and OPTIONS.
type route struct {
	path    string
	methods []string
	access  access
	right   right
	serve   handler
}

// named returns a handler that calls h if the path has a name after that of its route: see request.name. Otherwise it
// says what is missing.
func named(what string, h handler) handler {
	return func(w http.ResponseWriter, r *request) error {
		if r.name() == "" {
			return failure(http.StatusBadRequest, "Missing %s", what)
		}
		return h(w, r)
	}
}

// table returns all routes. There are no others.
func (a *API) table() []route {
	get, put, post := []string{http.MethodGet}, []string{http.MethodPut}, []string{http.MethodPost}
	getPut := []string{http.MethodGet, http.MethodPut}
	getPutDelete := []string{http.MethodGet, http.MethodPut, http.MethodDelete}
	return append([]route{
		{"/v1/agent/self", get, anyone, agentRights, a.agentSelf},
		{"/v1/agent/host", get, anyone, operatorRights, a.agentHost},
		{"/v1/agent/version", get, anyone, free, a.agentVersion},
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
		{"/v1/catalog/datacenters", get, anyone, free, a.catalogDatacenters},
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

		{"/v1/connect/ca/roots", get, anyone, free, a.caRoots},
		{"/v1/agent/connect/ca/roots", get, anyone, free, a.agentCARoots},
		{"/v1/connect/ca/configuration", get, anyone, byServers, a.caConfiguration},
		{"/v1/connect/intentions", []string{http.MethodGet, http.MethodPost}, anyone, byServers, onlyReading(a.intentions)},
		{"/v1/connect/intentions/", getPutDelete, anyone, byServers, onlyReading(named("intention ID", a.intention))},
		{"/v1/connect/intentions/match", get, anyone, byServers, a.intentionMatch},
		{"/v1/connect/intentions/check", get, anyone, byServers, a.intentionCheck},
		{"/v1/config", put, anyone, byServers, onlyReading(a.configEntries)},
		{"/v1/config/", []string{http.MethodGet, http.MethodDelete}, anyone, byServers, onlyReading(a.configEntries)},
		{"/v1/operator/takeover/finish", put, operators, byServers, a.takeoverFinish},
		{"/v1/authority", get, anyone, operatorRights, a.authorityStatus},
		{"/v1/authority/import", put, authority, managerRights, a.authorityImport},
		{"/v1/authority/rotate", put, authority, byServers, a.onServers(changeCA, a.authorityRotate)},
		{"/v1/authority/finish", put, authority, byServers, a.authorityFinish},
		{"/v1/authority/revoke/", put, authority, byServers, named("the name of the node", a.onServers(revokeCertificates, a.authorityRevoke))},
		{"/v1/authority/join-token", put, authority, byServers, a.onServers(manageJoinTokens, a.joinTokenCreate)},
		{joinTokenPath, []string{http.MethodDelete}, authority, byServers, named("the ID of the join token", a.onServers(manageJoinTokens, a.joinTokenRevoke))},
		{"/v1/authority/join-tokens", get, authority, byServers, a.onServers(manageJoinTokens, a.joinTokens)},
		{"/v1/agent/connect/ca/leaf/", get, local, byHandler, named("service name", a.caLeaf)},

		{"/v1/session/create", put, anyone, byServers, a.sessionCreate},
		{"/v1/session/destroy/", put, anyone, byServers, named("session", a.sessionDestroy)},
		{"/v1/session/renew/", put, anyone, byServers, named("session", a.sessionRenew)},
		{"/v1/session/info/", get, anyone, byServers, named("session", a.sessionInfo)},
		{"/v1/session/list", get, anyone, byServers, a.sessionList},
		{"/v1/session/node/", get, anyone, byServers, named("node name", a.sessionNode)},

		{"/v1/query", []string{http.MethodGet, http.MethodPost}, anyone, byServers, a.queries},
		{queryPath, getPutDelete, anyone, byServers, named("prepared query ID", a.query)},

		{"/v1/coordinate/datacenters", get, anyone, free, a.withCoordinates(a.coordinateDatacenters)},
		{"/v1/coordinate/nodes", get, anyone, byServers, a.withCoordinates(a.coordinateNodes)},
		{"/v1/coordinate/node/", get, anyone, byServers, a.withCoordinates(named("node name", a.coordinateNode))},
		{"/v1/coordinate/update", put, anyone, byServers, a.withCoordinates(a.coordinateUpdate)},

		{"/v1/event/list", get, anyone, byHandler, a.eventList},
		{"/v1/event/fire/", put, anyone, byHandler, named("name", a.eventFire)},
		{"/v1/status/leader", get, anyone, free, a.statusLeader},
		{"/v1/status/peers", get, anyone, free, a.statusPeers},

		{"/v1/operator/keyring", []string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete}, secrets, byServers, a.operatorKeyring},
		{"/v1/operator/keyring/rotate", put, operators, byServers, a.keyringRotate},
		{"/v1/operator/evict/", put, authority, byServers, named("the name of the node", a.onServers(shutOut, a.evict))},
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
		{"/v1/operator/secure", getPut, operatorWrites, byServers, a.operatorSecure},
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

// compiled is a route with the settings that follow from it.
type compiled struct {
	route
	allow   []string // value of the Allow header
	limit   int64    // maximum size of a body in bytes; negative for no limit
	whole   int64    // maximum size after cutOutputs, for routes that report checks; otherwise 0
	setting string   // setting that changes the limit
	stream  bool     // the answer has no end

	measured map[string][]metrics.Label // labels of its metrics, by method
}

func (a *API) compile(r route) *compiled {
	c := &compiled{route: r, allow: []string{allow(r)}, limit: a.cfg.MaxBodyBytes, setting: "limits.http_max_request_body_size", measured: r.labels()}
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
	case checkUpdatePath, catalogRegisterPath, txnPath:
		c.whole, c.limit = c.limit, max(c.limit, maxReportBytes)
	}
	return c
}

const (
	unknownEndpoint = "Invalid URL path: not a recognized HTTP API endpoint\n"
	unknownPath     = "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'\n"
	rootText        = "This is an agent of Lictor. The paths of its HTTP API begin with /v1/.\n"
)

// router finds the route of a request. It decodes a path once and compares it exactly, so
// "%2F%2F", ".." and ";x" are part of a name and have no special meaning. See also meantPath.
type router struct {
	exact  map[string]*compiled
	prefix map[string]*compiled // by path; the longest match counts
	depth  int                  // number of slashes in the longest prefix
}

func (a *API) newRouter() *router {
	rt := &router{exact: map[string]*compiled{}, prefix: map[string]*compiled{}}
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

func (rt *router) find(path string) *compiled {
	if row := rt.exact[path]; row != nil {
		return row
	}
	var found *compiled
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

// serveHTTP answers every request. It gives the answer its deadlines and its lines in the logs.
func (a *API) serveHTTP(unbounded http.ResponseWriter, r *http.Request) {
	w := a.bound(unbounded, r)
	defer w.endAudit(r)
	defer a.logPanic(w, r)
	defer w.finish()
	h := w.Header()
	h["Vary"] = varyEncoding
	h["X-Content-Type-Options"] = noSniff
	for k, v := range a.cfg.ResponseHeaders {
		h.Set(k, v)
	}
	if a.log.IsDebug() {
		start := time.Now()
		defer func() {
			a.log.Debug("request", "method", r.Method, "url", a.loggedURL(r.URL), "from", r.RemoteAddr, "latency", time.Since(start))
		}()
	}
	if a.cfg.Audit != nil {
		if err := a.beginAudit(w, r); err != nil {
			writeError(w, err)
			return
		}
	}
	if r.ProtoMajor > 1 { // counted like a connection
		done, ok := a.streams.admitConn(connOf(r).Conn)
		if !ok {
			writeError(w, failure(http.StatusTooManyRequests, "Too many requests at once from this address: the limit is %d times limits.http_max_conns_per_client on the agent", streamsPerConn))
			return
		}
		defer done()
	}
	if err := a.dispatch(w, r); err != nil {
		writeError(w, err)
	}
}

// dispatch hands a request to its route, to the profiles or to the web pages.
func (a *API) dispatch(w *timedWriter, r *http.Request) error {
	path := r.URL.Path
	if err := a.admit(r, path); err != nil {
		return err
	}
	if to := a.meantPath(r.URL); to != nil {
		return a.redirect(w, r, to)
	}
	switch row := a.router.find(path); {
	case row != nil:
		return a.serve(w, r, row)
	case a.debug.Load() && strings.HasPrefix(path, debugPath):
		a.serveProfile(w, r)
	case strings.HasPrefix(path, "/v1/"):
		writeText(w, http.StatusNotFound, unknownEndpoint)
	case a.isPage(path):
		return a.servePage(w, r)
	case a.cfg.Pages != nil && (path+"/" == a.cfg.PagesPath || path == "/" && strings.Contains(r.Header.Get("Accept"), "text/html")):
		http.Redirect(w, r, a.cfg.PagesPath, http.StatusFound)
	case path == "/":
		writeText(w, http.StatusOK, rootText)
	default:
		writeText(w, http.StatusNotFound, unknownPath)
	}
	return nil
}

// serveProfile has the handlers of net/http/pprof without cmdline, because the command line may have a gossip key. There
// is no http.ServeMux, because it resolves ".." in names.
func (a *API) serveProfile(w *timedWriter, r *http.Request) {
	if sent := a.parse(w, r); sent.badToken != nil || a.require(&request{Request: r, credential: sent.credential}, acl.Operator, "", acl.Read) != nil {
		w.WriteHeader(http.StatusForbidden)
		return
	}
	switch r.URL.Path {
	case debugPath + "profile":
		pprof.Profile(w, r)
	case debugPath + "symbol":
		pprof.Symbol(w, r)
	case debugPath + "trace":
		pprof.Trace(w, r)
	default:
		pprof.Index(w, r)
	}
}

// logPanic logs the panic of a handler, and aborts the request. net/http would log it only for
// debugging, and callers in this process not at all.
func (a *API) logPanic(w *timedWriter, r *http.Request) {
	p := recover()
	if p == nil {
		return
	}
	w.status = http.StatusInternalServerError
	if p != http.ErrAbortHandler {
		a.log.Error("panic in the HTTP API", "method", r.Method, "url", a.loggedURL(r.URL), "panic", fmt.Sprint(p), "stack", string(debug.Stack()))
	}
	panic(http.ErrAbortHandler)
}

// bound sets deadlines where net/http would wait forever: for the body, which net/http
// reads to its end even if no handler does, and for a client that does not read its
// answer. The deadline of the body applies until readBody has read it all, or the request
// ends.
func (a *API) bound(w http.ResponseWriter, r *http.Request) *timedWriter {
	t := &timedWriter{
		ResponseWriter: w, rc: http.NewResponseController(w), timeout: a.cfg.StallTimeout, stream: r.ProtoMajor > 1, finishing: a.finishing,
	}
	if r.ContentLength != 0 {
		t.rc.SetReadDeadline(time.Now().Add(t.timeout))
	}
	return t
}

// timedWriter sets a deadline for each part of a write, and one for the rest of the answer after
// the handler has returned. There is no limit between writes, because an answer may wait
// for a change.
type timedWriter struct {
	http.ResponseWriter
	rc      *http.ResponseController
	timeout time.Duration
	// stream is true for HTTP/2. There, a deadline that passes between writes ends the
	// stream, so each is removed after its write.
	stream    bool
	finishing context.Context

	status int          // of the answer; 0 until that begins
	audit  *audit.Entry // nil without an audit log, and after the request was parked
	sent   parsed       // see API.parse
}

// WriteHeader tells the client to use another connection if the agent stops.
func (w *timedWriter) WriteHeader(code int) {
	w.status = cmp.Or(w.status, code)
	w.lastAnswer()
	w.ResponseWriter.WriteHeader(code)
}

func (w *timedWriter) lastAnswer() {
	if w.finishing.Err() != nil {
		w.Header().Set("Connection", "close") // has no effect after the header was sent
	}
}

func (w *timedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// finish sets the deadline for the buffered rest of the answer. It is called when the
// handler has returned.
func (w *timedWriter) finish() { w.rc.SetWriteDeadline(time.Now().Add(w.timeout)) }

// timed runs one write with a deadline.
func (w *timedWriter) timed(write func()) {
	w.rc.SetWriteDeadline(time.Now().Add(w.timeout))
	write()
	if w.stream {
		w.rc.SetWriteDeadline(time.Time{})
	}
}

// timedPart is how many bytes a client must accept within the deadline of a write. A client that
// reads slowly has not stalled.
const timedPart = 64 << 10

func (w *timedWriter) Write(b []byte) (n int, err error) {
	w.status = cmp.Or(w.status, http.StatusOK)
	w.lastAnswer()
	for {
		part := b[n:min(n+timedPart, len(b))]
		var written int
		w.timed(func() { written, err = w.ResponseWriter.Write(part) })
		if n += written; err != nil || n == len(b) {
			return n, err
		}
	}
}

// FlushError is called by http.ResponseController.
func (w *timedWriter) FlushError() (err error) {
	w.timed(func() { err = w.rc.Flush() })
	return err
}

// admit checks a request before its route is known.
func (a *API) admit(r *http.Request, path string) error {
	if err := a.checkHost(r); err != nil {
		return err
	}
	if !a.cfg.DisablePathFilter && !wire.PlainName(path) {
		return failure(http.StatusBadRequest, "The path must have no control characters (disable_http_unprintable_char_filter)")
	}
	if err := a.refuseBlocked(path); err != nil {
		return err
	}
	switch r.Method {
	case http.MethodGet, http.MethodHead, http.MethodOptions:
		return nil
	}
	from := func(p netip.Prefix) bool { return p.Contains(remoteAddr(r)) }
	if allowed := a.cfg.AllowWriteHTTPFrom; len(allowed) > 0 && !a.isLogin(path) && !slices.ContainsFunc(allowed, from) {
		return failure(http.StatusForbidden, "Access is restricted")
	}
	if a.otherSite(r) && !a.siteMayWrite(r) {
		return errOtherSite
	}
	return nil
}

// refuseBlocked returns an error if http_config.block_endpoints has the path.
func (a *API) refuseBlocked(path string) error {
	for _, prefix := range a.cfg.BlockEndpoints {
		if strings.HasPrefix(path, prefix) {
			return failure(http.StatusForbidden, "Endpoint is blocked by agent configuration")
		}
	}
	return nil
}

// serve checks the method and the caller of a request for a route, and measures the answer.
func (a *API) serve(w *timedWriter, r *http.Request, row *compiled) error {
	h := w.Header()
	h["X-Consul-Default-Acl-Policy"] = a.defaultPolicy()
	// Handlers take HEAD for GET, and net/http drops the body. It would wait for the end of a stream or a snapshot.
	head := r.Method == http.MethodHead && slices.Contains(row.methods, http.MethodGet) && !row.stream && row.path != snapshotPath && row.path != backupPath
	if head {
		r = r.WithContext(r.Context()) // a copy
		r.Method = http.MethodGet
	}
	switch {
	case r.Method == http.MethodOptions:
		h["Allow"] = row.allow
		return empty(w, nil)
	case !slices.Contains(row.methods, r.Method):
		h["Allow"] = row.allow
		return notAllowed(r.Method)
	}
	if err := a.permit(r, row); err != nil {
		return err
	}
	if a.cfg.Data.TranslateWAN {
		h["X-Consul-Translate-Addresses"] = valueTrue
	}
	begun := time.Now()
	err := a.run(w, r, row, head)
	a.measure(row, r.Method, begun, err)
	return err
}

// run parses the parameters and the limits that all routes share, and calls the handler.
func (a *API) run(w *timedWriter, r *http.Request, row *compiled, head bool) error {
	sent := a.parse(w, r)
	if sent.badQuery != nil {
		return failure(http.StatusBadRequest, "Invalid query string: %.200s", sent.badQuery)
	}
	q, credential := sent.q, sent.credential
	if err := cmp.Or(refuseUnsupported(q, r.Header), sent.badToken); err != nil {
		return err
	}
	if a.cfg.Backend.AccessControl().Report {
		credential.from = remoteAddr(r).String()
	}
	req := &request{Request: r, credential: credential, row: row, q: q, head: head, held: a.held(r), audit: w.audit}
	defer req.held.release()
	if err := a.limitBody(w, req); err != nil {
		return err
	}
	if row.stream || q.has("index") || q.has("hash") {
		if err := req.holdHeader(); err != nil {
			return err
		}
		defer func() { req.place.leave() }()
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		defer context.AfterFunc(a.finishing, cancel)()
		req.Request = r.WithContext(ctx)
		if row.stream {
			checked := make(chan struct{})
			go func() { a.endWithRights(cancel, req); close(checked) }()
			defer func() { cancel(); <-checked }()
		}
	}
	err := a.authorized(w, req)
	if req.held.refused == nil {
		return err
	}
	if r.Method != http.MethodGet {
		return req.held.refused
	}
	return a.serveLater(w, req)
}

// authorized calls the handler of a route if the token of the request permits that.
func (a *API) authorized(w http.ResponseWriter, r *request) error {
	err := a.authorize(r)
	if err == nil {
		err = r.row.serve(w, r)
	}
	return a.explainRefusal(r, err)
}

func allow(row route) string { return "OPTIONS," + strings.Join(row.methods, ",") }

// notAllowed returns the error for a method that a path does not have. net/http has checked its characters.
func notAllowed(method string) error {
	return failure(http.StatusMethodNotAllowed, "method %.32s not allowed", method)
}
