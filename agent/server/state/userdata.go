package state

import (
	"slices"

	"lictor/rpc/wire"
)

// This file finds out whether users have stored anything in a cluster. A server that has bootstrapped a second cluster by mistake
// discards that cluster only if they have not (see identity.go in package server).

// userScopes are the scopes whose index only the writes of users raise. The index stays raised after the data is deleted.
var userScopes = []string{
	scopeKVS, scopeTombstones, scopeSessions, scopeQueries, scopeJoinTokens, scopeRevocations, scopeAreas, SecurePlanScope,
}

// HasUserData reports whether the state shows a write of a user: a raised index in userScopes, a node without an agent, or an ACL
// object that the leader does not create by itself. It does not look at CA certificates, Consul's objects, autopilot's
// configuration, services or checks.
//
// initialToken is the secret of the management token in the server's configuration, or "". hasAgent reports whether a node is a
// member of gossip.
func (s *Store) HasUserData(initialToken string, hasAgent func(node string) bool) bool {
	snapshot := s.Snapshot()
	defer snapshot.Close()
	for name, index := range snapshot.Indexes() {
		if index > 0 && slices.Contains(userScopes, name) {
			return true
		}
	}
	for node := range snapshot.Nodes() {
		if !hasAgent(node.Node) {
			return true
		}
	}
	for obj := range snapshot.AccessControl() {
		if !isCreatedByLeader(obj, initialToken) {
			return true
		}
	}
	return false
}

// isCreatedByLeader reports whether the leader of a new cluster creates this ACL object by itself. It looks only at the ID or the
// secret, so the result is also true for an object that a user has changed since.
func isCreatedByLeader(obj any, initialToken string) bool {
	switch o := obj.(type) {
	case *wire.ACLToken:
		return o.AccessorID == wire.ACLAnonymousAccessor || o.SecretID == initialToken
	case *wire.ACLPolicy:
		return o.ID == wire.ACLManagementPolicy || o.ID == wire.ACLReadOnlyPolicy
	case *ACLTokenUse: // the leader records the use of every token, including the two above
		return true
	}
	return false
}
