package state

import (
	"slices"

	"lictor/rpc/wire"
)

// This file decides whether a cluster is still unused. A server that has bootstrapped a second cluster by mistake discards that
// cluster only if nothing would be lost (see identity.go in package server).

// userScopes are the indexes that only writes of users raise.
var userScopes = []string{
	scopeKVS, scopeTombstones, scopeSessions, scopeQueries, scopeJoinTokens, scopeRevocations, scopeAreas, SecurePlanScope,
}

// HasUserData reports whether the state has anything that the agents would not write again by themselves in a new cluster.
// initialToken is the secret of the management token in the server's configuration, or "". hasAgent reports whether a node is a
// member of gossip.
func (s *Store) HasUserData(initialToken string, hasAgent func(node string) bool) bool {
	now := s.Snapshot()
	defer now.Close()
	for name, index := range now.Indexes() {
		if index > 0 && slices.Contains(userScopes, name) {
			return true
		}
	}
	for node := range now.Nodes() {
		if !hasAgent(node.Node) {
			return true
		}
	}
	for obj := range now.AccessControl() {
		if !isSeeded(obj, initialToken) {
			return true
		}
	}
	return false
}

// isSeeded reports whether the first leader writes this object of access control by itself.
func isSeeded(obj any, initialToken string) bool {
	switch o := obj.(type) {
	case *wire.ACLToken:
		return o.AccessorID == wire.ACLAnonymousAccessor || o.SecretID == initialToken
	case *wire.ACLPolicy:
		return o.ID == wire.ACLManagementPolicy || o.ID == wire.ACLReadOnlyPolicy
	case *ACLTokenUse:
		return true
	}
	return false
}
