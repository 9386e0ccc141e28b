package wire

// ACLRenewLoginRequest is the request of ACL.RenewLogin. The token in its WriteRequest must be from
// a login. BearerToken is a new credential for the same auth method, and a secret. If the method has no
// MaxTokenTTL, it may be missing, and the token then stays as it is.
type ACLRenewLoginRequest struct {
	BearerToken string
	Datacenter  string
	WriteRequest
}

// ACLOIDCAuthURLRequest is the request of ACL.OIDCAuthURL. It begins the login of a person with a
// browser. The reply is the address that the browser must open.
type ACLOIDCAuthURLRequest struct {
	AuthMethod string
	// RedirectURI is where the provider sends the browser afterwards.
	RedirectURI string
	// ClientNonce is a secret of the client, which ACL.OIDCCallback needs again.
	ClientNonce string
	Meta        map[string]string
	Datacenter  string
}

// ACLOIDCCallbackRequest is the request of ACL.OIDCCallback. State and Code are from the address to
// which the provider sent the browser. The reply is a token.
type ACLOIDCCallbackRequest struct {
	AuthMethod, State, Code, ClientNonce string
	Datacenter                           string
}
