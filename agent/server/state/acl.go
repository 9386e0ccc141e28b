package state

import (
	"crypto/sha256"
	"encoding/binary"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// Tokens and roles refer to policies and roles by ID. In the objects that reads return, these links have no names, and
// may point to deleted objects. ACLTokenWithNames and ACLRoleWithNames return the form that is shown to users.
//
// Readers do not see an expired token, although it stays in the store until the leader deletes it.

// ACLBootstrapScope is the name under which the store keeps the Raft index of the ACL bootstrap, which creates the first management
// token. That index must be in every snapshot: without it, anyone could bootstrap again.
const ACLBootstrapScope = "acl-token-bootstrap"

// findByName returns the policy or role with a name, or nil, and the index for a blocking query. The lookup ignores case, unless
// several stored names differ only in case. Then the name must match exactly.
func (t table[T]) findByName(tx *memdb.Txn, ws WatchSet, name string) (uint64, *T) {
	// A key of byFolded has two parts: the folded name and the exact name. The prefix lookup matches the whole first part.
	matches := collect(t.watchList(tx, ws, byFolded+"_prefix", fold(name)))
	if len(matches) == 1 {
		return indexesOf(matches[0]).ModifyIndex, matches[0]
	}
	return t.find(tx, nil, byName, name)
}

// secretKey is the key of a token in the index bySecret. It is a hash, so that the duration of a lookup reveals nothing
// about the stored secrets.
func secretKey(parts ...string) []byte {
	sum := sha256.Sum256([]byte(parts[0]))
	return sum[:]
}

// expiryKey sorts tokens by their expiration. It returns nil for a token that does not expire.
func expiryKey(t *wire.ACLToken) []byte {
	if t.ExpirationTime == nil || t.ExpirationTime.IsZero() {
		return nil
	}
	// Flipping the sign bit makes the bytes of a signed number sort like the number.
	return binary.BigEndian.AppendUint64(nil, uint64(t.ExpirationTime.Unix())^1<<63)
}

// findUnexpiredToken is like find, for a token. It returns nil if the token has expired.
func findUnexpiredToken(tx *memdb.Txn, ws WatchSet, index, arg string) (uint64, *wire.ACLToken) {
	idx, t := tableTokens.find(tx, ws, index, arg)
	if t != nil && t.Expired(time.Now()) {
		return lastIndex(tx, nil, string(tableTokens)), nil
	}
	return idx, t
}

// ACLTokenBySecret returns the token with a secret, or nil if there is none. It returns the same
// pointer until the token changes.
func (s *Store) ACLTokenBySecret(ws WatchSet, secret string) (uint64, *wire.ACLToken) {
	return findUnexpiredToken(s.read(ws), ws, bySecret, secret)
}

// ACLToken returns the token with an accessor ID, or nil if there is none.
func (s *Store) ACLToken(ws WatchSet, accessor string) (uint64, *wire.ACLToken) {
	return findUnexpiredToken(s.read(ws), ws, byID, fold(accessor))
}

// ACLPolicy returns the policy with an ID, or nil if there is none. It returns the same pointer
// until the policy changes.
func (s *Store) ACLPolicy(ws WatchSet, id string) (uint64, *wire.ACLPolicy) {
	return tablePolicies.find(s.read(ws), ws, byID, fold(id))
}

// ACLPolicyByName returns the policy with a name, or nil if there is none.
func (s *Store) ACLPolicyByName(ws WatchSet, name string) (uint64, *wire.ACLPolicy) {
	return tablePolicies.findByName(s.read(ws), ws, name)
}

// ACLRole returns the role with an ID, or nil if there is none. It returns the same pointer until
// the role changes.
func (s *Store) ACLRole(ws WatchSet, id string) (uint64, *wire.ACLRole) {
	return tableRoles.find(s.read(ws), ws, byID, fold(id))
}

// ACLRoleByName returns the role with a name, or nil if there is none.
func (s *Store) ACLRoleByName(ws WatchSet, name string) (uint64, *wire.ACLRole) {
	return tableRoles.findByName(s.read(ws), ws, name)
}

// WatchACLRolesAndPolicies adds to ws a watch for the next write of any role or policy.
func (s *Store) WatchACLRolesAndPolicies(ws WatchSet) {
	lastIndex(s.read(ws), ws, string(tableRoles), string(tablePolicies))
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
	for t := range candidateTokens(tx, r) {
		if !t.Expired(now) && selectsToken(r, t) {
			tokens = append(tokens, tokenWithNames(tx, t))
		}
	}
	return idx, tokens
}

// candidateTokens returns the tokens that meet one of the conditions of a request, ordered by accessor ID.
func candidateTokens(tx *memdb.Txn, r *wire.ACLListRequest) iter.Seq[*wire.ACLToken] {
	switch {
	case r.Policy != "":
		return tableTokens.list(tx, byLink, linkToPolicy, fold(r.Policy))
	case r.Role != "":
		return tableTokens.list(tx, byLink, linkToRole, fold(r.Role))
	case r.ServiceName != "":
		return tableTokens.list(tx, byLink, linkToService, fold(r.ServiceName))
	case r.AuthMethod != "":
		return tableTokens.list(tx, byMethod, r.AuthMethod)
	}
	return tableTokens.list(tx, byID)
}

// selectsToken reports whether a token meets all conditions of a request.
func selectsToken(r *wire.ACLListRequest, t *wire.ACLToken) bool {
	switch {
	case r.GlobalOnly && t.Local,
		r.LocalOnly && !t.Local,
		r.Policy != "" && !hasLink(t.Policies, r.Policy),
		r.Role != "" && !hasLink(t.Roles, r.Role),
		r.AuthMethod != "" && t.AuthMethod != r.AuthMethod,
		r.ServiceName != "" && !t.HasService(r.ServiceName):
		return false
	}
	return true
}

func hasLink(links []wire.ACLLink, id string) bool {
	return slices.ContainsFunc(links, func(l wire.ACLLink) bool { return fold(l.ID) == fold(id) })
}

// ACLPolicies returns all policies.
func (s *Store) ACLPolicies(ws WatchSet) (uint64, []*wire.ACLPolicy) {
	return tablePolicies.all(s, ws, byName)
}

// ACLRoles returns all roles, or those that refer to a policy, with the names of their links.
func (s *Store) ACLRoles(ws WatchSet, policy string) (uint64, []*wire.ACLRole) {
	tx := s.read(ws)
	idx := lastIndex(tx, ws, string(tableRoles), string(tablePolicies))
	selected := tableRoles.list(tx, byName)
	if policy != "" {
		selected = tableRoles.list(tx, byLink, linkToPolicy, fold(policy))
	}
	roles := []*wire.ACLRole{}
	for r := range selected {
		roles = append(roles, roleWithNames(tx, r))
	}
	slices.SortFunc(roles, func(a, b *wire.ACLRole) int { return strings.Compare(a.Name, b.Name) })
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

// ACLTokenWithNames returns a copy of t whose links have names. It leaves out links to objects that do not exist. It
// sets no watch on the names.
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

// withNames returns the links whose objects exist in the table, with the names of those objects.
func (t table[T]) withNames(tx *memdb.Txn, links []wire.ACLLink, nameOf func(*T) string) (named []wire.ACLLink) {
	for _, l := range links {
		if obj := t.get(tx, byID, fold(l.ID)); obj != nil {
			named = append(named, wire.ACLLink{ID: l.ID, Name: nameOf(obj)})
		}
	}
	return named
}

// ACLBootstrapIndex returns the index of the ACL bootstrap, or 0 if there has been none. An operator needs this number
// to reset the bootstrap.
func (s *Store) ACLBootstrapIndex() uint64 { return lastIndex(s.read(nil), nil, ACLBootstrapScope) }

// ACLExpiredTokens returns the accessor IDs of up to limit tokens that have expired. nextExpiry is the expiration time of the first
// token that is not returned, so it is in the past if the limit was reached. It is zero if no other token expires.
func (s *Store) ACLExpiredTokens(ws WatchSet, now time.Time, limit int) (accessors []string, nextExpiry time.Time) {
	for t := range tableTokens.watchList(s.read(ws), ws, byExpiry) {
		if !t.Expired(now) || len(accessors) == limit {
			return accessors, *t.ExpirationTime
		}
		accessors = append(accessors, t.AccessorID)
	}
	return accessors, time.Time{}
}
