package access

import (
	"cmp"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strings"

	"lictor/agent/config/decode"
	"lictor/agent/httpapi/handler"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

// This file has the handlers for tokens.

// tokenBody is a token from a client.
type tokenBody struct {
	wire.ACLToken
	// A client may send back a token that it has read. The following fields of such a token are accepted, and change nothing. The tag
	// "also" lists further field names that the decoder accepts.
	wire.ACLTokenUse
	ExpandedPolicies decode.Ignored `also:"ExpandedRoles NamespaceDefaultPolicyIDs NamespaceDefaultRoleIDs AgentACLDefaultPolicy AgentACLDownPolicy ResolvedByAgent"`
}

// Tokens serves GET /v1/acl/tokens.
func (a *API) Tokens(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.ACLListRequest{
		Datacenter: r.DC(), Policy: r.Params.Get("policy"), Role: r.Params.Get("role"), AuthMethod: r.Params.Get("authmethod"),
		ServiceName: r.Params.Get("servicename"),
	}
	filters := slices.DeleteFunc([]string{req.Policy, req.Role, req.AuthMethod, req.ServiceName}, func(f string) bool { return f == "" })
	if len(filters) > 1 {
		return handler.Errorf(http.StatusBadRequest, "can only filter by one of policy, role, authmethod and servicename")
	}
	return a.Servers.Answer(w, r, handler.PlainRead, wire.MethodACLTokenList, req)
}

var errOtherAccessor = handler.Errorf(http.StatusBadRequest, "Token Accessor ID in URL and payload do not match")

// TokenCreate serves PUT /v1/acl/token.
func (a *API) TokenCreate(w http.ResponseWriter, r *handler.Request) error {
	b, err := r.ReadBody(w)
	if err != nil {
		return err
	}
	var body tokenBody
	if err := cmp.Or(handler.Unmarshal(b, &body), refuseEmptyExpiration(b)); err != nil {
		return handler.Errorf(http.StatusBadRequest, "Token decoding failed: %.200s", err)
	}
	if isUpdateWithoutID := strings.HasSuffix(r.URL.Path, "/") && body.AccessorID != ""; isUpdateWithoutID {
		return errOtherAccessor
	}
	return a.tokenObjects(wire.MethodACLTokenSet).set(w, r, &wire.ACLSetRequest[wire.ACLToken]{Object: body.ACLToken, Create: true})
}

// refuseEmptyExpiration returns an error if a new token has an empty text as its lifetime. Elsewhere an empty duration counts as missing,
// but here a script with an unset variable would get a token that never expires.
func refuseEmptyExpiration(body []byte) error {
	var sent struct{ ExpirationTTL, ExpirationTime any }
	if json.Unmarshal(body, &sent) == nil && (sent.ExpirationTTL == "" || sent.ExpirationTime == "") {
		return errors.New("ExpirationTTL and ExpirationTime must not be empty: leave them out for a token that never expires")
	}
	return nil
}

// tokenObjects returns the handlers that write tokens with setMethod, and that delete them. Tokens are read with handlers
// of their own.
func (a *API) tokenObjects(setMethod string) *Objects[wire.ACLToken] {
	return &Objects[wire.ACLToken]{
		servers: a.Servers, name: "token", rpc: objectMethods{set: setMethod, delete: wire.MethodACLTokenDelete},
		id: func(t *wire.ACLToken) *string { return &t.AccessorID }, asAnswer: unchanged[wire.ACLToken],
	}
}

// TokenSelf is in the path instead of an accessor ID. It stands for the token of the request.
const TokenSelf = "self"

// Token reads, deletes or updates the token in the path. A PUT to ID/clone makes a copy of the token.
func (a *API) Token(w http.ResponseWriter, r *handler.Request) error {
	id := r.Name()
	switch r.Method {
	case http.MethodGet:
		return a.aclTokenRead(w, r, id)
	case http.MethodDelete:
		return a.tokenObjects(wire.MethodACLTokenSet).delete(w, r)
	}
	var body tokenBody
	if err := decodeObject(w, r, "Token", &body); err != nil {
		return err
	}
	t := &body.ACLToken
	if original, ok := strings.CutSuffix(id, "/clone"); ok { // a clone takes only its description from the body
		clone := wire.ACLToken{AccessorID: original, Description: t.Description}
		return a.tokenObjects(wire.MethodACLTokenClone).set(w, r, &wire.ACLSetRequest[wire.ACLToken]{Object: clone, Create: true})
	}
	if t.AccessorID != "" && t.AccessorID != id {
		return errOtherAccessor
	}
	t.AccessorID = id
	return a.tokenObjects(wire.MethodACLTokenSet).set(w, r, &wire.ACLSetRequest[wire.ACLToken]{Object: *t})
}

// expandedToken is a token with everything that it refers to.
type expandedToken struct {
	ExpandedPolicies          []*wire.ACLPolicy
	ExpandedRoles             []*wire.ACLRole
	NamespaceDefaultPolicyIDs []string
	NamespaceDefaultRoleIDs   []string
	AgentACLDefaultPolicy     string
	AgentACLDownPolicy        string
	ResolvedByAgent           string
	apijson.Token
}

// aclTokenRead answers with the token that has the accessor ID id, or with the request's own token if id is TokenSelf.
func (a *API) aclTokenRead(w http.ResponseWriter, r *handler.Request, id string) error {
	req := &wire.ACLTokenReadRequest{TokenID: id, TokenIDType: "accessor", Expanded: r.Params.Flag("expanded"), Datacenter: r.DC()}
	if id == TokenSelf {
		// The caller knows the secret, so this needs no right. A request without a token asks for the empty secret, which no token has.
		// It must not get the anonymous token: proxies use this route to admit only visitors who have a token.
		req.TokenID, req.TokenIDType, req.Expanded = r.Token(), "secret", false
	}
	reply, err := a.Servers.Read[wire.ACLTokenReadReply](w, r, handler.PlainRead, wire.MethodACLTokenRead, req)
	switch {
	case err != nil:
		return err
	case reply.Token == nil:
		return handler.Errorf(http.StatusForbidden, "token does not exist: %s", wire.ErrACLNotFound)
	case id == TokenSelf && r.IsAgentToken():
		// Everybody who reaches this agent may use its default token, but only through this agent. The secret would also work
		// elsewhere, and after the agent has got another default token.
		public := *reply.Token
		public.SecretID = wire.HiddenToken
		return r.WriteJSON(w, apijson.TokenOf(&public, reply.Use))
	case !req.Expanded:
		return r.WriteJSON(w, apijson.TokenOf(reply.Token, reply.Use))
	case reply.ResolvedByAgent == "": // the server does not know ?expanded, and has ignored it
		return errNotExpanded
	}
	return r.WriteJSON(w, expandedToken{
		ExpandedPolicies: reply.ExpandedPolicies, ExpandedRoles: reply.ExpandedRoles, AgentACLDefaultPolicy: reply.AgentACLDefaultPolicy,
		AgentACLDownPolicy: reply.AgentACLDownPolicy, ResolvedByAgent: reply.ResolvedByAgent, Token: apijson.TokenOf(reply.Token, reply.Use),
	})
}
