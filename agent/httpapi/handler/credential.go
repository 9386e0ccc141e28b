package handler

import (
	"errors"
	"fmt"
	"strings"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/rpc/wire"
)

// Credential is the token with which a request is authorized. The secret is never logged.
type Credential struct {
	Secret string      // "" means the anonymous token
	Slot   tokens.Slot // which of the agent's own tokens (acl.tokens) this is; "" if the client has sent the token
	// From is the address of the client. It is set only in report mode, in which ACLs record what they would refuse. The records need
	// the address to tell apart clients without a token.
	From string
}

// IsAgentToken reports whether the agent has supplied its own token, because the client has sent no token.
func (c Credential) IsAgentToken() bool { return c.Slot != "" }

// DefaultCredential returns this agent's token for requests without one.
func (e *Env) DefaultCredential() Credential {
	secret, slot := e.Tokens.TokenFor(tokens.Default)
	if secret == "" {
		return Credential{}
	}
	return Credential{Secret: secret, Slot: slot}
}

// Token returns the token with which the request is authorized, or "" for the anonymous token.
func (r *Request) Token() string { return r.Credential.Secret }

// WithToken returns the token in a wire.WriteRequest, which requests to the servers embed.
func (r *Request) WithToken() wire.WriteRequest {
	return wire.WriteRequest{Token: r.Token(), From: r.From}
}

// PutToken adds the token to a request for the servers.
func (r *Request) PutToken(req wire.WithToken) {
	req.SetToken(r.Token())
	*req.Caller() = r.From
}

// SentToken returns the token that the client has sent, or "" if there is none. A registered service or check stores this
// token, and never the agent's default token, which may change.
func (r *Request) SentToken() string {
	if r.IsAgentToken() {
		return ""
	}
	return r.Secret
}

// errLacksPermission is in the text of a refusal that depends on the rights of the token.
const errLacksPermission wire.Error = "lacks permission"

// RefusesAgent reports whether the servers have refused a call because of this agent's certificate, and not because of the
// caller's token.
func RefusesAgent(err error) bool {
	return errors.Is(err, wire.ErrPermissionDenied) && !errors.Is(err, errLacksPermission)
}

// ExplainRefusal adds to a refusal which of this agent's tokens was used. Otherwise a client that has sent no token does not know
// whose rights are missing.
//
// It also removes the suffix "decided by agent" if it names this agent. The client knows which agent it has asked, and some
// clients compare the whole text.
func (r *Request) ExplainRefusal(err error) error {
	status, hasStatus := errors.AsType[statusError](err)
	if !hasStatus {
		return err
	}
	isAboutToken := errors.Is(err, errLacksPermission) || errors.Is(err, wire.ErrACLNotFound)
	if !isAboutToken {
		return err
	}
	status.text = strings.TrimSuffix(status.text, acl.DecidedBy(r.env.Node))
	if !r.IsAgentToken() {
		return status
	}
	status.text += fmt.Sprintf(" (the request has no token, so this is the one from acl.tokens.%s of agent %s)", r.Slot, r.env.Node)
	return status
}
