package fsm

import (
	"fmt"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// The message types of access control. Their bodies have the keys that all programs of the family
// use, and so they contain the secrets of tokens: the log must be kept as safe as the tokens.
const (
	ACLBootstrap         MessageType = 11 // ACLBootstrapRequest
	ACLToken             MessageType = 17 // ACLTokenSetRequest
	ACLTokenDelete       MessageType = 18
	ACLPolicy            MessageType = 19
	ACLPolicyDelete      MessageType = 20
	ACLRole              MessageType = 23
	ACLRoleDelete        MessageType = 24
	ACLBindingRule       MessageType = 25
	ACLBindingRuleDelete MessageType = 26
	ACLAuthMethod        MessageType = 27
	ACLAuthMethodDelete  MessageType = 28
	// ACLTokenUses is only for information, so a server that does not know it may go on.
	ACLTokenUses MessageType = 67 | mayIgnore
)

// Bodies of these entries. Each is written as a whole, or has no effect.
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

// aclEntry has the functions for one message type.
type aclEntry struct {
	body func(msg any) (body any, ok bool)
	open opener
}

func aclEntryOf[T any](apply func(s *state.Store, idx uint64, m *T) error) aclEntry {
	return aclEntry{
		body: func(msg any) (any, bool) {
			m, ok := as[T](msg)
			return &m, ok
		},
		open: func(decode decoder, body []byte) (command, error) {
			m := new(T)
			if err := decode(body, m); err != nil {
				return command{}, err
			}
			return command{txn: func(s *state.Store, idx uint64) any { return result(apply(s, idx, m)) }}, nil
		},
	}
}

var aclEntries = map[MessageType]aclEntry{
	ACLBootstrap: aclEntryOf(func(s *state.Store, idx uint64, m *ACLBootstrapRequest) error {
		return s.ACLBootstrap(idx, m.ResetIndex, &m.Token)
	}),
	ACLToken: aclEntryOf(func(s *state.Store, idx uint64, m *ACLTokenSetRequest) error {
		return s.ACLTokenSet(idx, m.Tokens, m.ACLTokenOptions)
	}),
	ACLTokenDelete: aclEntryOf(func(s *state.Store, idx uint64, m *ACLTokenDeleteRequest) error {
		return s.ACLTokenDelete(idx, m.TokenIDs)
	}),
	ACLPolicy: aclEntryOf(func(s *state.Store, idx uint64, m *ACLPolicySetRequest) error {
		return s.ACLPolicySet(idx, m.Policies)
	}),
	ACLPolicyDelete: aclEntryOf(func(s *state.Store, idx uint64, m *ACLPolicyDeleteRequest) error {
		return s.ACLPolicyDelete(idx, m.PolicyIDs)
	}),
	ACLRole: aclEntryOf(func(s *state.Store, idx uint64, m *ACLRoleSetRequest) error {
		return s.ACLRoleSet(idx, m.Roles, m.AllowMissingLinks)
	}),
	ACLRoleDelete: aclEntryOf(func(s *state.Store, idx uint64, m *ACLRoleDeleteRequest) error {
		return s.ACLRoleDelete(idx, m.RoleIDs)
	}),
	ACLBindingRule: aclEntryOf(func(s *state.Store, idx uint64, m *ACLBindingRuleSetRequest) error {
		return s.ACLBindingRuleSet(idx, m.BindingRules)
	}),
	ACLBindingRuleDelete: aclEntryOf(func(s *state.Store, idx uint64, m *ACLBindingRuleDeleteRequest) error {
		return s.ACLBindingRuleDelete(idx, m.BindingRuleIDs)
	}),
	ACLAuthMethod: aclEntryOf(func(s *state.Store, idx uint64, m *ACLAuthMethodSetRequest) error {
		return s.ACLAuthMethodSet(idx, m.AuthMethods)
	}),
	ACLAuthMethodDelete: aclEntryOf(func(s *state.Store, idx uint64, m *ACLAuthMethodDeleteRequest) error {
		return s.ACLAuthMethodDelete(idx, m.AuthMethodNames)
	}),
}

// legacyTokenRequest is the body of the entries that Consul writes for /v1/acl/create, update and destroy. ID is the secret.
type legacyTokenRequest struct {
	Op  string
	ACL struct{ ID, Name, Type, Rules string }
}

func changeLegacyToken(w *state.Write, idx uint64, m *legacyTokenRequest) any {
	switch m.Op {
	case "set":
		return result(w.ACLLegacySet(idx, wire.ACLToken{SecretID: m.ACL.ID, Description: m.ACL.Name, Type: m.ACL.Type, Rules: m.ACL.Rules}))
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
