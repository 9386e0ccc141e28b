package fsm

import (
	"fmt"
	"slices"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// While a cluster may roll back to Consul, its log must mean the same to the release of Consul that it ran before. That
// release skips unknown fields, which is usually harmless. This file refuses the requests for which it does harm: the
// Consul servers would reach a different state, or give a token different rights.

// checkRelease returns an error if the cluster may roll back to a release that does not understand a request.
func checkRelease(store *state.Store, msg any) error {
	for _, f := range featuresOf(msg) {
		if f.Since != "" && store.FromBefore(f.Since) {
			return fmt.Errorf("%w (%s came with Consul %s)", wire.ErrMayRollBack, f.Name, f.Since)
		}
	}
	return nil
}

// featuresOf returns the features that a request uses and that Consul 1.7 does not have. Objects that are replicated
// from the primary datacenter are exempt, because Consul would replicate them too.
func featuresOf(msg any) []wire.NewerFeature {
	const notReplicated = false
	switch m := msg.(type) {
	case *wire.TxnRequest:
		if slices.ContainsFunc(m.Ops, func(op *wire.TxnOp) bool { return op != nil && op.KV != nil && op.KV.Verb == wire.KVGetOrEmpty }) {
			return []wire.NewerFeature{{Name: "get-or-empty", Since: "1.14"}}
		}
	case *state.ACLTokenSetRequest:
		return featuresIn(m.Tokens, m.FromReplication)
	case *state.ACLRoleSetRequest:
		return featuresIn(m.Roles, m.AllowMissingLinks) // for roles, only replication sets AllowMissingLinks
	case *state.ACLAuthMethodSetRequest:
		return featuresIn(m.AuthMethods, notReplicated)
	case *state.ACLBindingRuleSetRequest:
		return featuresIn(m.BindingRules, notReplicated)
	}
	return nil
}

// featuresIn returns the newer features that the objects use, or none if the objects are replicated.
func featuresIn[T any](objects []*T, replicated bool) (list []wire.NewerFeature) {
	for _, o := range objects {
		if o != nil && !replicated {
			list = append(list, wire.NewerFeatures(o)...)
		}
	}
	return list
}
