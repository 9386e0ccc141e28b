package state

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"time"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// Tokens and roles refer to policies and roles by ID. The objects that reads return have links
// without names, and a link may be to an object that was deleted. ACLTokenWithNames and
// ACLRoleWithNames return them as people see them.
//
// A token that has expired does not exist for readers, although it stays in the store until the
// leader deletes it.

// ACLBootstrapScope has the index at which the first management token was made.
// It must be in every snapshot: without it, anybody can make one.
const ACLBootstrapScope = "acl-token-bootstrap"

// named is find for the name of a policy or a role. Upper and lower case count only if that is needed to tell two objects apart:
// stored names can differ in nothing else.
func (t table[T]) named(tx *memdb.Txn, ws WatchSet, name string) (uint64, *T) {
	all := collect(t.watchList(tx, ws, byFolded+"_prefix", fold(name)))
	if len(all) == 1 {
		return indexesOf(all[0]).ModifyIndex, all[0]
	}
	return t.find(tx, nil, byName, name)
}

// secretKey is the key of a token in the index bySecret. It is a hash, so that the time of a
// lookup says nothing about the secrets in the store.
func secretKey(parts ...string) []byte {
	sum := sha256.Sum256([]byte(parts[0]))
	return sum[:]
}

// expiryKey sorts tokens by their expiration. It returns nil for a token that does not expire.
func expiryKey(t *wire.ACLToken) []byte {
	if t.ExpirationTime == nil || t.ExpirationTime.IsZero() {
		return nil
	}
	return binary.BigEndian.AppendUint64(nil, uint64(t.ExpirationTime.Unix())^1<<63)
}

// liveToken is find for a token. It returns nil for one that has expired.
func liveToken(tx *memdb.Txn, ws WatchSet, index, arg string) (uint64, *wire.ACLToken) {
	idx, t := tableTokens.find(tx, ws, index, arg)
	if t != nil && t.Expired(time.Now()) {
		return lastIndex(tx, nil, string(tableTokens)), nil
	}
	return idx, t
}

// ACLTokenBySecret returns the token with a secret, or nil if there is none. It returns the same
// pointer until the token changes.
func (s *Store) ACLTokenBySecret(ws WatchSet, secret string) (uint64, *wire.ACLToken) {
	return liveToken(s.read(ws), ws, bySecret, secret)
}

// ACLToken returns the token with an accessor ID, or nil if there is none.
func (s *Store) ACLToken(ws WatchSet, accessor string) (uint64, *wire.ACLToken) {
	return liveToken(s.read(ws), ws, byID, fold(accessor))
}

// ACLPolicy returns the policy with an ID, or nil if there is none. It returns the same pointer
// until the policy changes.
func (s *Store) ACLPolicy(ws WatchSet, id string) (uint64, *wire.ACLPolicy) {
	return tablePolicies.find(s.read(ws), ws, byID, fold(id))
}

// ACLPolicyByName returns the policy with a name, or nil if there is none.
func (s *Store) ACLPolicyByName(ws WatchSet, name string) (uint64, *wire.ACLPolicy) {
	return tablePolicies.named(s.read(ws), ws, name)
}

// ACLRole returns the role with an ID, or nil if there is none. It returns the same pointer until
// the role changes.
func (s *Store) ACLRole(ws WatchSet, id string) (uint64, *wire.ACLRole) {
	return tableRoles.find(s.read(ws), ws, byID, fold(id))
}

// ACLRoleByName returns the role with a name, or nil if there is none.
func (s *Store) ACLRoleByName(ws WatchSet, name string) (uint64, *wire.ACLRole) {
	return tableRoles.named(s.read(ws), ws, name)
}

// ACLAuthMethod returns the auth method with a name, or nil if there is none.
func (s *Store) ACLAuthMethod(ws WatchSet, name string) (uint64, *wire.ACLAuthMethod) {
	return tableMethods.find(s.read(ws), ws, byID, name)
}

// ACLBindingRule returns the binding rule with an ID, or nil if there is none.
func (s *Store) ACLBindingRule(ws WatchSet, id string) (uint64, *wire.ACLBindingRule) {
	return tableRules.find(s.read(ws), ws, byID, fold(id))
}

// ACLTokens returns the tokens that r selects, with the names of their links.
func (s *Store) ACLTokens(ws WatchSet, r *wire.ACLListRequest) (uint64, []*wire.ACLToken) {
	tx := s.read(ws)
	idx := lastIndex(tx, ws, string(tableTokens), string(tablePolicies), string(tableRoles))
	now, tokens := time.Now(), []*wire.ACLToken{}
	for t := range tableTokens.list(tx, byID) {
		if t.Expired(now) || r.GlobalOnly && t.Local ||
			r.Policy != "" && !linked(t.Policies, r.Policy) || r.Role != "" && !linked(t.Roles, r.Role) ||
			r.AuthMethod != "" && t.AuthMethod != r.AuthMethod || r.ServiceName != "" && !forService(&t.ACLIdentities, r.ServiceName) {
			continue
		}
		tokens = append(tokens, tokenWithNames(tx, t))
	}
	return idx, tokens
}

func linked(links []wire.ACLLink, id string) bool {
	return slices.ContainsFunc(links, func(l wire.ACLLink) bool { return fold(l.ID) == fold(id) })
}

// forService reports whether one of the identities is that of a service.
func forService(i *wire.ACLIdentities, name string) bool {
	return slices.ContainsFunc(i.ServiceIdentities, func(s *wire.ACLServiceIdentity) bool { return fold(s.ServiceName) == fold(name) })
}

// ACLPolicies returns all policies.
func (s *Store) ACLPolicies(ws WatchSet) (uint64, []*wire.ACLPolicy) {
	return tablePolicies.all(s, ws, byName)
}

// ACLRoles returns all roles, or those that refer to a policy, with the names of their links.
func (s *Store) ACLRoles(ws WatchSet, policy string) (uint64, []*wire.ACLRole) {
	tx := s.read(ws)
	idx := lastIndex(tx, ws, string(tableRoles), string(tablePolicies))
	roles := []*wire.ACLRole{}
	for r := range tableRoles.list(tx, byName) {
		if policy == "" || linked(r.Policies, policy) {
			roles = append(roles, roleWithNames(tx, r))
		}
	}
	return idx, roles
}

// ACLAuthMethods returns all auth methods.
func (s *Store) ACLAuthMethods(ws WatchSet) (uint64, []*wire.ACLAuthMethod) {
	return tableMethods.all(s, ws, byID)
}

// ACLBindingRules returns all binding rules, or those of one auth method.
func (s *Store) ACLBindingRules(ws WatchSet, method string) (uint64, []*wire.ACLBindingRule) {
	if method == "" {
		return tableRules.all(s, ws, byID)
	}
	return tableRules.all(s, ws, byMethod, method)
}

// ACLTokenWithNames returns a copy of a token whose links have names. It leaves out links to
// objects that do not exist. Nobody is woken when a name changes.
func (s *Store) ACLTokenWithNames(t *wire.ACLToken) *wire.ACLToken {
	return tokenWithNames(s.read(nil), t)
}

// ACLRoleWithNames is like ACLTokenWithNames, for a role.
func (s *Store) ACLRoleWithNames(r *wire.ACLRole) *wire.ACLRole { return roleWithNames(s.read(nil), r) }

func tokenWithNames(tx *memdb.Txn, t *wire.ACLToken) *wire.ACLToken {
	n := *t
	n.Policies = tablePolicies.withNames(tx, t.Policies, policyName)
	n.Roles = tableRoles.withNames(tx, t.Roles, func(r *wire.ACLRole) string { return r.Name })
	return &n
}

func roleWithNames(tx *memdb.Txn, r *wire.ACLRole) *wire.ACLRole {
	n := *r
	n.Policies = tablePolicies.withNames(tx, r.Policies, policyName)
	return &n
}

func policyName(p *wire.ACLPolicy) string { return p.Name }

// withNames returns those of the links whose objects are in the table, with their names.
func (t table[T]) withNames(tx *memdb.Txn, links []wire.ACLLink, nameOf func(*T) string) (named []wire.ACLLink) {
	for _, l := range links {
		if obj := t.get(tx, byID, fold(l.ID)); obj != nil {
			named = append(named, wire.ACLLink{ID: l.ID, Name: nameOf(obj)})
		}
	}
	return named
}

// ACLBootstrapIndex returns the index at which the first management token was made, or 0 if that
// has not happened. Whoever resets the bootstrap must know this number.
func (s *Store) ACLBootstrapIndex() uint64 { return lastIndex(s.read(nil), nil, ACLBootstrapScope) }

// ACLExpiredTokens returns up to limit tokens that have expired, and when the next one expires.
// This time is zero if no other token does.
func (s *Store) ACLExpiredTokens(ws WatchSet, now time.Time, limit int) (accessors []string, next time.Time) {
	for t := range tableTokens.watchList(s.read(ws), ws, byExpiry) {
		if !t.Expired(now) || len(accessors) == limit {
			return accessors, *t.ExpirationTime
		}
		accessors = append(accessors, t.AccessorID)
	}
	return accessors, time.Time{}
}
