package httpapi

import (
	"cmp"
	"net/http"

	"github.com/hashicorp/consul/api"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// templateOf returns a built-in policy in the format of the API.
func templateOf(t *acl.Template) api.ACLTemplatedPolicyResponse {
	return api.ACLTemplatedPolicyResponse{TemplateName: t.Name, Schema: t.Schema(), Template: t.Text(), Description: t.Description}
}

func (a *API) aclTemplates(w http.ResponseWriter, r *request) error {
	all := map[string]api.ACLTemplatedPolicyResponse{}
	for _, t := range acl.Templates() {
		all[t.Name] = templateOf(t)
	}
	return a.writeJSON(w, r, all)
}

func (a *API) aclTemplate(w http.ResponseWriter, r *request) error {
	t := acl.FindTemplate(r.name())
	if t == nil {
		return failure(http.StatusBadRequest, "Invalid templated policy Name: %.100s", r.name())
	}
	return a.writeJSON(w, r, templateOf(t))
}

// aclTemplatePreview answers with the policy that a template stands for.
func (a *API) aclTemplatePreview(w http.ResponseWriter, r *request) error {
	name := r.name()
	if err := a.require(r, acl.ACL, "", acl.Read); err != nil {
		return err
	}
	var variables wire.ACLTemplateVariables
	if err := readRequest(w, r, &variables); err != nil {
		return err
	}
	t := acl.FindTemplate(name)
	switch {
	case t == nil:
		return failure(http.StatusBadRequest, "templated policy %.100q does not exist", name)
	case t.HasVariable && variables.Name == "":
		return failure(http.StatusBadRequest, "templated policy %.100q needs the variable Name", name)
	}
	return a.writeJSON(w, r, t.Policy(variables.Name, nil))
}

// aclAuthorize takes a list of permissions. For each, it answers whether the token of the request has the permission, and by which
// rule.
func (a *API) aclAuthorize(w http.ResponseWriter, r *request) error {
	req := &wire.ACLAuthorizeRequest{Datacenter: r.dc()}
	if err := readRequest(w, r, &req.Requests); err != nil {
		return err
	}
	for i := range req.Requests {
		q := &req.Requests[i]
		q.Allow, q.Rule, q.Policy = false, "", "" // these fields are the answer, which the client must not choose
		resource, level := acl.ParseResource(q.Resource), acl.ParseLevel(q.Access)
		switch {
		case resource == 0:
			return failure(http.StatusBadRequest, "Invalid ACL resource requested: %.100q", q.Resource)
		case level <= acl.Deny, level == acl.List && resource != acl.Key:
			return failure(http.StatusBadRequest, "Invalid access level for %s resource: %.100s", resource, q.Access)
		}
	}
	r.putToken(req)
	var answers []wire.ACLAuthorization
	if err := a.callServers(r, wire.MethodACLAuthorize, req, &answers); err != nil {
		return err
	}
	return a.writeJSON(w, r, orEmpty(answers))
}

// aclPermitted answers which tokens may use an object, and by which rule.
func (a *API) aclPermitted(w http.ResponseWriter, r *request) error {
	req := wire.ACLPermittedRequest{
		Resource: r.q.get("resource"), Segment: r.q.get("segment"), Without: r.q.get("without"), Datacenter: r.dc(),
	}
	if req.Resource != "" && acl.ParseResource(req.Resource) == 0 {
		return failure(http.StatusBadRequest, "Invalid ACL resource requested: %.100q", req.Resource)
	}
	toPrimary := req // a copy from before ask sets the options
	reply, err := ask[wire.ACLPermittedReply](a, w, r, plain, wire.MethodACLPermitted, &req)
	if err != nil {
		return err
	}
	permitted := reply.ACLPermitted
	if reply.TokensIn != "" { // the datacenter does not replicate tokens, so ask the primary
		toPrimary.Datacenter, toPrimary.DefaultPolicy = reply.TokensIn, reply.DefaultPolicy
		toPrimary.For = cmp.Or(req.Datacenter, a.cfg.Data.Datacenter)
		reply, err = ask[wire.ACLPermittedReply](a, w, r, plain, wire.MethodACLPermitted, &toPrimary)
		if err != nil {
			return err
		}
	}
	permitted.Tokens = orEmpty(reply.Tokens)
	return a.writeJSON(w, r, permitted)
}

// aclReport answers with the decisions that report mode has recorded.
func (a *API) aclReport(w http.ResponseWriter, r *request) error {
	req := &wire.ACLReportRequest{Datacenter: r.dc(), LocalOnly: r.q.flag("local-only")}
	reply, err := ask[wire.ACLReportReply](a, w, r, plain, wire.MethodACLReport, req)
	if err != nil {
		return err
	}
	return a.writeJSON(w, r, struct {
		Uses    []wire.ACLUse
		Dropped int
		Missing []string
	}{orEmpty(reply.Uses), reply.Dropped, orEmpty(reply.Missing)})
}

// aclReplication answers with the status of ACL replication.
func (a *API) aclReplication(w http.ResponseWriter, r *request) error {
	var status wire.ACLReplicationStatus
	if err := a.callServers(r, wire.MethodACLReplicationStatus, &wire.DCSpecificRequest{Datacenter: r.dc()}, &status); err != nil {
		return err
	}
	status.LastSuccess, status.LastError = status.LastSuccess.UTC(), status.LastError.UTC()
	return a.writeJSON(w, r, status)
}
