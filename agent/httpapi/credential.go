package httpapi

import (
	"errors"
	"fmt"
	"net/http"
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

const (
	tokenHeader = "X-Consul-Token"
	tokenParam  = "token"
)

// parsed has the parameters and the token of a request. If the query string is invalid, no token is taken from it.
type parsed struct {
	q                  Params
	credential         Credential
	badQuery, badToken error
	done               bool // parse has set the other fields
}

// parse reads the parameters and the token of a request once, so the audit log names the token with which the request runs.
func (a *API) parse(w *timedWriter, r *http.Request) *parsed {
	p := &w.sent
	if !p.done {
		p.q, p.badQuery = parseParams(r.URL.RawQuery)
		p.credential, p.badToken = a.credentialOf(r, p.q)
		p.done = true
	}
	return p
}

// credentialOf returns the token of a request: from ?token, X-Consul-Token or Authorization, in this order, or else this agent's
// default token.
//
// The first source that has a token decides, even if that token is wrong. Two different tokens in one source are an error, because
// a proxy on the way may have checked the other token.
func (a *API) credentialOf(r *http.Request, q Params) (Credential, error) {
	secret, err := onlyToken("?token", q.All(tokenParam))
	if secret != "" && a.logLimit.Allow("token in a URL", r.RemoteAddr) {
		a.log.Warn("a request has its token in the URL, where proxies and browsers may store it: send it in the X-Consul-Token header",
			"from", r.RemoteAddr, "path", a.loggedPath(r.URL))
	}
	if secret == "" && err == nil {
		secret, err = headerToken(r.Header)
	}
	if secret != "" || err != nil {
		return Credential{Secret: secret}, err
	}
	return a.agentCredential(), nil
}

// headerToken returns the token in X-Consul-Token or else in Authorization, or "" if there is none.
func headerToken(h http.Header) (string, error) {
	if secret, err := onlyToken(tokenHeader, h[tokenHeader]); secret != "" || err != nil {
		return secret, err
	}
	return onlyToken("Authorization", bearers(h["Authorization"]))
}

// agentCredential returns this agent's token for requests without one.
func (a *API) agentCredential() Credential {
	secret, slot := a.cfg.Backend.TokenFor(tokens.Default)
	if secret == "" {
		return Credential{}
	}
	return Credential{Secret: secret, Slot: slot}
}

// onlyToken returns the token in a list, or "" if there is none. It returns an error if there
// are two different ones.
func onlyToken(source string, list []string) (found string, err error) {
	for _, t := range list {
		switch {
		case t == "" || t == found:
		case found != "":
			return "", Errorf(http.StatusBadRequest, "The request contains two different tokens in %s", source)
		default:
			found = t
		}
	}
	return found, nil
}

// bearers returns the tokens in Authorization headers. Other schemes have none.
func bearers(headers []string) []string {
	var found []string
	for _, h := range headers {
		scheme, t, _ := strings.Cut(strings.TrimSpace(h), " ")
		if strings.EqualFold(scheme, "bearer") {
			found = append(found, strings.TrimSpace(t))
		}
	}
	return found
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

// explainRefusal adds to a refusal which of this agent's tokens was used. Otherwise a client that has sent no token does not know
// whose rights are missing.
//
// It also removes the suffix "decided by agent" if it names this agent. The client knows which agent it has asked, and some
// clients compare the whole text.
func (a *API) explainRefusal(r *Request, err error) error {
	status, hasStatus := errors.AsType[statusError](err)
	if !hasStatus {
		return err
	}
	isAboutToken := errors.Is(err, errLacksPermission) || errors.Is(err, wire.ErrACLNotFound)
	if !isAboutToken {
		return err
	}
	status.text = strings.TrimSuffix(status.text, acl.DecidedBy(a.cfg.Data.Node))
	if !r.IsAgentToken() {
		return status
	}
	status.text += fmt.Sprintf(" (the request has no token, so this is the one from acl.tokens.%s of agent %s)", r.Slot, a.cfg.Data.Node)
	return status
}
