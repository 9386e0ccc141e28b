package access

import (
	"cmp"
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
	"lictor/rpc/wire"
)

// This file gives tokens to people and programs that prove with a credential of a third party who
// they are. Package login verifies the credential.

// idleLogin is how long a token of a login stays valid unused, if its auth method has no MaxTokenTTL.
// The programs that got such tokens often end without a logout. A token that is in use gets more time
// by itself (see keepLogin).
const idleLogin = 30 * 24 * time.Hour

// maxLoginMeta limits the size of the metadata that a login adds to the description of its token.
const maxLoginMeta = 4 << 10

// authMethods keeps the auth methods that logins have used, because they have the keys of their
// providers.
type authMethods struct {
	mu    sync.Mutex // guards known
	known map[string]*authMethod
}

// authMethod is an auth method as it is stored, with what it needs for logins.
type authMethod struct {
	*login.Method
	stored *wire.ACLAuthMethod
}

// authMethod returns an auth method. It is made anew after each change.
func (e *Control) authMethod(name string) (*authMethod, error) {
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
// provider for its keys.
func (e *Control) checkAuthMethod(ctx context.Context, m *wire.ACLAuthMethod) error {
	method, err := login.New(m)
	if err != nil {
		return err
	}
	err = method.Ask(ctx)
	if err != nil && m.Type == "kubernetes" {
		// The account that reviews tokens often gets its rights later.
		e.log.Warn("saved an auth method that does not work yet", "method", m.Name, "error", err)
		return nil
	}
	return err
}

// checkBindingRule returns an error if a binding rule is malformed.
func (e *Control) checkBindingRule(r *wire.ACLBindingRule) error {
	m, err := e.authMethod(r.AuthMethod)
	if errors.Is(err, wire.ErrACLNotFound) {
		return fmt.Errorf("cannot find auth method with name %.128q", r.AuthMethod)
	}
	if err != nil {
		return err
	}
	return m.CheckRule(r)
}

func checkLoginMeta(req *wire.ACLLoginRequest) error {
	size := 0
	for k, v := range req.Meta {
		size += len(k) + len(v)
	}
	if size > maxLoginMeta {
		return fmt.Errorf("Meta has %d bytes, and at most %d are allowed", size, maxLoginMeta)
	}
	return nil
}

func (e *Control) login(ctx context.Context, req *wire.ACLLoginRequest, reply *wire.ACLToken) error {
	m, err := e.authMethod(req.AuthMethod)
	if err != nil {
		return err
	}
	id, err := m.Verify(ctx, req.BearerToken)
	if err != nil {
		return e.loginFailed(m, err)
	}
	return e.createLogin(ctx, m, id, req.Meta, reply)
}

// loginFailed logs why a login failed, and returns the error for the caller. Strangers can cause
// these lines.
func (e *Control) loginFailed(m *authMethod, err error) error {
	provider, refused := (*login.ProviderError)(nil), (*login.RefusedError)(nil)
	switch {
	case errors.As(err, &provider):
		if e.logLimit.Allow("provider of an auth method", m.Name) {
			e.log.Error("nobody can log in, because the provider of the auth method gives no usable answer", "method", m.Name, "error", provider.Err)
		}
	case errors.As(err, &refused):
		if e.logLimit.Allow("refused a login: "+string(refused.Reason), m.Name) {
			e.log.Warn("refused a login", "method", m.Name, "reason", err)
		}
	}
	return err
}

// createLogin makes a token with the rights of an identity.
func (e *Control) createLogin(ctx context.Context, m *authMethod, id *login.Identity, meta map[string]string, reply *wire.ACLToken) error {
	t := &wire.ACLToken{
		AccessorID: call.NewID(), SecretID: call.NewID(), AuthMethod: m.Name, Description: "token created via login",
		Name: id.TokenName(m.stored), CreateTime: time.Now().UTC(),
		// The method may be from a time when this datacenter had its own global tokens.
		Local: m.stored.TokenLocality != "global" || e.Secondary(),
	}
	if len(meta) > 0 {
		text, err := json.Marshal(meta)
		if err != nil {
			return err
		}
		t.Description += ": " + string(text)
	}
	return e.saveLogin(ctx, m, id, t, reply)
}

// saveLogin gives a token the rights of an identity, and writes it.
func (e *Control) saveLogin(ctx context.Context, m *authMethod, id *login.Identity, t *wire.ACLToken, reply *wire.ACLToken) error {
	s := e.cfg.State()
	_, rules := s.ACLBindingRules(nil, m.Name)
	rights, err := m.Rights(id, rules, e.cfg.Datacenter, func(r *wire.ACLBindingRule, err error) {
		if e.logLimit.Allow("invalid selector", r.ID) {
			e.log.Warn("a binding rule matches nobody, because its selector is invalid: change or delete it", "method", m.Name, "rule", r.ID, "error", err)
		}
	})
	if err != nil {
		return e.loginFailed(m, err)
	}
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
		e.log.Warn("a login gives fewer rights than its binding rules say, because roles or policies do not exist", "method", m.Name, "missing", missing)
	}
	t.ExpirationTime = loginEnds(m.stored, t.Local, time.Now())
	if err := e.writeLogin(ctx, t); err != nil {
		if errors.Is(err, wire.ErrPermissionDenied) {
			return fmt.Errorf("%w: the login is refused (reason: no-rights): the roles and policies that its binding rules name do not exist", wire.ErrPermissionDenied)
		}
		return err
	}
	return e.storedLogin(t.AccessorID, reply)
}

// loginEnds returns when a token of a login expires, or nil if it does not.
func loginEnds(m *wire.ACLAuthMethod, local bool, now time.Time) *time.Time {
	if m.MaxTokenTTL == 0 && !local {
		return nil // a datacenter that has lost its link to this one could not give it more time
	}
	end := now.Add(cmp.Or(m.MaxTokenTTL, idleLogin)).UTC()
	return &end
}

func (e *Control) writeLogin(ctx context.Context, t *wire.ACLToken) error {
	if t.ModifyIndex != 0 {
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

// loginOf returns the token with a secret if it is from a login.
func (e *Control) loginOf(secret string) (*wire.ACLToken, error) {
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
func (e *Control) logout(ctx context.Context, req *wire.ACLDeleteRequest[wire.ACLToken], _ *wire.ACLDeleteReply) error {
	t, err := e.loginOf(req.Token)
	if err != nil {
		return err
	}
	_, err = e.calls.WriteAs(ctx, fsm.ACLTokenDelete, &state.ACLTokenDeleteRequest{TokenIDs: []string{t.AccessorID}}, "log out")
	return err
}

// renewLogin gives a token of a login more time, and the rights that the holder of the credential has
// now. The secret stays the same, so services that use the token need no change.
func (e *Control) renewLogin(ctx context.Context, req *wire.ACLRenewLoginRequest, reply *wire.ACLToken) error {
	old, err := e.loginOf(req.Token)
	if err != nil {
		return err
	}
	m, err := e.authMethod(old.AuthMethod)
	if err != nil {
		return err
	}
	t := *old
	if req.BearerToken != "" || m.stored.MaxTokenTTL != 0 {
		id, err := m.Verify(ctx, req.BearerToken)
		if err != nil {
			return e.loginFailed(m, err)
		}
		return e.saveLogin(ctx, m, id, &t, reply)
	}
	if t.ExpirationTime != nil {
		t.ExpirationTime = loginEnds(m.stored, t.Local, time.Now())
		if err := e.writeLogin(ctx, &t); err != nil {
			return err
		}
	}
	return e.storedLogin(t.AccessorID, reply)
}

// storedLogin sets reply to the token as it is stored.
func (e *Control) storedLogin(accessor string, reply *wire.ACLToken) error {
	if tokenKind.stored(e.cfg.State(), accessor, reply) != nil {
		return fmt.Errorf("%w: somebody has deleted the token at the same time", wire.ErrACLNotFound)
	}
	return nil
}

// keepLoginEvery is how often a server tries to give a token more time.
const keepLoginEvery = time.Hour

// keepLogin gives a token that somebody uses more time, if its auth method has no MaxTokenTTL. It
// returns when it must be called again if the token is still in use then; zero means never. It does not
// wait for the leader. The auth method of a global token is in the primary datacenter, which calls
// keepLogin when it hears of the use (see tokensUsed).
func (e *Control) keepLogin(t *wire.ACLToken) time.Time {
	if t.AuthMethod == "" || t.ExpirationTime == nil || e.Secondary() && !t.Local {
		return time.Time{}
	}
	_, m := e.cfg.State().ACLAuthMethod(nil, t.AuthMethod)
	if m == nil || m.MaxTokenTTL != 0 {
		return time.Time{}
	}
	if due := t.ExpirationTime.Add(-idleLogin / 2); time.Now().Before(due) {
		return due
	}
	req := &wire.ACLRenewLoginRequest{WriteRequest: wire.WriteRequest{Token: t.SecretID}}
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := e.calls.Call(ctx, wire.MethodACLRenewLogin, req, &wire.ACLToken{}); err != nil && e.logLimit.Allow("time of a login", "") {
			e.log.Warn("could not give a token more time that is in use", "accessor", t.AccessorID, "expires", t.ExpirationTime, "error", err)
		}
	}()
	return time.Now().Add(keepLoginEvery)
}

func (e *Control) beginLogin(_ context.Context, req *wire.ACLOIDCAuthURLRequest, reply *string) error {
	m, err := e.authMethod(req.AuthMethod)
	if err != nil {
		return err
	}
	*reply, err = m.Begin(req.RedirectURI, req.ClientNonce, req.Meta)
	return e.loginFailed(m, err)
}

func (e *Control) finishLogin(ctx context.Context, req *wire.ACLOIDCCallbackRequest, reply *wire.ACLToken) error {
	m, err := e.authMethod(req.AuthMethod)
	if err != nil {
		return err
	}
	id, meta, err := m.Finish(ctx, req.State, req.Code, req.ClientNonce)
	if err != nil {
		return e.loginFailed(m, err)
	}
	return e.createLogin(ctx, m, id, meta, reply)
}
