package httpapi

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"lictor/agent/localrpc/peercred"
	"lictor/agent/telemetry/audit"
	"lictor/rpc/wire"
)

// This file tells the audit log about requests. logged.go decides what it may see of a URL.

// statusHungUp is the status in the audit log if the client has left before the answer. nginx has the same.
const statusHungUp = 499

// beginAudit writes the first line of a request, unless that was done before the request was parked. If it
// returns an error, the request must not run. In both cases, the caller must call w.endAudit.
func (a *API) beginAudit(w *timedWriter, r *http.Request) (err error) {
	conn, plain := r.Context().Value(connKey{}).(*countedConn)
	if plain && conn.audit.Load() != nil {
		w.audit = conn.audit.Swap(nil)
		return nil
	}
	path := r.URL.Path
	line := audit.Request{
		Type: audit.HTTP, Operation: r.Method, Endpoint: a.publicPath(path),
		RemoteAddr: r.RemoteAddr, UserAgent: r.UserAgent(), Host: r.Host,
	}
	var c credential
	if a.isPage(path) { // the requests of the page to this API have the details
		c = a.pageCredential(r)
	} else {
		sent := a.parse(w, r) // if that fails, the request is refused later
		c, line.Params = sent.credential, auditedParams(path, sent.q)
	}
	line.Secret, line.AgentToken = c.secret, string(c.slot)
	if r.TLS != nil && len(r.TLS.VerifiedChains) > 0 {
		line.Certificate = r.TLS.VerifiedChains[0][0].Subject.CommonName
	}
	if plain && r.Method != http.MethodGet {
		line.User = conn.user()
	}
	if w.audit, err = a.cfg.Audit.Begin(r.Context(), &line); err != nil {
		return failure(http.StatusServiceUnavailable, "%s", err)
	}
	return nil
}

// endAudit writes the last line of a request that is not parked.
func (w *timedWriter) endAudit(r *http.Request) {
	status := cmp.Or(w.status, http.StatusOK)
	if (w.status == 0 || w.status == http.StatusInternalServerError) && r.Context().Err() != nil && w.finishing.Err() == nil {
		status = statusHungUp
	}
	w.audit.End(status)
}

// user returns who has opened the connection on this machine, or "" if that is not known.
func (c *countedConn) user() string {
	c.identify.Do(func() {
		if u := peercred.Identify(c.Conn); u.Unknown == nil {
			c.userName = u.Name
		}
	})
	return c.userName
}

// auditedParams returns the parameters without what may be a secret. Of two with one name, it keeps the first.
func auditedParams(path string, q params) (list []audit.Param) {
	for _, p := range q {
		p.value = hideStrayToken(p.value)
		if !isPublicParam(path, p.name) {
			p.value = wire.HiddenToken
			if len(p.name) > 24 || strings.Trim(p.name, "abcdefghijklmnopqrstuvwxyz-_") != "" { // somebody has left out "token="
				p.name = wire.HiddenToken
			}
		}
		if !slices.ContainsFunc(list, func(have audit.Param) bool { return have.Name == p.name }) {
			list = append(list, audit.Param{Name: p.name, Value: p.value})
		}
	}
	return list
}

// auditCall names the objects of a call to the servers that the path of its request does not name. done says
// whether the call has succeeded. Only then is the ID of a token known to be no secret.
func auditCall(e *audit.Entry, args, reply any, done bool) {
	switch req := args.(type) {
	case *wire.TxnRequest:
		for _, op := range req.Ops {
			auditTxnOp(e, op)
		}
	case *wire.RegisterRequest:
		e.Object("node", req.Node, "")
		if req.Service != nil {
			e.Object("service", cmp.Or(req.Service.ID, req.Service.Service), "")
		}
		for _, c := range append(slices.Clip(req.Checks), req.Check) {
			if c != nil {
				e.Object("check", cmp.Or(c.CheckID, c.Name), "")
			}
		}
	case *wire.DeregisterRequest:
		e.Object("node", req.Node, "")
		e.Object("service", req.ServiceID, "")
		e.Object("check", req.CheckID, "")
	case *wire.PreparedQueryRequest:
		e.Object("query", req.Query.Name, "")
		if done && req.Op == wire.QueryDelete { // the ID permits nothing any more
			e.Object("query", req.Query.ID, "")
		}
	case *wire.RevokeJoinTokenRequest:
		if done {
			e.Object("join-token", req.ID, "")
		}
	case *wire.SessionRequest:
		if id, ok := reply.(*string); ok && done {
			e.Object("session", *id, "")
		}
	case *wire.ACLDeleteRequest[wire.ACLToken]:
		if done && req.ID != req.Token {
			e.Object("token", req.ID, "")
		}
	}
	switch stored := reply.(type) {
	case *wire.CreateJoinTokenReply:
		e.Object("join-token", stored.ID, "")
	case *wire.ACLToken:
		e.Object("token", stored.AccessorID, "")
	case *wire.ACLPolicy:
		e.Object("policy", stored.Name, "")
		e.Object("policy", stored.ID, "") // the path of its deletion has nothing else
	case *wire.ACLRole:
		e.Object("role", stored.Name, "")
		e.Object("role", stored.ID, "")
	case *wire.ACLAuthMethod:
		e.Object("auth-method", stored.Name, "")
	case *wire.ACLBindingRule:
		e.Object("binding-rule", stored.ID, "")
	}
}

func auditTxnOp(e *audit.Entry, op *wire.TxnOp) {
	switch {
	case op.KV != nil:
		e.Object("key", cmp.Or(op.KV.DirEnt.Key, "/"), string(op.KV.Verb)) // a tree without a name has all keys
	case op.Node != nil:
		e.Object("node", op.Node.Node.Node, op.Node.Verb)
	case op.Service != nil:
		e.Object("service", cmp.Or(op.Service.Service.ID, op.Service.Service.Service), op.Service.Verb)
	case op.Check != nil:
		e.Object("check", op.Check.Check.CheckID, op.Check.Verb)
	case op.Session != nil:
		e.Object("session", op.Session.Session.ID, op.Session.Verb)
	}
}
