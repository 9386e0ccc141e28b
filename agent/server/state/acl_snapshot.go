package state

import (
	"errors"
	"iter"

	"lictor/rpc/wire"
)

// ACLBootstrapScope is the scope whose index is ACLBootstrapIndex.
const ACLBootstrapScope = scopeACLBootstrap

// SaysWhoMay reports whether a scope is one of access control: of tokens, policies, roles, auth
// methods, binding rules, or the first management token.
func SaysWhoMay(scope string) bool {
	switch scope {
	case aclTokens.table, aclPolicies.table, aclRoles.table, aclMethods.table, aclRules.table, scopeACLBootstrap:
		return true
	}
	return false
}

// HasACL reports whether anything was ever written about access control.
func (s *Snapshot) HasACL() bool {
	for range s.ACLTokenUses() {
		return true
	}
	for name := range s.Indexes() {
		if SaysWhoMay(name) {
			return true
		}
	}
	return false
}

// ACLBootstrapIndex is Store.ACLBootstrapIndex.
func (s *Snapshot) ACLBootstrapIndex() uint64 { return lastIndex(s.tx, nil, scopeACLBootstrap) }

// ACLAnonymous returns the anonymous token, or nil if the leader has not made it yet.
func (s *Snapshot) ACLAnonymous() *wire.ACLToken {
	return aclTokens.get(s.tx, byID, wire.ACLAnonymousAccessor)
}

// ACLToken returns the token with an accessor ID, or nil if there is none.
func (s *Snapshot) ACLToken(accessor string) *wire.ACLToken {
	return aclTokens.get(s.tx, byID, fold(accessor))
}

// ACLTokens returns all tokens, also those that have expired.
func (s *Snapshot) ACLTokens() iter.Seq[*wire.ACLToken] {
	return aclTokens.list(s.tx, byID)
}

// ACLPolicies returns all policies.
func (s *Snapshot) ACLPolicies() iter.Seq[*wire.ACLPolicy] {
	return aclPolicies.list(s.tx, byID)
}

// ACLRoles returns all roles.
func (s *Snapshot) ACLRoles() iter.Seq[*wire.ACLRole] {
	return aclRoles.list(s.tx, byID)
}

// ACLAuthMethods returns all auth methods.
func (s *Snapshot) ACLAuthMethods() iter.Seq[*wire.ACLAuthMethod] {
	return aclMethods.list(s.tx, byID)
}

// ACLBindingRules returns all binding rules.
func (s *Snapshot) ACLBindingRules() iter.Seq[*wire.ACLBindingRule] {
	return aclRules.list(s.tx, byID)
}

// ACLToken restores a token.
func (r *Restore) ACLToken(t *wire.ACLToken) error {
	if t.AccessorID == "" && t.Type != "" {
		t.AccessorID = provisionalAccessor(t.SecretID, t.CreateIndex)
	}
	if t.AccessorID == "" || t.SecretID == "" {
		return errors.New("a token without an AccessorID or a SecretID")
	}
	t.ACLIdentities = withoutNil(t.ACLIdentities)
	return r.tx.Insert(aclTokens.table, t)
}

// ACLPolicy restores a policy.
func (r *Restore) ACLPolicy(p *wire.ACLPolicy) error {
	if p.ID == "" || p.Name == "" {
		return errors.New("a policy without an ID or a name")
	}
	return r.tx.Insert(aclPolicies.table, p)
}

// ACLRole restores a role.
func (r *Restore) ACLRole(role *wire.ACLRole) error {
	if role.ID == "" || role.Name == "" {
		return errors.New("a role without an ID or a name")
	}
	role.ACLIdentities = withoutNil(role.ACLIdentities)
	return r.tx.Insert(aclRoles.table, role)
}

// ACLAuthMethod restores an auth method.
func (r *Restore) ACLAuthMethod(m *wire.ACLAuthMethod) error {
	if m.Name == "" {
		return errors.New("an auth method without a name")
	}
	return r.tx.Insert(aclMethods.table, m)
}

// ACLBindingRule restores a binding rule.
func (r *Restore) ACLBindingRule(rule *wire.ACLBindingRule) error {
	if rule.ID == "" {
		return errors.New("a binding rule without an ID")
	}
	return r.tx.Insert(aclRules.table, rule)
}
