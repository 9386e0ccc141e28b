package httpapi

import (
	"encoding/base64"
	"errors"
	"net/http"
	"net/url"

	"lictor/rpc/wire"
)

// This file has the routes under /v1/acl and what the handlers of all kinds of objects share.
// The servers check all values, and decide what the caller's token permits.

const (
	agentTokenPath = "/v1/agent/token/"
	tokenPath      = "/v1/acl/token/"
)

// aclTable returns the routes for access control by tokens.
func (a *API) aclTable() []route {
	get, put, post := []string{http.MethodGet}, []string{http.MethodPut}, []string{http.MethodPost}
	getPutDelete := []string{http.MethodGet, http.MethodPut, http.MethodDelete}
	policies, roles, methods, rules := policyObjects(a), roleObjects(a), authMethodObjects(a), bindingRuleObjects(a)
	rows := []route{
		{agentTokenPath, put, anyone, agentRights, named("token kind", a.agentToken),
			doc{"KIND", "", "sets the `Token` for a key in `acl.tokens`"}},
		{"/v1/acl/bootstrap", put, anyone, noRightNeeded, a.aclBootstrap,
			doc{"", "", "creates the first token; accepts `BootstrapSecret` and `Reset`"}},
		{"/v1/acl/login", post, anyone, noRightNeeded, a.aclLogin, doc{"", "", "[logs in](access-control.md#logins)"}},
		{"/v1/acl/login/renew", post, anyone, byServers, a.aclRenewLogin,
			doc{"", "none", "renews a login and its permissions with a new `BearerToken`"}},
		{"/v1/acl/oidc/auth-url", post, anyone, noRightNeeded, a.aclAuthURL, doc{"", "", "logs in with a browser"}},
		{"/v1/acl/oidc/callback", post, anyone, noRightNeeded, a.aclCallback, doc{"", "", asAbove}},
		{"/v1/acl/logout", post, anyone, byServers, a.aclLogout, doc{"", "none", "deletes a login token"}},
		{"/v1/acl/replication", get, anyone, noRightNeeded, a.aclReplication, doc{"", "", "replication status"}},
		{"/v1/acl/report", get, anyone, byServers, a.aclReport,
			doc{"", "acl:read", "report mode: `Uses`, `Missing` servers, `MissingAgents`, the numbers of `UnknownSessions` and `Dropped` uses; `?local-only`"}},
		{"/v1/acl/permitted", get, anyone, byServers, a.aclPermitted,
			doc{"", "acl:read", "[who can access an object](#checking-permissions)"}},
		{"/v1/internal/acl/authorize", post, anyone, byServers, a.aclAuthorize,
			doc{"", "none", "[what the token allows](#checking-permissions)"}},

		{"/v1/acl/tokens", get, anyone, byServers, a.aclTokens,
			doc{"", "acl:read",
				"tokens, with `LastUsed` and `UsesKnownSince`; one of `?policy=`, `?role=`, `?authmethod=`, `?servicename=`"}},
		{"/v1/acl/token", put, anyone, byServers, a.aclTokenCreate, doc{"", "acl:write", "creates a token"}},
		{tokenPath, getPutDelete, anyone, byServers, namedOrNew("token ID", a.aclToken, a.aclTokenCreate),
			doc{"ID", "acl:read/write", "one token; `?expanded`. With `?if-hash=`, an update of a token, policy or role gets 409 " +
				"if its `Hash` has changed. `ID/clone` copies it. Reading `self` needs no permission"}},
		{"/v1/acl/policies", get, anyone, byServers, policies.list, doc{"", "acl:read/write", "policies"}},
		{"/v1/acl/policy", put, anyone, byServers, policies.create, doc{"", "acl:read/write", asAbove}},
		{"/v1/acl/policy/", getPutDelete, anyone, byServers, namedOrNew("policy ID", policies.byID, policies.create),
			doc{"ID", "acl:read/write", asAbove}},
		{"/v1/acl/policy/name/", get, anyone, byServers, named("policy name", policies.byName), doc{"NAME", "acl:read/write", asAbove}},
		{"/v1/acl/roles", get, anyone, byServers, roles.list, doc{"", "acl:read/write", "roles"}},
		{"/v1/acl/role", put, anyone, byServers, roles.create, doc{"", "acl:read/write", asAbove}},
		{"/v1/acl/role/", getPutDelete, anyone, byServers, namedOrNew("role ID", roles.byID, roles.create),
			doc{"ID", "acl:read/write", asAbove}},
		{"/v1/acl/role/name/", get, anyone, byServers, named("role name", roles.byName), doc{"NAME", "acl:read/write", asAbove}},
		{"/v1/acl/auth-methods", get, anyone, byServers, methods.list, doc{"", "acl:read/write", "auth methods"}},
		{"/v1/acl/auth-method", put, anyone, byServers, methods.create, doc{"", "acl:read/write", asAbove}},
		{"/v1/acl/auth-method/", getPutDelete, anyone, byServers, namedOrNew("auth method ID", methods.byID, methods.create),
			doc{"NAME", "acl:read/write", asAbove}},
		{"/v1/acl/binding-rules", get, anyone, byServers, rules.list, doc{"", "acl:read/write", "binding rules"}},
		{"/v1/acl/binding-rule", put, anyone, byServers, rules.create, doc{"", "acl:read/write", asAbove}},
		{"/v1/acl/binding-rule/", getPutDelete, anyone, byServers, namedOrNew("binding rule ID", rules.byID, rules.create),
			doc{"ID", "acl:read/write", asAbove}},
		{"/v1/acl/templated-policies", get, anyone, aclRights, a.aclTemplates, doc{"", "", "templated policies"}},
		{"/v1/acl/templated-policy/name/", get, anyone, aclRights, named("templated policy Name", a.aclTemplate), doc{"NAME", "", asAbove}},
		{"/v1/acl/templated-policy/preview/", post, anyone, byHandler, named("templated policy Name", a.aclTemplatePreview),
			doc{"NAME", "acl:read", asAbove}},
	}
	for i := range rows {
		rows[i].serve = a.withAccessControl(rows[i].serve)
	}
	return rows
}

// namedOrNew is like named, but gives a PUT without a name to create: the path that creates an object may end in a slash.
func namedOrNew(description string, h, create Func) Func {
	h = named(description, h)
	return func(w http.ResponseWriter, r *Request) error {
		if r.Method == http.MethodPut && r.Name() == "" {
			return create(w, r)
		}
		return h(w, r)
	}
}

// withAccessControl returns a handler that calls h if access control is on. Otherwise it answers with wire.ErrACLDisabled, which
// clients check for.
func (a *API) withAccessControl(h Func) Func {
	return func(w http.ResponseWriter, r *Request) error {
		if !a.cfg.Backend.AccessControl().Enabled {
			return Errorf(http.StatusUnauthorized, string(wire.ErrACLDisabled))
		}
		return h(w, r)
	}
}

// objects has the handlers for one kind of object, and the facts in which the kinds differ.
// T is the type of the object in requests to the servers.
type objects[T any] struct {
	api      *API
	rpc      objectMethods
	name     string // the name of the kind in error texts, such as "auth method"
	typeName string // the name of the kind in errors about the body, such as "AuthMethod"

	// id returns a pointer to the ID of an object. The ID of an auth method is its name.
	id func(*T) *string
	// errCreateID is the error for a new object whose ID the client has chosen. "" means that clients choose the ID, and that a
	// create request may replace an object.
	errCreateID string
	// These functions convert an object to the format of the API.
	asAnswer, asListEntry func(*T) any
}

// objectMethods has the names of the RPC methods for a kind of object.
type objectMethods struct{ list, read, set, delete string }

func (o *objects[T]) list(w http.ResponseWriter, r *Request) error {
	req := &wire.ACLListRequest{Datacenter: r.DC(), Policy: r.Params.Get("policy"), AuthMethod: r.Params.Get("authmethod")}
	reply, err := o.api.servers.Read[wire.ACLListReply[T]](w, r, PlainRead, o.rpc.list, req)
	if err != nil {
		return err
	}
	return r.WriteJSON(w, Convert(reply.Objects, o.asListEntry))
}

func (o *objects[T]) create(w http.ResponseWriter, r *Request) error {
	object := new(T)
	if err := decodeObject(w, r, o.typeName, object); err != nil {
		return err
	}
	if *o.id(object) != "" && o.errCreateID != "" {
		return Errorf(http.StatusBadRequest, "%s", o.errCreateID)
	}
	mustBeNew := o.errCreateID != ""
	return o.set(w, r, object, mustBeNew)
}

// set sends an object to the servers, and answers with the stored object. If the servers have dropped fields of the object, set
// returns an error, and checkStored deletes the object again if it is new.
func (o *objects[T]) set(w http.ResponseWriter, r *Request, object *T, mustBeNew bool) error {
	ifHash, err := base64.StdEncoding.DecodeString(r.Params.Get("if-hash"))
	if err != nil {
		return Errorf(http.StatusBadRequest, "?if-hash must be the Hash field of the object, URL-encoded")
	}
	req := &wire.ACLSetRequest[T]{Object: *object, Create: mustBeNew, IfHash: ifHash, Datacenter: r.DC(), WriteRequest: r.WithToken()}
	stored := new(T)
	switch err := o.api.servers.Call(r, o.rpc.set, req, stored); {
	case len(ifHash) > 0 && errors.Is(err, wire.ErrACLChanged):
		return Errorf(http.StatusConflict, "%s", wire.ErrACLChanged)
	case err != nil:
		return err
	}
	if err := o.checkStored(r, req, stored); err != nil {
		return err
	}
	return r.WriteJSON(w, o.asAnswer(stored))
}

// byID reads, deletes or updates the object whose ID is in the path.
func (o *objects[T]) byID(w http.ResponseWriter, r *Request) error {
	id := r.Name()
	switch r.Method {
	case http.MethodGet:
		return o.read(w, r, &wire.ACLReadRequest[T]{ID: id, Datacenter: r.DC()})
	case http.MethodDelete:
		return o.delete(w, r)
	}
	object := new(T)
	if err := decodeObject(w, r, o.typeName, object); err != nil {
		return err
	}
	if inBody := o.id(object); *inBody == "" {
		*inBody = id
	} else if *inBody != id {
		return Errorf(http.StatusBadRequest, "%s", idMismatchText(o.typeName))
	}
	const mustBeNew = false
	return o.set(w, r, object, mustBeNew)
}

// idMismatchText returns the error text for a body whose ID differs from the ID in the path.
func idMismatchText(typeName string) string { return typeName + " ID in URL and payload do not match" }

// byName reads the object whose name is in the path.
func (o *objects[T]) byName(w http.ResponseWriter, r *Request) error {
	name := r.Name()
	if decoded, err := url.PathUnescape(name); err == nil { // some clients encode the slash in a name twice
		name = decoded
	}
	return o.read(w, r, &wire.ACLReadRequest[T]{Name: name, Datacenter: r.DC()})
}

func (o *objects[T]) read(w http.ResponseWriter, r *Request, req *wire.ACLReadRequest[T]) error {
	reply, err := o.api.servers.Read[wire.ACLReadReply[T]](w, r, PlainRead, o.rpc.read, req)
	if err != nil {
		return err
	}
	if reply.Object == nil {
		return Errorf(http.StatusNotFound, "Requested %s does not exist: %s", o.name, wire.ErrACLNotFound)
	}
	return r.WriteJSON(w, o.asAnswer(reply.Object))
}

// delete deletes the object whose ID is in the path.
func (o *objects[T]) delete(w http.ResponseWriter, r *Request) error {
	req := &wire.ACLDeleteRequest[T]{ID: r.Name(), Datacenter: r.DC(), WriteRequest: r.WithToken()}
	err := o.api.servers.Call(r, o.rpc.delete, req, nil)
	if errors.Is(err, wire.ErrNoACLObject) {
		return Errorf(http.StatusNotFound, "Cannot find %s to delete", o.name)
	}
	if err != nil {
		return err
	}
	return r.WriteBool(w, true)
}

// decodeObject decodes a body with an ACL object. typeName names the kind of object in errors.
func decodeObject(w http.ResponseWriter, r *Request, typeName string, target any) error {
	return r.DecodeValue(w, typeName+" decoding failed", target)
}

// decodeACLRequest decodes the body of an ACL request that has no ACL object, such as a login.
func decodeACLRequest(w http.ResponseWriter, r *Request, target any) error {
	return r.DecodeValue(w, "Failed to decode request body", target)
}
