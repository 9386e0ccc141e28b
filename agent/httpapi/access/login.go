package access

import (
	"net/http"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// Login exchanges a credential of a third party for a token.
func (a *API) Login(w http.ResponseWriter, r *handler.Request) error {
	var body struct {
		AuthMethod, BearerToken string
		Meta                    map[string]string
	}
	if err := decodeACLRequest(w, r, &body); err != nil {
		return err
	}
	req := &wire.ACLLoginRequest{AuthMethod: body.AuthMethod, BearerToken: body.BearerToken, Meta: body.Meta, Datacenter: r.DC()}
	var token wire.ACLToken
	if err := a.Servers.Call(r, wire.MethodACLLogin, req, &token); err != nil {
		return err
	}
	return r.WriteJSON(w, &token)
}

// Logout deletes the token of the request, if a login has made it.
func (a *API) Logout(w http.ResponseWriter, r *handler.Request) error {
	if r.SentToken() == "" {
		return errNoTokenSent
	}
	req := &wire.ACLDeleteRequest[wire.ACLToken]{Datacenter: r.DC(), WriteRequest: r.WithToken()}
	if err := a.Servers.Call(r, wire.MethodACLLogout, req, nil); err != nil {
		return err
	}
	return r.WriteBool(w, true)
}

// RenewLogin extends the token of the request, if a login has created it.
func (a *API) RenewLogin(w http.ResponseWriter, r *handler.Request) error {
	var body struct{ BearerToken string }
	if err := decodeACLRequest(w, r, &body); err != nil {
		return err
	}
	if r.SentToken() == "" {
		return errNoTokenSent
	}
	req := &wire.ACLRenewLoginRequest{BearerToken: body.BearerToken, Datacenter: r.DC(), WriteRequest: r.WithToken()}
	var token wire.ACLToken
	if err := a.Servers.Call(r, wire.MethodACLRenewLogin, req, &token); err != nil {
		return err
	}
	return r.WriteJSON(w, &token)
}

// AuthURL begins an OIDC login. The answer is the address to open in a browser.
func (a *API) AuthURL(w http.ResponseWriter, r *handler.Request) error {
	var body struct {
		AuthMethod, RedirectURI, ClientNonce string
		Meta                                 map[string]string
	}
	if err := decodeACLRequest(w, r, &body); err != nil {
		return err
	}
	req := &wire.ACLOIDCAuthURLRequest{
		AuthMethod: body.AuthMethod, RedirectURI: body.RedirectURI, ClientNonce: body.ClientNonce, Meta: body.Meta, Datacenter: r.DC(),
	}
	var login struct{ AuthURL string }
	if err := a.Servers.Call(r, wire.MethodACLOIDCAuthURL, req, &login.AuthURL); err != nil {
		return err
	}
	return r.WriteJSON(w, login)
}

// Callback completes an OIDC login, after the browser has come back from the identity provider.
func (a *API) Callback(w http.ResponseWriter, r *handler.Request) error {
	var body struct {
		AuthMethod, State, Code, ClientNonce string
	}
	if err := decodeACLRequest(w, r, &body); err != nil {
		return err
	}
	req := &wire.ACLOIDCCallbackRequest{
		AuthMethod: body.AuthMethod, State: body.State, Code: body.Code, ClientNonce: body.ClientNonce, Datacenter: r.DC(),
	}
	var token wire.ACLToken
	if err := a.Servers.Call(r, wire.MethodACLOIDCCallback, req, &token); err != nil {
		return err
	}
	return r.WriteJSON(w, &token)
}

// errNoTokenSent is the answer if the client must send a token itself. The agent's default token is not accepted, because it
// belongs to everybody who uses this agent.
var errNoTokenSent = handler.Errorf(http.StatusUnauthorized, "Supplied token does not exist")
