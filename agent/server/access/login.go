package access

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"lictor/agent/acl"
	"lictor/agent/acl/login"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/internal/limit"
	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// This file issues tokens to people and programs that prove their identity with a credential of a third party. Package login
// verifies the credential.

// maxLoginMeta limits the size of the metadata that a login adds to the description of its token.
const maxLoginMeta = 4 << 10

// authMethods caches the auth methods that logins have used, because each holds the keys that it has fetched from its provider.
type authMethods struct {
	mu    sync.Mutex // guards known
	known map[string]*authMethod
}

// authMethod is a stored auth method together with its verifier.
type authMethod struct {
	*login.Method
	stored *wire.ACLAuthMethod
}

// authMethod returns the auth method with a name. The cached verifier is rebuilt after each change of the stored method.
func (e *ACLSystem) authMethod(name string) (*authMethod, error) {
	if err := e.checkLogins(); err != nil {
		return nil, err
	}
	_, stored := e.cfg.State().ACLAuthMethod(nil, name)
	a := &e.authMethods
	a.mu.Lock()
	defer a.mu.Unlock()
	if stored == nil {
		delete(a.known, name)
		return nil, fmt.Errorf("%w: auth method %.128q not found", wire.ErrACLNotFound, name)
	}
	if known := a.known[name]; known != nil && known.stored == stored {
		return known, nil
	}
	m, err := login.New(stored)
	if err != nil {
		return nil, err
	}
	a.known[name] = &authMethod{m, stored}
	return a.known[name], nil
}

// checkAuthMethod returns an error if no login with the method could work. It asks the method's
// provider for its keys. For a method of the type kubernetes, a failure of the provider is only logged.
func (e *ACLSystem) checkAuthMethod(ctx context.Context, m *wire.ACLAuthMethod) error {
	method, err := login.New(m)
	if err != nil {
		return err
	}
	err = method.Ask(ctx)
	if err != nil && m.Type == "kubernetes" {
		// The service account that calls the TokenReview API of Kubernetes often gets its rights only after the method is saved.
		e.log.Warn("saved an auth method that does not work yet", "method", m.Name, "error", err)
		return nil
	}
	return err
}

// checkBindingRule returns an error if a binding rule is malformed. It logs a warning if the rule names an unmapped claim.
func (e *ACLSystem) checkBindingRule(r *wire.ACLBindingRule) error {
	m, err := e.authMethod(r.AuthMethod)
	if errors.Is(err, wire.ErrACLNotFound) {
		return fmt.Errorf("cannot find auth method with name %.128q", r.AuthMethod)
	}
	if err != nil {
		return err
	}
	if err := m.CheckRule(r); err != nil {
		return err
	}
	if warning := m.SelectorWarning(r.Selector); warning != "" {
		e.log.Warn("a binding rule names a claim that is not mapped", "method", m.Name, "rule", r.ID, "warning", warning)
	}
	return nil
}

func checkLoginMeta(req *wire.ACLLoginRequest) error {
	size := 0
	for k, v := range req.Meta {
		size += len(k) + len(v)
	}
	if size > maxLoginMeta {
		return limit.LoginSize.Errorf("Meta is %d bytes, but at most %d are allowed", size, maxLoginMeta)
	}
	return nil
}

func (e *ACLSystem) login(ctx context.Context, req *wire.ACLLoginRequest, reply *wire.ACLToken) error {
	m, err := e.authMethod(req.AuthMethod)
	if err != nil {
		return err
	}
	identity, err := m.Verify(ctx, req.BearerToken)
	if err != nil {
		return e.logLoginError(m, err)
	}
	return e.createLogin(ctx, m, identity, req.Meta, reply)
}

// logLoginError logs why a login failed, and returns err. It logs nothing if err is nil. The log lines are rate limited, because
// unauthenticated callers can cause them.
func (e *ACLSystem) logLoginError(m *authMethod, err error) error {
	provider, providerFailed := errors.AsType[*login.ProviderError](err)
	refused, wasRefused := errors.AsType[*login.RefusedError](err)
	switch {
	case providerFailed:
		if e.logLimit.Allow("provider of an auth method", m.Name) {
			e.log.Error("nobody can log in, because the provider of the auth method returned no usable response",
				"method", m.Name, "error", provider.Err)
		}
	case wasRefused:
		if e.logLimit.Allow("refused a login: "+string(refused.Reason), m.Name) {
			e.log.Warn("refused a login", "method", m.Name, "reason", redact.Text(err.Error()))
		}
	}
	return err
}

// createLogin makes a token with the rights of an identity.
func (e *ACLSystem) createLogin(
	ctx context.Context, m *authMethod, identity *login.Identity, meta map[string]string, reply *wire.ACLToken,
) error {
	now := time.Now().UTC()
	t := &wire.ACLToken{
		AccessorID: call.NewID(), SecretID: call.NewID(), AuthMethod: m.Name, Description: "token created via login",
		Name: identity.TokenName(m.stored), CreateTime: now, ExpirationTime: loginExpiry(m.stored, now),
		// A secondary datacenter makes only local tokens, even with a global method from a time when it was a primary.
		Local: m.stored.TokenLocality != "global" || e.Secondary(),
	}
	if len(meta) > 0 {
		text, err := json.Marshal(meta)
		if err != nil {
			return err
		}
		t.Description += ": " + string(text)
	}
	return e.grantAndWriteLogin(ctx, m, identity, t, reply)
}

// grantAndWriteLogin gives a token the rights of an identity, and writes it.
func (e *ACLSystem) grantAndWriteLogin(ctx context.Context, m *authMethod, identity *login.Identity, t, reply *wire.ACLToken) error {
	s := e.cfg.State()
	_, rules := s.ACLBindingRules(nil, m.Name)
	rights, err := m.Rights(identity, rules, e.cfg.Datacenter, func(r *wire.ACLBindingRule, err error) {
		if e.logLimit.Allow("invalid selector", r.ID) {
			e.log.Warn("a binding rule matches nobody, because its selector is invalid or names an unmapped claim: change or delete it",
				"method", m.Name, "rule", r.ID, "error", err)
		}
	})
	if err != nil {
		return e.logLoginError(m, err)
	}
	e.awaitLoginLinks(ctx, rights.Policies, rights.Roles)
	t.ACLIdentities = mergeIdentities(rights.ACLIdentities)
	t.Roles, t.Policies = nil, nil
	var missing []string
	for _, name := range rights.Roles {
		if _, r := s.ACLRoleByName(nil, name); r != nil {
			t.Roles = append(t.Roles, wire.ACLLink{ID: r.ID})
		} else {
			missing = append(missing, name)
		}
	}
	for _, name := range rights.Policies {
		if _, p := s.ACLPolicyByName(nil, name); p != nil {
			t.Policies = append(t.Policies, wire.ACLLink{ID: p.ID})
		} else {
			missing = append(missing, name)
		}
	}
	if len(missing) > 0 && e.logLimit.Allow("missing links of a login", m.Name) {
		e.log.Warn("a login grants fewer permissions than its binding rules specify, because roles or policies do not exist",
			"method", m.Name, "missing", missing)
	}
	if err := e.writeLogin(ctx, t); err != nil {
		if errors.Is(err, wire.ErrPermissionDenied) {
			return fmt.Errorf("%w: the login is refused (reason: no-rights): "+
				"the roles and policies that its binding rules name do not exist", wire.ErrPermissionDenied)
		}
		return err
	}
	return e.readBackLogin(t.AccessorID, reply)
}

// loginExpiry returns when a login token expires, or nil if it never does.
func loginExpiry(m *wire.ACLAuthMethod, now time.Time) *time.Time {
	if m.MaxTokenTTL == 0 {
		return nil
	}
	return new(now.Add(m.MaxTokenTTL).UTC())
}

// writeLogin writes a new or renewed login token. It returns wire.ErrPermissionDenied if the token would have no rights.
func (e *ACLSystem) writeLogin(ctx context.Context, t *wire.ACLToken) error {
	isRenewal := t.ModifyIndex != 0
	if isRenewal {
		t.Hash = acl.HashRenewedToken(t)
	}
	// With CAS, a token that was deleted meanwhile does not come back.
	_, err := e.calls.WriteAs(ctx, fsm.ACLToken, &state.ACLTokenSetRequest{
		Tokens: []*wire.ACLToken{t}, ACLTokenOptions: state.ACLTokenOptions{CAS: true, AllowMissingLinks: true, ProhibitUnprivileged: true},
	}, "log in")
	return err
}

// errNoLogin means that the caller's token is not from a login.
var errNoLogin = fmt.Errorf("%w: token wasn't created via login", wire.ErrPermissionDenied)

// loginOf returns the token with a secret, or an error if that token was not created by a login.
func (e *ACLSystem) loginOf(secret string) (*wire.ACLToken, error) {
	_, t := e.cfg.State().ACLTokenBySecret(nil, secret)
	switch {
	case !e.Enabled():
		return nil, wire.ErrACLDisabled
	case t == nil:
		return nil, wire.ErrACLNotFound
	case t.AuthMethod == "":
		return nil, errNoLogin
	}
	return t, nil
}

// logout deletes the caller's own token, and no other.
func (e *ACLSystem) logout(ctx context.Context, req *wire.ACLDeleteRequest[wire.ACLToken], _ *wire.ACLDeleteReply) error {
	t, err := e.loginOf(req.Token)
	if err != nil {
		return err
	}
	_, err = e.calls.WriteAs(ctx, fsm.ACLTokenDelete, &state.ACLTokenDeleteRequest{TokenIDs: []string{t.AccessorID}}, "log out")
	return err
}

// renewLogin gives a login token the rights and the expiration time that a new login with the request's credential would get. The
// secret stays the same, so services that use the token need no change.
func (e *ACLSystem) renewLogin(ctx context.Context, req *wire.ACLRenewLoginRequest, reply *wire.ACLToken) error {
	old, err := e.loginOf(req.Token)
	if err != nil {
		return err
	}
	m, err := e.authMethod(old.AuthMethod)
	if err != nil {
		return err
	}
	if req.BearerToken == "" && m.stored.MaxTokenTTL == 0 {
		return e.readBackLogin(old.AccessorID, reply) // nothing changes: a token cannot extend itself
	}
	identity, err := m.Verify(ctx, req.BearerToken)
	if err != nil {
		return e.logLoginError(m, err)
	}
	t := *old
	t.ExpirationTime = loginExpiry(m.stored, time.Now())
	return e.grantAndWriteLogin(ctx, m, identity, &t, reply)
}

// readBackLogin sets reply to the token as it is stored.
func (e *ACLSystem) readBackLogin(accessor string, reply *wire.ACLToken) error {
	if err := tokenKind.readBack(e.cfg.State(), accessor, reply); err != nil {
		return fmt.Errorf("%w: the token was deleted at the same time", wire.ErrACLNotFound)
	}
	return nil
}

// beginLogin starts an OIDC login. The reply is the URL at which the user logs in with the provider.
func (e *ACLSystem) beginLogin(_ context.Context, req *wire.ACLOIDCAuthURLRequest, reply *string) error {
	m, err := e.authMethod(req.AuthMethod)
	if err != nil {
		return err
	}
	*reply, err = m.Begin(req.RedirectURI, req.ClientNonce, req.Meta)
	return e.logLoginError(m, err)
}

// finishLogin ends an OIDC login: it exchanges the provider's code for the user's identity, and makes a token.
func (e *ACLSystem) finishLogin(ctx context.Context, req *wire.ACLOIDCCallbackRequest, reply *wire.ACLToken) error {
	m, err := e.authMethod(req.AuthMethod)
	if err != nil {
		return err
	}
	identity, meta, err := m.Finish(ctx, req.State, req.Code, req.ClientNonce)
	if err != nil {
		return e.logLoginError(m, err)
	}
	return e.createLogin(ctx, m, identity, meta, reply)
}
