package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// authMethodSet creates or replaces an auth method. It first asks the method's provider whether logins
// can work, which may take some seconds.
func (e *ACLSystem) authMethodSet(ctx context.Context, req *wire.ACLSetRequest[wire.ACLAuthMethod], reply *wire.ACLAuthMethod) error {
	m := req.Object
	if err := acl.CheckAuthMethodName(m.Name); err != nil {
		return fmt.Errorf("Invalid Auth Method: %w", err)
	}
	switch {
	case m.TokenLocality != "" && m.TokenLocality != "local" && m.TokenLocality != "global":
		return fmt.Errorf("Invalid Auth Method: TokenLocality %.64q should be 'local' or 'global'", m.TokenLocality)
	case m.TokenLocality == "global" && e.Secondary():
		return errors.New("Invalid Auth Method: TokenLocality 'global' can only be used in the primary datacenter")
	case m.MaxTokenTTL != 0 && m.MaxTokenTTL < minTokenTTL:
		return fmt.Errorf("Invalid Auth Method: MaxTokenTTL %s cannot be less than %s", m.MaxTokenTTL, minTokenTTL)
	}
	if _, old := e.cfg.State().ACLAuthMethod(nil, m.Name); old != nil {
		m.Type = cmp.Or(m.Type, old.Type)
		if m.Type != old.Type {
			return errors.New("the Type field of an Auth Method is immutable")
		}
	}
	if err := e.checkAuthMethod(ctx, &m); err != nil {
		return err
	}
	return serialized(e, func(ctx context.Context, m *wire.ACLAuthMethod, reply *wire.ACLAuthMethod) error {
		if err := e.apply(ctx, fsm.ACLAuthMethod, &state.ACLAuthMethodSetRequest{AuthMethods: []*wire.ACLAuthMethod{m}}); err != nil {
			return err
		}
		return authMethodKind.readBack(e.cfg.State(), m.Name, reply)
	})(ctx, &m, reply)
}

// authMethodDelete deletes an auth method, its binding rules, and the tokens that it has issued.
func (e *ACLSystem) authMethodDelete(ctx context.Context, req *wire.ACLDeleteRequest[wire.ACLAuthMethod], _ *wire.ACLDeleteReply) error {
	_, m := e.cfg.State().ACLAuthMethod(nil, req.ID)
	if m == nil {
		return authMethodKind.errNotFound()
	}
	// If the method's locality is local, the state machine deletes only local tokens. The method may have issued global tokens
	// under an earlier locality. Those are deleted first, because after a failure the command can be repeated only while the method
	// exists.
	var globalTokens state.ACLTokenDeleteRequest
	if !e.Secondary() && m.TokenLocality != "global" {
		_, tokens := e.cfg.State().ACLTokens(nil, &wire.ACLListRequest{AuthMethod: req.ID})
		for _, t := range tokens {
			if !t.Local {
				globalTokens.TokenIDs = append(globalTokens.TokenIDs, t.AccessorID)
			}
		}
	}
	if len(globalTokens.TokenIDs) > 0 {
		if err := e.apply(ctx, fsm.ACLTokenDelete, &globalTokens); err != nil {
			return err
		}
	}
	return e.apply(ctx, fsm.ACLAuthMethodDelete, &state.ACLAuthMethodDeleteRequest{AuthMethodNames: []string{req.ID}})
}

func authMethodList(s *state.Store, ws state.WatchSet, _ *wire.ACLListRequest,
	reply *wire.ACLListReply[wire.ACLAuthMethod]) (idx uint64, err error) {
	idx, reply.Objects = s.ACLAuthMethods(ws)
	return idx, nil
}

// hideMethodSecrets hides the secrets in an auth method from callers that may not change it. It returns false, because it
// removes no object from the reply.
func hideMethodSecrets(a *call.Asker, r *wire.ACLReadReply[wire.ACLAuthMethod]) bool {
	if r.Object != nil && !a.May(acl.ACL, "", acl.Write) {
		r.Object = redact.AuthMethod(r.Object)
	}
	return false
}

// hideMethodConfigs removes the settings of auth methods from a list. Like hideMethodSecrets, it returns false.
func hideMethodConfigs(_ *call.Asker, r *wire.ACLListReply[wire.ACLAuthMethod]) bool {
	for i, m := range r.Objects {
		public := *m
		public.Config = nil
		r.Objects[i] = &public
	}
	return false
}

func (e *ACLSystem) bindingRuleSet(ctx context.Context, req *wire.ACLSetRequest[wire.ACLBindingRule], reply *wire.ACLBindingRule) error {
	s, r := e.cfg.State(), req.Object
	if r.ID == "" {
		r.ID = call.NewID()
	} else {
		_, old := s.ACLBindingRule(nil, r.ID)
		switch {
		case old == nil:
			return fmt.Errorf("cannot find binding rule %.64s", r.ID)
		case r.AuthMethod == "":
			r.AuthMethod = old.AuthMethod
		case r.AuthMethod != old.AuthMethod:
			return errors.New("the AuthMethod field of a Binding Rule is immutable")
		}
	}
	if err := e.checkBindingRule(&r); err != nil {
		return err
	}
	if err := e.apply(ctx, fsm.ACLBindingRule, &state.ACLBindingRuleSetRequest{BindingRules: []*wire.ACLBindingRule{&r}}); err != nil {
		return err
	}
	return bindingRuleKind.readBack(e.cfg.State(), r.ID, reply)
}

func (e *ACLSystem) bindingRuleDelete(ctx context.Context, req *wire.ACLDeleteRequest[wire.ACLBindingRule], _ *wire.ACLDeleteReply) error {
	_, r := e.cfg.State().ACLBindingRule(nil, req.ID)
	if r == nil {
		return bindingRuleKind.errNotFound()
	}
	return e.apply(ctx, fsm.ACLBindingRuleDelete, &state.ACLBindingRuleDeleteRequest{BindingRuleIDs: []string{r.ID}})
}

func bindingRuleList(s *state.Store, ws state.WatchSet, req *wire.ACLListRequest,
	reply *wire.ACLListReply[wire.ACLBindingRule]) (idx uint64, err error) {
	idx, reply.Objects = s.ACLBindingRules(ws, req.AuthMethod)
	return idx, nil
}
