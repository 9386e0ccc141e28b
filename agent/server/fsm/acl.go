package fsm

import (
	"fmt"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// The requests of access control. They have the keys of Consul's log entries.
type (
	// ACLBootstrapRequest writes the first management token. If there was one before, ResetIndex
	// must be state.Store.ACLBootstrapIndex.
	ACLBootstrapRequest struct {
		Token      wire.ACLToken
		ResetIndex uint64
	}
	// ACLTokenSetRequest writes tokens.
	ACLTokenSetRequest struct {
		Tokens []*wire.ACLToken
		state.ACLTokenOptions
	}
	// ACLTokenDeleteRequest deletes the tokens with these accessor IDs.
	ACLTokenDeleteRequest struct{ TokenIDs []string }
	// ACLPolicySetRequest writes policies.
	ACLPolicySetRequest struct{ Policies []*wire.ACLPolicy }
	// ACLPolicyDeleteRequest deletes policies.
	ACLPolicyDeleteRequest struct{ PolicyIDs []string }
	// ACLRoleSetRequest writes roles.
	ACLRoleSetRequest struct {
		Roles             []*wire.ACLRole
		AllowMissingLinks bool
	}
	// ACLRoleDeleteRequest deletes roles.
	ACLRoleDeleteRequest struct{ RoleIDs []string }
	// ACLBindingRuleSetRequest writes binding rules.
	ACLBindingRuleSetRequest struct{ BindingRules []*wire.ACLBindingRule }
	// ACLBindingRuleDeleteRequest deletes binding rules.
	ACLBindingRuleDeleteRequest struct{ BindingRuleIDs []string }
	// ACLAuthMethodSetRequest writes auth methods.
	ACLAuthMethodSetRequest struct{ AuthMethods []*wire.ACLAuthMethod }
	// ACLAuthMethodDeleteRequest deletes auth methods, with the tokens that they gave.
	ACLAuthMethodDeleteRequest struct{ AuthMethodNames []string }
	// ACLTokenUsesRequest says that tokens with these accessor IDs are in use at a time, or, with
	// End, that uses are not known from now on.
	ACLTokenUsesRequest struct {
		Time     time.Time
		TokenIDs []string
		End      bool
	}
)

func (m *ACLBootstrapRequest) apply(s *state.Store, idx uint64) error {
	return s.ACLBootstrap(idx, m.ResetIndex, &m.Token)
}

func (m *ACLTokenSetRequest) apply(s *state.Store, idx uint64) error {
	return s.ACLTokenSet(idx, m.Tokens, m.ACLTokenOptions)
}

func (m *ACLTokenDeleteRequest) apply(s *state.Store, idx uint64) error {
	return s.ACLTokenDelete(idx, m.TokenIDs)
}

func (m *ACLPolicySetRequest) apply(s *state.Store, idx uint64) error {
	return s.ACLPolicySet(idx, m.Policies)
}

func (m *ACLPolicyDeleteRequest) apply(s *state.Store, idx uint64) error {
	return s.ACLPolicyDelete(idx, m.PolicyIDs)
}

func (m *ACLRoleSetRequest) apply(s *state.Store, idx uint64) error {
	return s.ACLRoleSet(idx, m.Roles, m.AllowMissingLinks)
}

func (m *ACLRoleDeleteRequest) apply(s *state.Store, idx uint64) error {
	return s.ACLRoleDelete(idx, m.RoleIDs)
}

func (m *ACLBindingRuleSetRequest) apply(s *state.Store, idx uint64) error {
	return s.ACLBindingRuleSet(idx, m.BindingRules)
}

func (m *ACLBindingRuleDeleteRequest) apply(s *state.Store, idx uint64) error {
	return s.ACLBindingRuleDelete(idx, m.BindingRuleIDs)
}

func (m *ACLAuthMethodSetRequest) apply(s *state.Store, idx uint64) error {
	return s.ACLAuthMethodSet(idx, m.AuthMethods)
}

func (m *ACLAuthMethodDeleteRequest) apply(s *state.Store, idx uint64) error {
	return s.ACLAuthMethodDelete(idx, m.AuthMethodNames)
}

func noteTokenUses(w *state.Write, _ uint64, m *ACLTokenUsesRequest) any {
	if m.End {
		w.ACLTokenUsesEnd()
	} else {
		w.ACLTokenUses(m.Time, m.TokenIDs)
	}
	return nil
}

// legacyTokenRequest is the body of the entries that Consul writes for /v1/acl/create, update and destroy. ID is the secret.
type legacyTokenRequest struct {
	Op  string
	ACL struct{ ID, Name, Type, Rules string }
}

func changeLegacyToken(w *state.Write, idx uint64, m *legacyTokenRequest) any {
	switch m.Op {
	case "set":
		return w.ACLLegacySet(idx, wire.ACLToken{SecretID: m.ACL.ID, Description: m.ACL.Name, Type: m.ACL.Type, Rules: m.ACL.Rules})
	case "delete":
		w.ACLLegacyDelete(idx, m.ACL.ID)
		return nil
	}
	return fmt.Errorf("the operation %.32q on legacy tokens is not supported", m.Op)
}

// addHashes completes the objects in a body. Consul's servers find the hash of an object in the log, and store it as it is.
func addHashes(body any) {
	switch m := body.(type) {
	case *ACLBootstrapRequest:
		if len(m.Token.Hash) == 0 {
			m.Token.Hash = acl.HashToken(&m.Token)
		}
	case *ACLTokenSetRequest:
		m.Tokens = hashed(m.Tokens, func(t *wire.ACLToken) *[]byte { return &t.Hash }, acl.HashToken)
	case *ACLPolicySetRequest:
		m.Policies = hashed(m.Policies, func(p *wire.ACLPolicy) *[]byte { return &p.Hash }, acl.HashPolicy)
	case *ACLRoleSetRequest:
		m.Roles = hashed(m.Roles, func(r *wire.ACLRole) *[]byte { return &r.Hash }, acl.HashRole)
	}
}

// hashed returns the objects, each with its hash. An object without a hash is copied, and the copy gets one.
func hashed[T any](objects []*T, field func(*T) *[]byte, hash func(*T) []byte) []*T {
	out := make([]*T, len(objects))
	for i, o := range objects {
		if out[i] = o; o != nil && len(*field(o)) == 0 {
			complete := *o
			*field(&complete) = hash(&complete)
			out[i] = &complete
		}
	}
	return out
}
