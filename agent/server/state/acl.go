package state

import (
	"crypto/sha256"
	"encoding/binary"
	"iter"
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

// aclKind is a kind of object of access control. Its table and its scope have the same name.
type aclKind[T any] struct {
	table string
	at    func(*T) *wire.RaftIndex
}

var (
	aclTokens   = aclKind[wire.ACLToken]{"acl-tokens", func(t *wire.ACLToken) *wire.RaftIndex { return &t.RaftIndex }}
	aclPolicies = aclKind[wire.ACLPolicy]{"acl-policies", func(p *wire.ACLPolicy) *wire.RaftIndex { return &p.RaftIndex }}
	aclRoles    = aclKind[wire.ACLRole]{"acl-roles", func(r *wire.ACLRole) *wire.RaftIndex { return &r.RaftIndex }}
	aclMethods  = aclKind[wire.ACLAuthMethod]{"acl-auth-methods", func(m *wire.ACLAuthMethod) *wire.RaftIndex { return &m.RaftIndex }}
	aclRules    = aclKind[wire.ACLBindingRule]{"acl-binding-rules", func(r *wire.ACLBindingRule) *wire.RaftIndex { return &r.RaftIndex }}
)

const (
	tableACLUses = "acl-token-uses" // *ACLTokenUse

	// scopeACLBootstrap has the index at which the first management token was made.
	// It must be in every snapshot: without it, anybody can make one.
	scopeACLBootstrap = "acl-token-bootstrap"
)

// Indexes of the tables, besides byID and byName.
const (
	bySecret = "secret" // SHA-256 of the secret
	byExpiry = "expiry"
	byMethod = "method"
	byFolded = "folded" // the name in lower case, and as it is
)

// get returns the object with a key in a unique index, or nil if there is none.
func (k aclKind[T]) get(tx *memdb.Txn, index, arg string) *T { return get[T](tx, k.table, index, arg) }

// find is like get, and also returns the index of a blocking query. It adds the object to ws.
func (k aclKind[T]) find(tx *memdb.Txn, ws WatchSet, index, arg string) (uint64, *T) {
	obj := watch[T](tx, ws, k.table, index, arg)
	if obj == nil {
		return lastIndex(tx, nil, k.table), nil
	}
	return k.at(obj).ModifyIndex, obj
}

// named is find for a name. Upper and lower case count only if that is needed to tell two objects apart:
// stored names can differ in nothing else.
func (k aclKind[T]) named(tx *memdb.Txn, ws WatchSet, name string) (uint64, *T) {
	all := collect(watchList[T](tx, ws, k.table, byFolded+"_prefix", fold(name)))
	if len(all) == 1 {
		return k.at(all[0]).ModifyIndex, all[0]
	}
	return k.find(tx, nil, byName, name)
}

// list returns the objects with a key in an index, or all if there is none, in the order of the index.
func (k aclKind[T]) list(tx *memdb.Txn, index string, args ...any) iter.Seq[*T] {
	return list[T](tx, k.table, index, args...)
}

// put writes n, which replaces old. If old is nil, n is a new object.
func (k aclKind[T]) put(w *Write, idx uint64, old, n *T) {
	created := uint64(0)
	if old != nil {
		created = k.at(old).CreateIndex
	}
	stamp(k.at(n), created, idx)
	w.insert(k.table, n)
	w.touch(idx, k.table)
}

func (k aclKind[T]) delete(w *Write, idx uint64, id string) {
	if old := k.get(w.Txn, byID, id); old != nil {
		w.remove(k.table, old)
		w.touch(idx, k.table)
	}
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

// aclSchema adds the tables of access control to the schema.
func aclSchema(unique, many func(string, memdb.Indexer) *memdb.IndexSchema, table func(string, ...*memdb.IndexSchema)) {
	table(aclTokens.table,
		unique(byID, indexer[*wire.ACLToken]{keyOf: func(t *wire.ACLToken) []byte { return key(fold(t.AccessorID)) }}),
		unique(bySecret, indexer[*wire.ACLToken]{keyOf: func(t *wire.ACLToken) []byte { return secretKey(t.SecretID) }, argKey: secretKey}),
		many(byExpiry, indexer[*wire.ACLToken]{keyOf: expiryKey}))
	table(aclPolicies.table,
		unique(byID, indexer[*wire.ACLPolicy]{keyOf: func(p *wire.ACLPolicy) []byte { return key(fold(p.ID)) }}),
		unique(byName, indexer[*wire.ACLPolicy]{keyOf: func(p *wire.ACLPolicy) []byte { return key(p.Name) }}),
		unique(byFolded, indexer[*wire.ACLPolicy]{keyOf: func(p *wire.ACLPolicy) []byte { return key(fold(p.Name), p.Name) }}))
	table(aclRoles.table,
		unique(byID, indexer[*wire.ACLRole]{keyOf: func(r *wire.ACLRole) []byte { return key(fold(r.ID)) }}),
		unique(byName, indexer[*wire.ACLRole]{keyOf: func(r *wire.ACLRole) []byte { return key(r.Name) }}),
		unique(byFolded, indexer[*wire.ACLRole]{keyOf: func(r *wire.ACLRole) []byte { return key(fold(r.Name), r.Name) }}))
	table(aclMethods.table, unique(byID, indexer[*wire.ACLAuthMethod]{keyOf: func(m *wire.ACLAuthMethod) []byte { return key(m.Name) }}))
	table(aclRules.table,
		unique(byID, indexer[*wire.ACLBindingRule]{keyOf: func(r *wire.ACLBindingRule) []byte { return key(fold(r.ID)) }}),
		many(byMethod, indexer[*wire.ACLBindingRule]{keyOf: func(r *wire.ACLBindingRule) []byte { return key(r.AuthMethod) }}))
	table(tableACLUses, unique(byID, rawOf(func(u *ACLTokenUse) string { return usesKey(u.AccessorID) })))
}

// liveToken is find for a token. It returns nil for one that has expired.
func liveToken(tx *memdb.Txn, ws WatchSet, index, arg string) (uint64, *wire.ACLToken) {
	idx, t := aclTokens.find(tx, ws, index, arg)
	if t != nil && t.Expired(time.Now()) {
		return lastIndex(tx, nil, aclTokens.table), nil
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
	return aclPolicies.find(s.read(ws), ws, byID, fold(id))
}

// ACLPolicyByName returns the policy with a name, or nil if there is none.
func (s *Store) ACLPolicyByName(ws WatchSet, name string) (uint64, *wire.ACLPolicy) {
	return aclPolicies.named(s.read(ws), ws, name)
}

// ACLRole returns the role with an ID, or nil if there is none. It returns the same pointer until
// the role changes.
func (s *Store) ACLRole(ws WatchSet, id string) (uint64, *wire.ACLRole) {
	return aclRoles.find(s.read(ws), ws, byID, fold(id))
}

// ACLRoleByName returns the role with a name, or nil if there is none.
func (s *Store) ACLRoleByName(ws WatchSet, name string) (uint64, *wire.ACLRole) {
	return aclRoles.named(s.read(ws), ws, name)
}

// ACLAuthMethod returns the auth method with a name, or nil if there is none.
func (s *Store) ACLAuthMethod(ws WatchSet, name string) (uint64, *wire.ACLAuthMethod) {
	return aclMethods.find(s.read(ws), ws, byID, name)
}

// ACLBindingRule returns the binding rule with an ID, or nil if there is none.
func (s *Store) ACLBindingRule(ws WatchSet, id string) (uint64, *wire.ACLBindingRule) {
	return aclRules.find(s.read(ws), ws, byID, fold(id))
}

// ACLTokens returns the tokens that r selects, with the names of their links.
func (s *Store) ACLTokens(ws WatchSet, r *wire.ACLListRequest) (uint64, []*wire.ACLToken) {
	tx := s.read(ws)
	idx := lastIndex(tx, ws, aclTokens.table, aclPolicies.table, aclRoles.table)
	now, tokens := time.Now(), []*wire.ACLToken{}
	for t := range aclTokens.list(tx, byID) {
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
	tx := s.read(ws)
	return lastIndex(tx, ws, aclPolicies.table), collect(aclPolicies.list(tx, byName))
}

// ACLRoles returns all roles, or those that refer to a policy, with the names of their links.
func (s *Store) ACLRoles(ws WatchSet, policy string) (uint64, []*wire.ACLRole) {
	tx := s.read(ws)
	idx := lastIndex(tx, ws, aclRoles.table, aclPolicies.table)
	roles := []*wire.ACLRole{}
	for r := range aclRoles.list(tx, byName) {
		if policy == "" || linked(r.Policies, policy) {
			roles = append(roles, roleWithNames(tx, r))
		}
	}
	return idx, roles
}

// ACLAuthMethods returns all auth methods.
func (s *Store) ACLAuthMethods(ws WatchSet) (uint64, []*wire.ACLAuthMethod) {
	tx := s.read(ws)
	return lastIndex(tx, ws, aclMethods.table), collect(aclMethods.list(tx, byID))
}

// ACLBindingRules returns all binding rules, or those of one auth method.
func (s *Store) ACLBindingRules(ws WatchSet, method string) (uint64, []*wire.ACLBindingRule) {
	tx := s.read(ws)
	idx := lastIndex(tx, ws, aclRules.table)
	if method == "" {
		return idx, collect(aclRules.list(tx, byID))
	}
	return idx, collect(aclRules.list(tx, byMethod, method))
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
	n.Policies = linksWithNames(t.Policies, policyName(tx))
	n.Roles = linksWithNames(t.Roles, func(id string) string {
		if r := aclRoles.get(tx, byID, fold(id)); r != nil {
			return r.Name
		}
		return ""
	})
	return &n
}

func roleWithNames(tx *memdb.Txn, r *wire.ACLRole) *wire.ACLRole {
	n := *r
	n.Policies = linksWithNames(r.Policies, policyName(tx))
	return &n
}

func policyName(tx *memdb.Txn) func(id string) string {
	return func(id string) string {
		if p := aclPolicies.get(tx, byID, fold(id)); p != nil {
			return p.Name
		}
		return ""
	}
}

func linksWithNames(links []wire.ACLLink, nameOf func(id string) string) []wire.ACLLink {
	var named []wire.ACLLink
	for _, l := range links {
		if name := nameOf(l.ID); name != "" {
			named = append(named, wire.ACLLink{ID: l.ID, Name: name})
		}
	}
	return named
}

// ACLBootstrapIndex returns the index at which the first management token was made, or 0 if that
// has not happened. Whoever resets the bootstrap must know this number.
func (s *Store) ACLBootstrapIndex() uint64 { return lastIndex(s.read(nil), nil, scopeACLBootstrap) }

// ACLExpiredTokens returns up to limit tokens that have expired, and when the next one expires.
// This time is zero if no other token does.
func (s *Store) ACLExpiredTokens(ws WatchSet, now time.Time, limit int) (accessors []string, next time.Time) {
	for t := range watchList[wire.ACLToken](s.read(ws), ws, aclTokens.table, byExpiry) {
		if !t.Expired(now) || len(accessors) == limit {
			return accessors, *t.ExpirationTime
		}
		accessors = append(accessors, t.AccessorID)
	}
	return accessors, time.Time{}
}
