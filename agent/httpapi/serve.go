package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/pprof"
	"net/netip"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/listener"
	"lictor/internal/limit"
	"lictor/rpc/wire"
)

// This file takes a request to its handler, in these steps:
//
//   - serveHTTP sets the deadlines and begins the audit entry.
//   - dispatch makes the checks that need no route (admit), and finds the route.
//   - serve checks the method, and who the caller is (callers.go).
//   - run checks the parameters, applies the limits, and prepares a request that waits for a change (waiting.go).
//   - authorizeAndHandle checks the token (rights.go), and calls the handler.

// Header values that never change. All answers share them, because net/http only reads them.
var (
	varyEncoding  = []string{"Accept-Encoding"}
	sniffNothing  = []string{"nosniff"}
	translatesWAN = []string{"true"}
	policyAllow   = []string{"allow"}
	policyDeny    = []string{"deny"}
)

// serveHTTP answers every request. It sets the deadlines, and writes the debug log and the audit log.
func (a *API) serveHTTP(unbounded http.ResponseWriter, r *http.Request) {
	w := a.withDeadlines(unbounded, r)
	defer w.endAudit(r)
	defer a.logPanic(w, r)
	defer w.finish()
	h := w.Header()
	h["Vary"] = varyEncoding
	h["X-Content-Type-Options"] = sniffNothing
	for k, v := range a.cfg.ResponseHeaders {
		h.Set(k, v)
	}
	if a.log.IsDebug() {
		start := cmp.Or(w.resumed.Since, time.Now())
		defer func() {
			if !w.parked {
				a.log.Debug("request", "method", loggedMethod(r), "url", a.loggedURL(r.URL), "from", r.RemoteAddr, "latency", time.Since(start))
			}
		}()
	}
	if a.cfg.Audit != nil {
		if err := a.beginAudit(w, r); err != nil {
			a.cfg.OnLimit.Refused(limit.AuditLog, nil)
			handler.WriteError(w, err)
			return
		}
	}
	headerReservation, err := a.env.ReserveForHeader(r)
	if err != nil {
		a.cfg.OnLimit.Failed(err)
		handler.WriteError(w, err)
		return
	}
	defer headerReservation.Release()
	if err := a.dispatch(w, r); err != nil {
		a.cfg.OnLimit.Failed(err)
		handler.WriteText(w, handler.StatusOf(err), a.publicError(w, r, err))
	}
}

// dispatch hands a request to its route, to the profiles or to the web pages.
func (a *API) dispatch(w *timedWriter, r *http.Request) error {
	path := r.URL.Path
	if err := a.admit(r, path); err != nil {
		return err
	}
	if leavesFirstFolder(path) {
		return handler.Errorf(http.StatusBadRequest, `The path contains so many ".." that a proxy would treat it as a path outside the API`)
	}
	if cleanedURL := a.meantPath(r.URL); cleanedURL != nil {
		return a.redirect(w, r, cleanedURL)
	}
	switch row := a.router.find(path); {
	case row != nil:
		return a.serve(w, r, row)
	case a.isProfile(path):
		a.serveProfile(w, r)
	case isMeshPath(path):
		handler.WriteText(w, http.StatusNotFound, noMeshEndpoint)
	case strings.HasPrefix(path, "/v1/"):
		handler.WriteText(w, http.StatusNotFound, unknownEndpoint)
	case a.isPage(path):
		return a.servePage(w, r)
	case a.cfg.Pages != nil && a.leadsToPages(r):
		http.Redirect(w, r, a.cfg.PagesPath, http.StatusFound)
	case path == "/":
		handler.WriteText(w, http.StatusOK, rootText)
	default:
		handler.WriteText(w, http.StatusNotFound, unknownPath)
	}
	return nil
}

// leadsToPages reports whether a request is for the path of the web pages without its final slash, or is a browser's request for
// "/".
func (a *API) leadsToPages(r *http.Request) bool {
	browserAtRoot := r.URL.Path == "/" && strings.Contains(r.Header.Get("Accept"), "text/html")
	return r.URL.Path+"/" == a.cfg.PagesPath || browserAtRoot
}

// serveProfile serves the handlers of net/http/pprof to a token with operator:read. It leaves out cmdline, because the command line may
// contain a gossip key. It uses no http.ServeMux, because a ServeMux resolves ".." in names.
func (a *API) serveProfile(w *timedWriter, r *http.Request) {
	sent := a.parse(w, r)
	mayProfile := sent.badToken == nil && a.env.NewRequest(r, &handler.Route{}, sent.q, sent.credential).Require(acl.Operator, "", acl.Read) == nil
	if !mayProfile {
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
		a.log.Error("panic in the HTTP API", "method", loggedMethod(r), "url", a.loggedURL(r.URL),
			"panic", fmt.Sprint(p), "stack", string(debug.Stack()))
	}
	panic(http.ErrAbortHandler)
}

// admit makes the checks that need no route. It checks the Host header and the path of every request. For a method that may write, it
// also applies allow_write_http_from, and refuses requests that a web page of another site has sent.
func (a *API) admit(r *http.Request, path string) error {
	if err := a.checkHost(r); err != nil {
		return err
	}
	if !a.cfg.DisablePathFilter && !wire.PlainName(path) {
		return handler.Errorf(http.StatusBadRequest, "The path must not contain control characters (disable_http_unprintable_char_filter)")
	}
	if err := a.refuseBlocked(path); err != nil {
		return err
	}
	if !mayWrite(r.Method) {
		return nil
	}
	// A form changes something only through its own requests to the API, which come from the visitor's address too.
	if err := a.refuseWriteFrom(r.Method, handler.RemoteAddr(r)); err != nil && !a.isPage(path) {
		return err
	}
	if a.isCrossSite(r) && !a.siteMayWrite(r) {
		if a.isPage(path) {
			return errFormOfOtherSite
		}
		return errOtherSite
	}
	return nil
}

// mayWrite reports whether a request with this method may change something.
func mayWrite(method string) bool {
	return method != http.MethodGet && method != http.MethodHead && method != http.MethodOptions
}

// refuseWriteFrom returns an error if http_config.allow_write_http_from forbids a method to an address.
func (a *API) refuseWriteFrom(method string, from netip.Addr) error {
	writers := a.cfg.AllowWriteHTTPFrom
	isWriter := len(writers) == 0 || slices.ContainsFunc(writers, func(p netip.Prefix) bool { return p.Contains(from) })
	if mayWrite(method) && !isWriter {
		return handler.Errorf(http.StatusForbidden, "Access is restricted")
	}
	return nil
}

// refuseBlocked returns an error if http_config.block_endpoints has the path.
func (a *API) refuseBlocked(path string) error {
	for _, prefix := range a.cfg.BlockEndpoints {
		if strings.HasPrefix(path, prefix) {
			return handler.Errorf(http.StatusForbidden, "Endpoint is blocked by agent configuration")
		}
	}
	return nil
}

// serve checks the method and the caller of a request for a route, then calls run and records its duration in the metrics.
func (a *API) serve(w *timedWriter, r *http.Request, row *compiledRoute) error {
	h := w.Header()
	h["X-Consul-Default-Acl-Policy"] = a.defaultPolicy()
	// Handlers treat HEAD as GET, and net/http drops the body. Streams and snapshots are excluded, because net/http would wait for
	// their end.
	hasLongAnswer := row.stream || row.path == snapshotPath || row.path == backupPath
	head := r.Method == http.MethodHead && slices.Contains(row.methods, http.MethodGet) && !hasLongAnswer
	if head {
		r = r.WithContext(r.Context()) // a copy
		r.Method = http.MethodGet
	}
	switch {
	case r.Method == http.MethodOptions:
		h["Allow"] = row.allow
		return handler.WriteEmpty(w, nil)
	case !slices.Contains(row.methods, r.Method):
		h["Allow"] = row.allow
		return handler.MethodNotAllowed(r.Method)
	}
	if err := a.checkAccess(r, row, a.parse(w, r).credential); err != nil {
		return err
	}
	if a.cfg.Data.TranslateWAN {
		h["X-Consul-Translate-Addresses"] = translatesWAN
	}
	begun := cmp.Or(w.resumed.Since, time.Now())
	err := a.run(w, r, row, head)
	if !w.parked {
		a.measure(row, r.Method, begun, err)
	}
	return err
}

// run refuses invalid parameters, limits the body, and calls the handler of the route. head is true if the client has sent HEAD.
//
// Two kinds of requests need more. A request that may wait, which is a blocking query or a stream, reserves memory for the time of its
// wait, and ends early if the agent stops. A read whose answer finds no free memory waits for memory, and then runs a second time.
func (a *API) run(w *timedWriter, r *http.Request, row *compiledRoute, head bool) error {
	sent := a.parse(w, r)
	if sent.badQuery != nil {
		return handler.Errorf(http.StatusBadRequest, "Invalid query string: %.200s", sent.badQuery)
	}
	q, credential := sent.q, sent.credential
	if err := cmp.Or(refuseUnsupported(q, r.Header), sent.badToken); err != nil {
		return err
	}
	if a.cfg.Backend.AccessControl().Report {
		// In report mode, ACLs record what they would refuse. The records need the address, to tell apart clients without a token.
		credential.From = acl.Sender(handler.RemoteAddr(r), a.cfg.Data.Node)
	}
	req := a.env.NewRequest(r, &row.forHandler, q, credential)
	defer req.Release()
	req.Head, req.Audit = head, w.audit
	defer func() { w.audit = req.Audit }() // a request that is parked takes its entry along
	if err := req.LimitBody(w); err != nil {
		return err
	}
	mayWait := row.stream || q.Has("index") || q.Has("hash")
	if mayWait {
		// The listener can park a waiting request, and hands it to this API again when the wait ends (listener/parked.go). Such a
		// request brings the state of its first pass.
		req.Resumed = w.resumed
		if beginsWait := req.IsRead() && !req.Resumed.WasParked(); beginsWait {
			done, err := listener.AdmitWait(w, r)
			if err != nil {
				return handler.Errorf(http.StatusTooManyRequests, "%s", err)
			}
			defer done()
		}
		if err := req.ReserveForWait(); err != nil {
			return err
		}
		// The handler may add the request to a group of blocking queries, and sets req.Pacing then.
		defer func() { req.Pacing.Leave() }()
		// Cancel the request when the agent begins to stop, so that the handler ends its wait.
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		defer context.AfterFunc(a.stopping, cancel)()
		req.Request = r.WithContext(ctx)
	}
	var err error
	if mayWait && req.IsRead() {
		err = a.serveWaiting(w, req, row)
		// A handler answers by itself if the stop of the agent ends its wait. But the stop may cancel another call, such as the first
		// read for the cache. Then run the handler again without a wait, and with a context that the stop does not cancel.
		cancelledByStop := errors.Is(err, context.Canceled) && a.stopping.Err() != nil
		answerHasBegun := w.status != 0
		if cancelledByStop && !row.stream && !answerHasBegun {
			shortCtx, cancel := context.WithTimeout(r.Context(), a.cfg.DrainTimeout/2)
			defer cancel()
			req.Request = r.WithContext(shortCtx)
			err = a.answerWithCurrentRights(w, req, row)
		}
	} else {
		err = a.authorizeAndHandle(w, req, row)
	}
	if req.AnswerMemoryError() == nil {
		return err
	}
	// The handler has written nothing, because there was no memory for its answer (see ReserveForAnswer). err only repeats that.
	if !req.IsRead() { // a request that may have changed something must not run twice
		return req.AnswerMemoryError()
	}
	return a.serveWhenMemoryIsFree(w, req, row)
}

// serveWhenMemoryIsFree waits for memory, and then calls the handler of a read again.
func (a *API) serveWhenMemoryIsFree(w http.ResponseWriter, r *handler.Request, row *compiledRoute) error {
	if err := r.AwaitMemoryForAnswer(); err != nil {
		return err
	}
	// The change that the caller waited for has happened: answer at once.
	r.Params = r.Params.Without("index", "hash")
	return a.authorizeAndHandle(w, r, row)
}

// authorizeAndHandle calls the handler of a route if the token of the request permits that.
func (a *API) authorizeAndHandle(w http.ResponseWriter, r *handler.Request, row *compiledRoute) error {
	err := a.authorize(r, row)
	if err == nil {
		err = row.serve(w, r)
	}
	return r.ExplainRefusal(err)
}

// allow returns the value of the Allow header for a route.
func allow(row route) string { return "OPTIONS," + strings.Join(row.methods, ",") }
