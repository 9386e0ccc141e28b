package access

import (
	"net/http"

	"github.com/hashicorp/consul/api"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// This file has the routes for templated policies. The templates are built into this program, so the agent does not fetch them from the
// servers.

// templateOf returns a policy template in the format of the API.
func templateOf(t *acl.Template) api.ACLTemplatedPolicyResponse {
	return api.ACLTemplatedPolicyResponse{TemplateName: t.Name, Schema: t.Schema(), Template: t.Text(), Description: t.Description}
}

// Templates serves GET /v1/acl/templated-policies.
func (a *API) Templates(w http.ResponseWriter, r *handler.Request) error {
	all := map[string]api.ACLTemplatedPolicyResponse{}
	for _, t := range acl.Templates() {
		all[t.Name] = templateOf(t)
	}
	return r.WriteJSON(w, all)
}

// Template serves GET /v1/acl/templated-policy/name/NAME.
func (a *API) Template(w http.ResponseWriter, r *handler.Request) error {
	t := acl.FindTemplate(r.Name())
	if t == nil {
		return handler.Errorf(http.StatusBadRequest, "Invalid templated policy Name: %.100s", r.Name())
	}
	return r.WriteJSON(w, templateOf(t))
}

// TemplatePreview answers with the policy that a template produces for the variables in the body.
func (a *API) TemplatePreview(w http.ResponseWriter, r *handler.Request) error {
	name := r.Name()
	if err := r.Require(acl.ACL, "", acl.Read); err != nil {
		return err
	}
	var variables wire.ACLTemplateVariables
	if err := decodeACLRequest(w, r, &variables); err != nil {
		return err
	}
	t := acl.FindTemplate(name)
	switch {
	case t == nil:
		return handler.Errorf(http.StatusBadRequest, "templated policy %.100q does not exist", name)
	case t.HasVariable && variables.Name == "":
		return handler.Errorf(http.StatusBadRequest, "templated policy %.100q needs the Name variable", name)
	}
	return r.WriteJSON(w, t.Policy(variables.Name, nil))
}
