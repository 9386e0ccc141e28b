package httpapi

import (
	"cmp"
	"net/http"
	"slices"

	"lictor/agent/httpapi/listener"
	"lictor/agent/telemetry/audit"
	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// This file writes requests to the audit log. Each request has one audit.Entry, which writes two lines: the first before the request
// runs, and the last with the status of the answer and the objects that the request has named.
//
// The log must contain no secret. But a client may paste a secret in place of a name, and many IDs look like secrets. A name that looks
// like a secret is logged as follows:
//   - In the first line, and in the last line of a failed request, package audit redacts the name.
//   - In the last line of a successful request, package audit shows the name: success suggests that an object has that name.
//   - Some requests succeed even if no object has the name. For those, this file keeps the name redacted in the last line too.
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
	var token Credential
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
		return Errorf(http.StatusServiceUnavailable, "%s", err)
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
func nameIsSafeOnSuccess(method, route string, q Params) bool {
	switch method {
	case http.MethodPut, http.MethodPost, http.MethodDelete:
		return true
	}
	return method == http.MethodGet && route == kvPath && !q.Has("keys")
}

// auditCall adds to the audit entry those objects of an RPC call that the request's path does not name. Entry.Object takes the kind of
// object, its name and an optional verb, and ignores an empty name.
//
// The ID of a deleted token or of a revoked join token is added only if the call has succeeded. After a failure, the ID may be the
// token's secret.
func auditCall(r *Request, args, reply any, succeeded bool) {
	e := r.Audit
	addDatacenter := func(name string) { // the body may name another datacenter than the URL
		if name != r.DC() {
			e.Object("datacenter", name, "")
		}
	}
	var createdID string // the ID of a session, a query or a network area
	if id, ok := reply.(*string); ok && succeeded {
		createdID = *id
	}
	switch req := args.(type) {
	case *wire.RegisterRequest:
		addDatacenter(req.Datacenter)
		e.Object("node", req.Node, "")
		e.Object("node", req.ID, "") // a node that has this ID and another name is renamed
		if req.Service != nil {
			e.Object("service", req.Service.IDOrName(), "")
		}
		for _, c := range append(slices.Clip(req.Checks), req.Check) {
			if c != nil {
				e.Object("check", c.IDOrName(), "")
			}
		}
	case *wire.DeregisterRequest:
		addDatacenter(req.Datacenter)
		e.Object("node", req.Node, "")
		e.Object("service", req.ServiceID, "")
		e.Object("check", req.CheckID, "")
	case *wire.CoordinateUpdateRequest:
		addDatacenter(req.Datacenter)
		e.Object("node", req.Node, "")
	case *wire.KVSRequest:
		e.Object("session", req.DirEnt.Session, string(req.Op))
	case *wire.PreparedQueryRequest:
		e.Object("query", req.Query.Name, "")
		id := cmp.Or(req.Query.ID, createdID)
		if req.Op != wire.QueryDelete { // the ID of a query works like a secret until the query is deleted
			id = redact.Text(id)
		}
		e.Object("query", id, "")
	case *wire.AreaRequest:
		e.Object("area", req.Area.PeerDatacenter, "")
		e.Object("area", createdID, "")
	case *wire.AreaSpecificRequest:
		for _, addr := range req.Addresses {
			e.Object("address", addr, "")
		}
	case *wire.RaftRemovePeerRequest:
		// The call also succeeds for an unknown address, so the text may be anything, even a secret.
		e.Object("server", cmp.Or(req.ID, redact.Text(clip(req.Address, maxLoggedValue))), "")
	case *wire.TransferLeaderRequest:
		e.Object("server", req.ID, "")
	case *wire.SecureSetRequest:
		if req.Target != wire.SecureUnknown {
			e.Object("encryption", req.Target.String(), "")
		}
	case *wire.ACLSetRequest[wire.ACLToken]:
		// The next switch adds the ID in the reply. Add the ID in the request only if it is another one. That happens for a clone,
		// whose request names the original token, and for a failed call, whose reply is empty.
		if stored, ok := reply.(*wire.ACLToken); ok && stored.AccessorID != req.Object.AccessorID {
			e.Object("token", req.Object.AccessorID, "")
		}
	case *wire.ACLSetRequest[wire.ACLPolicy]:
		e.Object("policy", req.Object.Name, "")
	case *wire.ACLSetRequest[wire.ACLRole]:
		e.Object("role", req.Object.Name, "")
	case *wire.ACLSetRequest[wire.ACLAuthMethod]:
		e.Object("auth-method", req.Object.Name, "")
	case *wire.ACLSetRequest[wire.ACLBindingRule]:
		e.Object("auth-method", req.Object.AuthMethod, "")
	case *wire.RevokeJoinTokenRequest:
		if succeeded {
			e.Object("join-token", req.ID, "")
		}
	case *wire.SessionRequest:
		e.Object("session", createdID, "")
	case *wire.ACLDeleteRequest[wire.ACLToken]:
		idIsCallersSecret := req.ID == req.Token
		if succeeded && !idIsCallersSecret {
			e.Object("token", req.ID, "")
		}
	}
	// Add the ID that the servers have given to the stored object.
	switch stored := reply.(type) {
	case *wire.CreateJoinTokenReply:
		e.Object("join-token", stored.ID, "")
	case *wire.ACLToken:
		e.Object("token", stored.AccessorID, "")
	case *wire.ACLPolicy:
		e.Object("policy", stored.ID, "") // a later deletion names only this ID
	case *wire.ACLRole:
		e.Object("role", stored.ID, "")
	case *wire.ACLBindingRule:
		e.Object("binding-rule", stored.ID, "")
	}
}

// auditTxnOp adds the object of an operation to the audit entry, under each name by which the servers may look it up.
func auditTxnOp(e *audit.Entry, op *wire.TxnOp) {
	switch {
	case op.KV != nil:
		key := cmp.Or(op.KV.DirEnt.Key, "/") // the empty prefix stands for all keys
		if slices.Contains([]wire.KVOp{wire.KVGetTree, wire.KVGetOrEmpty, wire.KVCheckNotExists}, op.KV.Verb) {
			key = redact.Text(clip(key, audit.MaxName)) // these verbs succeed for any name, even for a secret
		}
		e.Object("key", key, string(op.KV.Verb))
	case op.Node != nil:
		e.Object("node", op.Node.Node.Node, op.Node.Verb)
		e.Object("node", op.Node.Node.ID, op.Node.Verb) // if name and ID belong to different nodes, the servers use the ID
	case op.Service != nil:
		e.ObjectOn(op.Service.Node, "service", op.Service.Service.IDOrName(), op.Service.Verb)
	case op.Check != nil:
		e.ObjectOn(op.Check.Check.Node, "check", op.Check.Check.IDOrName(), op.Check.Verb)
	case op.Session != nil:
		e.Object("session", op.Session.Session.ID, op.Session.Verb)
	}
}
