package fsm

import (
	"fmt"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/rpc/wire/releases"
)

// While a cluster may roll back to Consul, its log must contain only what the release of Consul that it ran before would store. This file
// does with a newer field what that release does: its HTTP API refuses most of them, and its servers leave out those that an agent sends.

// forRelease returns a body without the fields that the cluster's release of Consul does not know, or an error if it would refuse them.
// Without needsAllFields, there is no such error.
func forRelease(store *state.Store, body any, needsAllFields bool) (any, error) {
	if !mayHaveNewerFields(body) || !store.MayRollBack() {
		return body, nil
	}
	var err error
	known := releases.WithoutFeatures(body, func(f releases.NewerFeature) bool {
		isUnknown := store.FromBefore(f.Since)
		wasAskedFor := needsAllFields && !(f.Name == "Name" && inheritsName(store, body))
		if isUnknown && wasAskedFor && !f.Ignorable && err == nil {
			err = fmt.Errorf("%w (%s came with Consul %s)", wire.ErrMayRollBack, f.Name, f.Since)
		}
		return isUnknown
	})
	if r, ok := known.(*wire.RegisterRequest); ok && r.Service != nil && r.Service.Ports == nil {
		r.Service.Port = body.(*wire.RegisterRequest).Service.MainPort() // a service that loses its Ports stays reachable
	}
	return known, err
}

// inheritsName reports whether body writes a token whose name does not come from the caller, but from its auth method or from the stored
// token. Earlier builds have stored such names during a takeover.
func inheritsName(store *state.Store, body any) bool {
	m, ok := body.(*state.ACLTokenSetRequest)
	if !ok || len(m.Tokens) != 1 {
		return false
	}
	token := m.Tokens[0]
	_, stored := store.ACLToken(nil, token.AccessorID)
	keepsName := stored != nil && stored.Name == token.Name
	return token.AuthMethod != "" || keepsName
}

// mayHaveNewerFields is false for the most frequent requests, which have none. It is also false for objects that are replicated from the
// primary datacenter: replication compares only hashes, so a field that is left out would stay away after the takeover.
func mayHaveNewerFields(body any) bool {
	switch m := body.(type) {
	case *wire.KVSRequest, *[]*wire.Coordinate:
		return false
	case *state.ACLTokenSetRequest:
		return !m.FromReplication
	case *state.ACLRoleSetRequest:
		return !m.AllowMissingLinks // for roles, only replication sets AllowMissingLinks
	}
	return true
}

// takeAllFields reports whether the sender of a body needs all its fields, and removes that wish from the body.
func takeAllFields(body any) (all bool) {
	r, isRegistration := body.(*wire.RegisterRequest)
	if !isRegistration {
		return true
	}
	all, r.AllFields = r.AllFields, false
	return all
}
