package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/http/pprof"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-metrics"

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
		{joinPath, put, operators, agentRights, a.agentJoin},
		{"/v1/agent/encryption", get, anyone, agentRights, a.agentEncryption},
		{"/v1/agent/leave", put, operators, agentRights, a.agentLeave},
		{forceLeavePath, put, operators, operatorRights, a.agentForceLeave},
		{"/v1/agent/reload", put, operators, agentRights, a.agentReload},
		{monitorPath, get, operators, agentRights, a.agentMonitor},
		{"/v1/agent/metrics", get, anyone, agentRights, a.agentMetrics},
		{metricsStreamPath, get, anyone, agentRights, a.agentMetricsStream},
		{"/v1/agent/maintenance", put, anyone, nodeRights, a.agentMaintenance},

		{"/v1/agent/services", get, anyone, byHandler, a.agentServices},
		{servicePath, get, anyone, byHandler, a.agentService},
		{"/v1/agent/service/register", put, anyone, byHandler, a.serviceRegister},
		{serviceDeregisterPath, put, anyone, byHandler, a.serviceDeregister},
		{serviceMaintenancePath, put, anyone, byHandler, a.serviceMaintenance},
		{"/v1/agent/checks", get, anyone, byHandler, a.agentChecks},
		{"/v1/agent/check/register", put, anyone, byHandler, a.checkRegister},
		{checkDeregisterPath, put, anyone, byHandler, a.checkDeregister},
		{checkPassPath, put, anyone, byHandler, a.checkTTL(checkPassPath, wire.HealthPassing)},
		{checkWarnPath, put, anyone, byHandler, a.checkTTL(checkWarnPath, wire.HealthWarning)},
		{checkFailPath, put, anyone, byHandler, a.checkTTL(checkFailPath, wire.HealthCritical)},
		{checkUpdatePath, put, anyone, byHandler, a.checkUpdate},
		{localHealthIDPath, get, anyone, byHandler, a.localHealthByID},
		{localHealthNamePath, get, anyone, byHandler, a.localHealthByName},

		{catalogRegisterPath, put, anyone, byServers, a.catalogRegister},
		{"/v1/catalog/deregister", put, anyone, byServers, a.catalogDeregister},
		{"/v1/catalog/datacenters", get, anyone, free, a.catalogDatacenters},
		{"/v1/catalog/nodes", get, anyone, byServers, a.catalogNodes},
		{"/v1/catalog/services", get, anyone, byServers, a.catalogServices},
		{catalogServicePath, get, anyone, byServers, a.catalogService},
		{catalogNodePath, get, anyone, byServers, a.catalogNode},
		{catalogNodeServicesPath, get, anyone, byServers, a.catalogNodeServices},

		{healthNodePath, get, anyone, byServers, a.healthNode},
		{healthChecksPath, get, anyone, byServers, a.healthChecks},
		{healthStatePath, get, anyone, byServers, a.healthState},
		{healthServicePath, get, anyone, byServers, a.healthService},
		{"/v1/health/failing", get, anyone, byServers, a.healthFailing},

		{kvPath, getPutDelete, anyone, byServers, a.kv},
		{txnPath, put, anyone, byServers, a.txn},

		{"/v1/connect/ca/roots", get, anyone, free, a.caRoots},
		{"/v1/agent/connect/ca/roots", get, anyone, free, a.agentCARoots},
		{"/v1/connect/ca/configuration", get, anyone, byServers, a.caConfiguration},
		{intentionsPath, []string{http.MethodGet, http.MethodPost}, anyone, byServers, onlyReading(a.intentions)},
		{intentionPath, getPutDelete, anyone, byServers, onlyReading(a.intention)},
		{intentionPath + "match", get, anyone, byServers, a.intentionMatch},
		{intentionPath + "check", get, anyone, byServers, a.intentionCheck},
		{"/v1/config", put, anyone, byServers, onlyReading(a.configEntries)},
		{configPath, []string{http.MethodGet, http.MethodDelete}, anyone, byServers, onlyReading(a.configEntries)},
		{"/v1/operator/takeover/finish", put, operators, byServers, a.takeoverFinish},
		{"/v1/authority", get, anyone, operatorRights, a.authorityStatus},
		{"/v1/authority/import", put, authority, managerRights, a.authorityImport},
		{"/v1/authority/rotate", put, authority, byServers, a.authorityRotate},
		{"/v1/authority/finish", put, authority, byServers, a.authorityFinish},
		{revokePath, put, authority, byServers, a.authorityRevoke},
		{"/v1/authority/join-token", put, authority, byServers, a.joinTokenCreate},
		{joinTokenPath, []string{http.MethodDelete}, authority, byServers, a.joinTokenRevoke},
		{"/v1/authority/join-tokens", get, authority, byServers, a.joinTokens},
		{leafPath, get, local, byHandler, a.caLeaf},

		{"/v1/session/create", put, anyone, byServers, a.sessionCreate},
		{sessionDestroyPath, put, anyone, byServers, a.sessionDestroy},
		{sessionRenewPath, put, anyone, byServers, a.sessionRenew},
		{sessionInfoPath, get, anyone, byServers, a.sessionInfo},
		{"/v1/session/list", get, anyone, byServers, a.sessionList},
		{sessionNodePath, get, anyone, byServers, a.sessionNode},

		{"/v1/query", []string{http.MethodGet, http.MethodPost}, anyone, byServers, a.queries},
		{queryPath, getPutDelete, anyone, byServers, a.query},

		{"/v1/coordinate/datacenters", get, anyone, free, a.coordinateDatacenters},
		{"/v1/coordinate/nodes", get, anyone, byServers, a.coordinateNodes},
		{coordinateNodePath, get, anyone, byServers, a.coordinateNode},
		{"/v1/coordinate/update", put, anyone, byServers, a.coordinateUpdate},

		{"/v1/event/list", get, anyone, byHandler, a.eventList},
		{eventFirePath, put, anyone, byHandler, a.eventFire},
		{"/v1/status/leader", get, anyone, free, a.statusLeader},
		{"/v1/status/peers", get, anyone, free, a.statusPeers},

		{"/v1/operator/keyring", []string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete}, secrets, byServers, a.operatorKeyring},
		{"/v1/operator/keyring/rotate", put, operators, byServers, a.keyringRotate},
		{evictPath, put, authority, byServers, a.evict},
		{"/v1/operator/encryption/verify", put, operators, operatorRights, a.encryptionVerify},
		{"/v1/operator/raft/configuration", get, anyone, byServers, a.raftConfiguration},
		{"/v1/operator/raft/peer", []string{http.MethodDelete}, operators, byServers, a.raftRemovePeer},
		{"/v1/operator/raft/transfer-leader", post, operators, byServers, a.raftTransferLeader},
		{"/v1/operator/autopilot/configuration", getPut, operatorWrites, byServers, a.autopilotConfiguration},
		{"/v1/operator/autopilot/health", get, anyone, byServers, a.autopilotHealth},
		{"/v1/operator/autopilot/state", get, anyone, byServers, a.autopilotState},
		{areasPath, []string{http.MethodGet, http.MethodPost}, operatorWrites, byServers, a.areas},
		{areaPath, getPutDelete, operatorWrites, byServers, a.area},
		{"/v1/operator/features", get, anyone, operatorRights, a.operatorFeatures},
		{"/v1/operator/usage", get, anyone, byServers, a.operatorUsage},
		{"/v1/operator/encryption", get, anyone, byServers, a.operatorEncryption},
		{"/v1/operator/secure", getPut, operatorWrites, byServers, a.operatorSecure},
		{"/v1/operator/secure/lower", put, authority, byServers, a.secureLower},
		{snapshotPath, getPut, operatorWrites, byServers, a.snapshot},
		{"/v1/snapshot/backups", get, anyone, byServers, a.backupList},
		{backupPath, get, anyone, byServers, a.backup},

		{"/v1/internal/ui/nodes", get, anyone, byServers, a.uiNodes},
		{uiNodePath, get, anyone, byServers, a.uiNode},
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

func (a *API) routes() http.Handler {
	// These are the handlers of net/http/pprof without cmdline, because the command line
	// may have a gossip key. There is no http.ServeMux, because it resolves ".." in names.
	debug := map[string]http.HandlerFunc{
		"/debug/pprof/profile": pprof.Profile, "/debug/pprof/symbol": pprof.Symbol, "/debug/pprof/trace": pprof.Trace,
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		bounded := a.bound(w, r)
		defer bounded.endAudit(r)
		defer a.logPanic(bounded, r)
		defer bounded.finish()
		w = bounded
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
			if err := a.beginAudit(bounded, r); err != nil {
				writeError(w, err)
				return
			}
		}
		if r.ProtoMajor > 1 {
			done, ok := a.admitStream(r)
			if !ok {
				writeError(w, failure(http.StatusTooManyRequests, "Too many requests at once from this address: the limit is %d times limits.http_max_conns_per_client on the agent", streamsPerConn))
				return
			}
			defer done()
		}
		path := r.URL.Path
		if err := a.admit(r, path); err != nil {
			writeError(w, err)
			return
		}
		if to := a.meantPath(r.URL); to != nil {
			if err := a.redirect(w, r, to); err != nil {
				writeError(w, err)
			}
			return
		}
		if row := a.router.find(path); row != nil {
			a.serve(w, r, row)
			return
		}
		switch {
		case a.debug.Load() && strings.HasPrefix(path, debugPath):
			if a.refuseDebug(r) {
				w.WriteHeader(http.StatusForbidden)
				return
			}
			serve, ok := debug[path]
			if !ok {
				serve = pprof.Index
			}
			serve(w, r)
		case strings.HasPrefix(path, "/v1/"):
			writeText(w, http.StatusNotFound, unknownEndpoint)
		case a.isPage(path):
			if err := a.servePage(w, r); err != nil {
				writeError(w, err)
			}
		case a.cfg.Pages != nil && (path+"/" == a.cfg.PagesPath || path == "/" && strings.Contains(r.Header.Get("Accept"), "text/html")):
			http.Redirect(w, r, a.cfg.PagesPath, http.StatusFound)
		case path == "/":
			writeText(w, http.StatusOK, rootText)
		default:
			writeText(w, http.StatusNotFound, unknownPath)
		}
	})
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
	if len(a.cfg.AllowWriteHTTPFrom) > 0 && !a.isLogin(path) {
		addr := remoteAddr(r)
		ok := false
		for _, p := range a.cfg.AllowWriteHTTPFrom {
			ok = ok || p.Contains(addr)
		}
		if !ok {
			return failure(http.StatusForbidden, "Access is restricted")
		}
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

func (a *API) serve(w http.ResponseWriter, r *http.Request, row *compiled) {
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
		h["Content-Type"] = typeText
		w.WriteHeader(http.StatusOK)
		return
	case !slices.Contains(row.methods, r.Method):
		h["Allow"] = row.allow
		writeText(w, http.StatusMethodNotAllowed, "method "+quoteMethod(r.Method)+" not allowed")
		return
	}
	if err := a.permit(r, row); err != nil {
		writeError(w, err)
		return
	}
	if a.cfg.Data.TranslateWAN {
		h["X-Consul-Translate-Addresses"] = valueTrue
	}
	begun := time.Now()
	err := a.run(w, r, row, head)
	if err != nil {
		writeError(w, err)
	}
	a.measure(row, r.Method, begun, err)
}

// run parses the parameters and the limits that all routes share, and calls the handler.
func (a *API) run(w http.ResponseWriter, r *http.Request, row *compiled, head bool) error {
	q, err := parseParams(r.URL.RawQuery)
	if err != nil {
		return failure(http.StatusBadRequest, "Invalid query string: %.200s", err)
	}
	if err := refuseForeign(q, r.Header); err != nil {
		return err
	}
	credential, err := a.credentialOf(r, q)
	if err != nil {
		return err
	}
	if a.cfg.Backend.AccessControl().Report {
		credential.from = remoteAddr(r).String()
	}
	req := &request{Request: r, credential: credential, row: row, q: q, head: head, held: a.held(r), audit: auditOf(w)}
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
			go func() { a.endWithRights(cancel, req, row); close(checked) }()
			defer func() { cancel(); <-checked }()
		}
	}
	err = a.authorized(w, req, row)
	if req.held.refused == nil {
		return err
	}
	if r.Method != http.MethodGet {
		return req.held.refused
	}
	return a.serveLater(w, req, row)
}

// authorized calls the handler of a route if the token of the request permits that.
func (a *API) authorized(w http.ResponseWriter, r *request, row *compiled) error {
	err := a.authorize(r, row)
	if err == nil {
		err = row.serve(w, r)
	}
	return a.explainRefusal(r, err)
}

func allow(row route) string { return "OPTIONS," + strings.Join(row.methods, ",") }

// quoteMethod shortens a method for an error text. net/http has already checked its
// characters.
func quoteMethod(m string) string { return m[:min(len(m), 32)] }
