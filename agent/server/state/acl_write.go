package state

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// Each write in this file is a transaction of its own: it writes all of its objects or none. The caller validates the
// contents of the objects. If the store did that, servers that run different versions could disagree.

// The requests for these writes. They are the bodies of log entries, so their field names must match Consul's.
type (
	ACLBootstrapRequest struct {
		Token      wire.ACLToken
		ResetIndex uint64
	}
	ACLTokenSetRequest struct {
		Tokens []*wire.ACLToken
		ACLTokenOptions
	}
	ACLTokenDeleteRequest  struct{ TokenIDs []string } // accessor IDs
	ACLPolicySetRequest    struct{ Policies []*wire.ACLPolicy }
	ACLPolicyDeleteRequest struct{ PolicyIDs []string }
	ACLRoleSetRequest      struct {
		Roles             []*wire.ACLRole
		AllowMissingLinks bool
	}
	ACLRoleDeleteRequest        struct{ RoleIDs []string }
	ACLBindingRuleSetRequest    struct{ BindingRules []*wire.ACLBindingRule }
	ACLBindingRuleDeleteRequest struct{ BindingRuleIDs []string }
	ACLAuthMethodSetRequest     struct{ AuthMethods []*wire.ACLAuthMethod }
	ACLAuthMethodDeleteRequest  struct{ AuthMethodNames []string }
)

// ACLTokenOptions say how tokens are written.
type ACLTokenOptions struct {
	// CAS writes a token only if its ModifyIndex is that of the stored one, or 0 if there is
	// none. Other tokens are left as they are, without an error.
	CAS bool
	// AllowMissingLinks permits links to policies and roles that do not exist.
	AllowMissingLinks bool
	// ProhibitUnprivileged refuses a token that has no right at all.
	ProhibitUnprivileged bool
	// FromReplication is for copies of the primary datacenter's tokens.
	FromReplication bool
}

// Errors of writes that endpoints recognize.
var (
	// ErrBootstrapped means that the first management token was made already.
	ErrBootstrapped = errors.New("ACL bootstrap no longer allowed")
	// ErrSecretInUse means that another token has the same secret.
	ErrSecretInUse = errors.New("Provided token cannot be used because a token with that secret already exists.")
)

// writeEach runs put for each object, as one write.
func writeEach[T any](s *Store, objects []T, put func(*Write, T) error) error {
	return s.Write(func(w *Write) error {
		for _, o := range objects {
			if err := put(w, o); err != nil {
				return err
			}
		}
		return nil
	})
}

// BuiltinACL reports whether an ID is reserved for built-in objects.
func BuiltinACL(id string) bool { return strings.HasPrefix(id, wire.ACLReservedPrefix) }

// ACLBootstrap writes the first management token. A second call succeeds only if ResetIndex equals ACLBootstrapIndex.
func (s *Store) ACLBootstrap(idx uint64, req *ACLBootstrapRequest) error {
	return s.Write(func(w *Write) error {
		bootstrappedAt := lastIndex(w.Txn, nil, ACLBootstrapScope)
		if bootstrappedAt != 0 && bootstrappedAt != req.ResetIndex {
			return ErrBootstrapped
		}
		w.touch(idx, ACLBootstrapScope)
		return w.putACLToken(idx, &req.Token, ACLTokenOptions{})
	})
}

// ACLTokenSet writes tokens.
func (s *Store) ACLTokenSet(idx uint64, req *ACLTokenSetRequest) error {
	return writeEach(s, req.Tokens, func(w *Write, t *wire.ACLToken) error { return w.putACLToken(idx, t, req.ACLTokenOptions) })
}

// putACLToken creates or replaces a token. With opts.CAS, it skips a token whose ModifyIndex is out of date, and returns no error.
func (w *Write) putACLToken(idx uint64, t *wire.ACLToken, opts ACLTokenOptions) error {
	if t == nil || t.AccessorID == "" || t.SecretID == "" {
		return errors.New("a token needs an AccessorID and a SecretID")
	}
	old := tableTokens.get(w.Txn, byID, fold(t.AccessorID))
	if old == nil {
		// A legacy token of Consul may be stored under a provisional accessor ID, and get its real one with this write (see provisionalPrefix).
		old = w.provisionalToken(t.SecretID)
	}
	switch {
	case opts.CAS && t.ModifyIndex != indexesOf(old).ModifyIndex:
		return nil
	case old != nil && old.SecretID != t.SecretID:
		return errors.New("Changing a token's SecretID is not permitted")
	case old == nil && tableTokens.get(w.Txn, bySecret, t.SecretID) != nil:
		return ErrSecretInUse
	case opts.FromReplication && t.Local:
		return errors.New("a token that is for one datacenter cannot be copied to another")
	case t.AuthMethod != "" && !opts.FromReplication && tableMethods.get(w.Txn, byID, t.AuthMethod) == nil:
		return fmt.Errorf("%w: auth method %.128q not found", wire.ErrACLNotFound, t.AuthMethod)
	}
	stored := *t
	stored.ExpirationTTL, stored.ACLIdentities = 0, withoutNil(t.ACLIdentities)
	stored.Policies, stored.Roles = storedLinks(t.Policies), storedLinks(t.Roles)
	existingPolicies, errPolicies := tablePolicies.checkLinks(w, "policy", stored.Policies)
	existingRoles, errRoles := tableRoles.checkLinks(w, "role", stored.Roles)
	if err := errors.Join(errPolicies, errRoles); err != nil && !opts.AllowMissingLinks {
		return err
	}
	grants := existingPolicies + existingRoles + len(stored.ServiceIdentities) + len(stored.NodeIdentities) + len(stored.TemplatedPolicies)
	if opts.ProhibitUnprivileged && grants == 0 {
		return wire.ErrPermissionDenied
	}
	if len(stored.Hash) == 0 {
		stored.Hash = acl.HashToken(&stored)
	}
	if old != nil && fold(old.AccessorID) != fold(stored.AccessorID) { // old is the legacy token, under its provisional accessor ID
		w.deleteACLToken(idx, old.AccessorID)
	}
	tableTokens.put(w, idx, old, &stored)
	return nil
}

// storedLinks returns the links without names, each once.
func storedLinks(links []wire.ACLLink) []wire.ACLLink {
	var stored []wire.ACLLink
	for _, l := range links {
		if !hasLink(stored, l.ID) {
			stored = append(stored, wire.ACLLink{ID: l.ID})
		}
	}
	return stored
}

// withoutNil removes nil pointers, which a request can contain. Readers would crash on them.
func withoutNil(i wire.ACLIdentities) wire.ACLIdentities {
	return wire.ACLIdentities{
		ServiceIdentities: notNil(i.ServiceIdentities), NodeIdentities: notNil(i.NodeIdentities),
		TemplatedPolicies: notNil(i.TemplatedPolicies),
	}
}

func notNil[T any](list []*T) []*T {
	return slices.DeleteFunc(slices.Clone(list), func(v *T) bool { return v == nil })
}

// checkLinks returns the number of linked objects that exist, and an error if one is missing. kind is the name of the
// objects in that error.
func (t table[T]) checkLinks(w *Write, kind string, links []wire.ACLLink) (existing int, err error) {
	for _, l := range links {
		if t.get(w.Txn, byID, fold(l.ID)) != nil {
			existing++
		} else if err == nil {
			err = fmt.Errorf("No such ACL %s with ID %.64q", kind, l.ID)
		}
	}
	return existing, err
}

// ACLTokenDelete deletes tokens. It is not an error if a token does not exist.
func (s *Store) ACLTokenDelete(idx uint64, req *ACLTokenDeleteRequest) error {
	return writeEach(s, req.TokenIDs, func(w *Write, id string) error {
		if fold(id) == wire.ACLAnonymousAccessor {
			return errors.New("Delete operation not permitted on the anonymous token")
		}
		w.deleteACLToken(idx, id)
		return nil
	})
}

// deleteACLToken deletes a token and the record of its last use.
//
// It first makes the prepared queries that use the token refer to its secret. Otherwise the servers could disagree later:
//
//   - On a server that has applied the query from the log, the query has the token's accessor ID.
//   - On a server that has restored the query from a snapshot, the query has the token's secret (see withSecret).
//
// If a new token reused only the accessor ID or only the secret, the query would find that token on only some of the servers.
func (w *Write) deleteACLToken(idx uint64, accessor string) {
	for _, q := range collect(tableQueries.list(w.Txn, byToken, fold(accessor))) {
		tableQueries.insert(w, withSecret(w.Txn, q))
	}
	tableTokens.delete(w, idx, tableTokens.get(w.Txn, byID, fold(accessor)))
	w.removeUse(accessor)
}

// ACLPolicySet writes policies. Their names must be unique.
func (s *Store) ACLPolicySet(idx uint64, req *ACLPolicySetRequest) error {
	return writeEach(s, req.Policies, func(w *Write, p *wire.ACLPolicy) error {
		if p == nil || p.ID == "" || p.Name == "" {
			return errors.New("a policy needs an ID and a Name")
		}
		old := tablePolicies.get(w.Txn, byID, fold(p.ID))
		if sameName := tablePolicies.get(w.Txn, byName, p.Name); sameName != nil && sameName != old {
			return fmt.Errorf("Invalid Policy: A Policy with Name %.128q already exists", p.Name)
		}
		n := *p
		if len(n.Hash) == 0 {
			n.Hash = acl.HashPolicy(&n)
		}
		tablePolicies.put(w, idx, old, &n)
		return nil
	})
}

// ACLPolicyDelete deletes policies. Tokens and roles lose them at once.
func (s *Store) ACLPolicyDelete(idx uint64, req *ACLPolicyDeleteRequest) error {
	return writeEach(s, req.PolicyIDs, func(w *Write, id string) error {
		if BuiltinACL(id) {
			return fmt.Errorf("Delete operation not permitted on the builtin policy %s", id)
		}
		tablePolicies.delete(w, idx, tablePolicies.get(w.Txn, byID, fold(id)))
		return nil
	})
}

// ACLRoleSet writes roles. Their names must be unique.
func (s *Store) ACLRoleSet(idx uint64, req *ACLRoleSetRequest) error {
	return writeEach(s, req.Roles, func(w *Write, r *wire.ACLRole) error {
		if r == nil || r.ID == "" || r.Name == "" {
			return errors.New("a role needs an ID and a Name")
		}
		old := tableRoles.get(w.Txn, byID, fold(r.ID))
		if sameName := tableRoles.get(w.Txn, byName, r.Name); sameName != nil && sameName != old {
			return fmt.Errorf("Invalid Role: A Role with Name %.256q already exists", r.Name)
		}
		n := *r
		n.Policies, n.ACLIdentities = storedLinks(r.Policies), withoutNil(r.ACLIdentities)
		if _, err := tablePolicies.checkLinks(w, "policy", n.Policies); err != nil && !req.AllowMissingLinks {
			return err
		}
		if len(n.Hash) == 0 {
			n.Hash = acl.HashRole(&n)
		}
		tableRoles.put(w, idx, old, &n)
		return nil
	})
}

// ACLRoleDelete deletes roles. Tokens lose them at once.
func (s *Store) ACLRoleDelete(idx uint64, req *ACLRoleDeleteRequest) error {
	return writeEach(s, req.RoleIDs, func(w *Write, id string) error {
		tableRoles.delete(w, idx, tableRoles.get(w.Txn, byID, fold(id)))
		return nil
	})
}

// ACLAuthMethodSet writes auth methods.
func (s *Store) ACLAuthMethodSet(idx uint64, req *ACLAuthMethodSetRequest) error {
	return writeEach(s, req.AuthMethods, func(w *Write, m *wire.ACLAuthMethod) error {
		if m == nil || m.Name == "" || m.Type == "" {
			return errors.New("an auth method needs a Name and a Type")
		}
		n := *m
		tableMethods.put(w, idx, tableMethods.get(w.Txn, byID, m.Name), &n)
		return nil
	})
}

// ACLAuthMethodDelete deletes auth methods, with their binding rules and the tokens that their logins created. Global
// tokens from a method of the same name in the primary datacenter are not deleted.
func (s *Store) ACLAuthMethodDelete(idx uint64, req *ACLAuthMethodDeleteRequest) error {
	return writeEach(s, req.AuthMethodNames, func(w *Write, name string) error {
		m := tableMethods.get(w.Txn, byID, name)
		if m == nil {
			return nil
		}
		for r := range tableRules.list(w.Txn, byMethod, name) {
			tableRules.delete(w, idx, r)
		}
		for t := range tableTokens.list(w.Txn, byMethod, name) {
			// If this method creates local tokens, a global token that names the method counts as a copy from the primary datacenter.
			if t.Local || m.TokenLocality == "global" {
				w.deleteACLToken(idx, t.AccessorID)
			}
		}
		tableMethods.delete(w, idx, m)
		return nil
	})
}

// ACLBindingRuleSet writes binding rules. Their auth methods must exist.
func (s *Store) ACLBindingRuleSet(idx uint64, req *ACLBindingRuleSetRequest) error {
	return writeEach(s, req.BindingRules, func(w *Write, r *wire.ACLBindingRule) error {
		if r == nil || r.ID == "" {
			return errors.New("a binding rule needs an ID")
		}
		if tableMethods.get(w.Txn, byID, r.AuthMethod) == nil {
			return fmt.Errorf("cannot find auth method with name %.128q", r.AuthMethod)
		}
		n := *r
		tableRules.put(w, idx, tableRules.get(w.Txn, byID, fold(r.ID)), &n)
		return nil
	})
}

// ACLBindingRuleDelete deletes binding rules.
func (s *Store) ACLBindingRuleDelete(idx uint64, req *ACLBindingRuleDeleteRequest) error {
	return writeEach(s, req.BindingRuleIDs, func(w *Write, id string) error {
		tableRules.delete(w, idx, tableRules.get(w.Txn, byID, fold(id)))
		return nil
	})
}

// Consul up to release 1.10 writes legacy tokens that have a secret but no accessor ID. Its leader assigns the accessor
// ID in a later entry. Until then, the token has a provisional accessor ID with this prefix, and keeps it if no such
// entry comes.

const provisionalPrefix = "00000000-0000-0000-0001-"

// provisionalAccessor returns the provisional accessor ID of a legacy token, which is derived from the token's CreateIndex. The
// anonymous token gets its fixed accessor ID.
func provisionalAccessor(secret string, createIndex uint64) string {
	if secret == wire.ACLAnonymousSecret {
		return wire.ACLAnonymousAccessor
	}
	return fmt.Sprintf("%s%012x", provisionalPrefix, createIndex)
}

// provisionalToken returns the token with a secret if its accessor ID is provisional, and otherwise nil.
func (w *Write) provisionalToken(secret string) *wire.ACLToken {
	if t := tableTokens.get(w.Txn, bySecret, secret); t != nil && strings.HasPrefix(t.AccessorID, provisionalPrefix) {
		return t
	}
	return nil
}

// ACLLegacySet writes a legacy token. t has no accessor ID: it gets that of the stored token with the same secret, or a
// provisional one.
func (w *Write) ACLLegacySet(idx uint64, t wire.ACLToken) error {
	t.AccessorID = provisionalAccessor(t.SecretID, idx)
	if old := tableTokens.get(w.Txn, bySecret, t.SecretID); old != nil {
		t.AccessorID = old.AccessorID
	}
	return w.putACLToken(idx, &t, ACLTokenOptions{})
}

// ACLLegacyDelete deletes the token with a secret, unless it is the anonymous one.
func (w *Write) ACLLegacyDelete(idx uint64, secret string) {
	if t := tableTokens.get(w.Txn, bySecret, secret); t != nil && t.AccessorID != wire.ACLAnonymousAccessor {
		w.deleteACLToken(idx, t.AccessorID)
	}
}
