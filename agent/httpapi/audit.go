package httpapi

import (
	"cmp"
	"net/http"

	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/listener"
	"lictor/agent/telemetry/audit"
)

// This file writes requests to the audit log. Each request has one audit.Entry, which writes two lines: the first before the request
// runs, and the last with the status of the answer and the objects that the request has named.
//
// The log must contain no secret. But a client may paste a secret in place of a name, and many IDs look like secrets. A name that looks
// like a secret is logged as follows:
//   - In the first line, and in the last line of a failed request, package audit redacts the name.
//   - In the last line of a successful request, package audit shows the name: success suggests that an object has that name.
//   - Some requests succeed even if no object has the name. For those, the name stays redacted in the last line too.
//
// redact.go decides which parts of a URL the log may contain.
//
// A blocking query may be parked: it leaves its handler while it waits, and is then served a second time (listener/parked.go). Its
// connection keeps the entry in between, so such a request has two lines too.

// beginAudit writes the first line of a request to the audit log. If the request was parked, that line exists
// already, and beginAudit takes over its entry. If beginAudit returns an error, the request must not run. With or without an error, the
// caller must call w.endAudit.
func (a *API) beginAudit(w *timedWriter, r *http.Request) (err error) {
	conn, isPlainHTTP := listener.PlainConn(r)
	if isPlainHTTP {
		w.audit = conn.TakeAudit()
		if w.audit != nil {
			return nil
		}
	}
	path := r.URL.Path
	line := audit.Request{Type: audit.HTTP, Operation: r.Method, RemoteAddr: r.RemoteAddr, UserAgent: r.UserAgent(), Host: r.Host}
	line.Header = r.Header
	line.Endpoint, line.Name = a.splitPath(path)
	var token handler.Credential
	if a.isPage(path) { // a page of the web UI calls this API itself, and those calls are logged with their parameters
		token = a.pageCredential(r)
	} else {
		sent := a.parse(w, r) // if the query or the token is invalid, API.run refuses the request later
		token, line.Params = sent.credential, publicParams(sent.q)
		line.NamesObject = nameIsSafeOnSuccess(r.Method, line.Endpoint, sent.q)
	}
	line.Secret, line.AgentToken = token.Secret, string(token.Slot) // the log identifies the token by its secret, and never writes the secret
	if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
		line.Certificate = r.TLS.PeerCertificates[0].Subject.CommonName
	}
	// The operating system user who has opened the connection is logged only for writes.
	if isPlainHTTP && r.Method != http.MethodGet {
		line.User = conn.User()
	}
	w.audit, err = a.cfg.Audit.Begin(r.Context(), &line)
	if err != nil {
		return handler.Errorf(http.StatusServiceUnavailable, "%s", err)
	}
	return nil
}

// endAudit writes the last line of a request to the audit log. It does nothing if the request has just been parked, because the
// connection has the entry then.
func (w *timedWriter) endAudit(r *http.Request) {
	status := cmp.Or(w.status, http.StatusOK)
	unansweredOrFailed := w.status == 0 || w.status == http.StatusInternalServerError
	clientHungUp := r.Context().Err() != nil && w.stopping.Err() == nil // a stop of the agent cancels requests too
	if unansweredOrFailed && clientHungUp {
		status = listener.StatusHungUp
	}
	w.audit.End(status)
}

// nameIsSafeOnSuccess reports whether the last line may show the name in the path unredacted, if the request succeeds. That is so for
// writes, and for a read of KV values, which answers 404 for an unknown key. Most other reads answer 200 for any name.
func nameIsSafeOnSuccess(method, route string, q handler.Params) bool {
	switch method {
	case http.MethodPut, http.MethodPost, http.MethodDelete:
		return true
	}
	return method == http.MethodGet && route == kvPath && !q.Has("keys")
}
