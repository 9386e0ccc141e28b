package access

import (
	"cmp"
	"net/http"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// This file has the routes that inspect access control, and change nothing: what a token may do, which tokens may use an object, what
// report mode has recorded, and the status of replication.

// Authorize takes a list of permissions. For each, it answers whether the token of the request has the permission, and by which
// rule.
func (a *API) Authorize(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.ACLAuthorizeRequest{Datacenter: r.DC()}
	if err := decodeACLRequest(w, r, &req.Requests); err != nil {
		return err
	}
	for i := range req.Requests {
		q := &req.Requests[i]
		q.Allow, q.Rule, q.Policy = false, "", "" // these fields are the answer, which the client must not choose
		resource, level := acl.ParseResource(q.Resource), acl.ParseLevel(q.Access)
		isKnownResource := resource != 0
		grantsAccess := level > acl.Deny                        // read, list or write; an unknown level is below Deny
		misusesList := level == acl.List && resource != acl.Key // only keys have the level list
		switch {
		case !isKnownResource:
			return handler.Errorf(http.StatusBadRequest, "Invalid ACL resource requested: %.100q", q.Resource)
		case !grantsAccess, misusesList:
			return handler.Errorf(http.StatusBadRequest, "Invalid access level for %s resource: %.100s", resource, q.Access)
		}
	}
	r.PutToken(req)
	var answers []wire.ACLAuthorization
	if err := a.Servers.Call(r, wire.MethodACLAuthorize, req, &answers); err != nil {
		return err
	}
	return r.WriteJSON(w, handler.OrEmpty(answers))
}

// Permitted answers which tokens may use an object, such as a key or a service, and by which rule. ?segment names the object.
func (a *API) Permitted(w http.ResponseWriter, r *handler.Request) error {
	req := wire.ACLPermittedRequest{
		Resource: r.Params.Get("resource"), Segment: r.Params.Get("segment"), Without: r.Params.Get("without"), Datacenter: r.DC(),
	}
	if req.Resource != "" && acl.ParseResource(req.Resource) == 0 {
		return handler.Errorf(http.StatusBadRequest, "Invalid ACL resource requested: %.100q", req.Resource)
	}
	toPrimary := req // a copy from before Read sets the options
	reply, err := a.Servers.Read[wire.ACLPermittedReply](w, r, handler.PlainRead, wire.MethodACLPermitted, &req)
	if err != nil {
		return err
	}
	permitted := reply.ACLPermitted
	if primary := reply.TokensIn; primary != "" {
		// The requested datacenter does not replicate tokens, and has answered only with its settings. The primary datacenter lists
		// the tokens in its place.
		toPrimary.Datacenter = primary
		toPrimary.For, toPrimary.DefaultPolicy = cmp.Or(req.Datacenter, a.Servers.Datacenter), reply.DefaultPolicy
		fromPrimary, err := a.Servers.Read[wire.ACLPermittedReply](w, r, handler.PlainRead, wire.MethodACLPermitted, &toPrimary)
		if err != nil {
			return err
		}
		permitted.Tokens = fromPrimary.Tokens
	}
	permitted.Tokens = handler.OrEmpty(permitted.Tokens)
	return r.WriteJSON(w, permitted)
}

// Report answers with the decisions that report mode has recorded.
func (a *API) Report(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.ACLReportRequest{Datacenter: r.DC(), LocalOnly: r.Params.Flag("local-only")}
	reply, err := a.Servers.Read[wire.ACLReportReply](w, r, handler.PlainRead, wire.MethodACLReport, req)
	if err != nil {
		return err
	}
	return r.WriteJSON(w, struct {
		Uses                   []wire.ACLUse
		Dropped                int
		Missing, MissingAgents []string
		UnknownSessions        int
	}{handler.OrEmpty(reply.Uses), reply.Dropped, handler.OrEmpty(reply.Missing), handler.OrEmpty(reply.MissingAgents), reply.UnknownSessions})
}

// Replication answers with the status of ACL replication.
func (a *API) Replication(w http.ResponseWriter, r *handler.Request) error {
	var status wire.ACLReplicationStatus
	if err := a.Servers.Call(r, wire.MethodACLReplicationStatus, &wire.DCSpecificRequest{Datacenter: r.DC()}, &status); err != nil {
		return err
	}
	status.LastSuccess, status.LastError = status.LastSuccess.UTC(), status.LastError.UTC()
	return r.WriteJSON(w, status)
}
