package fsm

import (
	"fmt"
	"slices"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// While a cluster may go back, its log has to mean the same to the release of Consul that was there. That release skips fields
// that it does not know. This file has the requests for which that is not enough: its servers would come to another state,
// or give a token other rights.

// checkRelease returns an error if the cluster may go back to a release that does not understand a request.
func checkRelease(s *state.Store, msg any) error {
	for _, f := range featuresOf(msg) {
		if f.Since != "" && s.FromBefore(f.Since) {
			return fmt.Errorf("%w (%s came with Consul %s)", wire.ErrMayGoBack, f.Name, f.Since)
		}
	}
	return nil
}

// featuresOf returns what a request uses that Consul 1.7 does not have. Copies from the primary datacenter do not count: Consul
// would make them, too.
func featuresOf(msg any) []wire.NewerFeature {
	switch m := msg.(type) {
	case *wire.TxnRequest:
		if slices.ContainsFunc(m.Ops, func(op *wire.TxnOp) bool { return op != nil && op.KV != nil && op.KV.Verb == wire.KVGetOrEmpty }) {
			return []wire.NewerFeature{{Name: "get-or-empty", Since: "1.14"}}
		}
	case *state.ACLTokenSetRequest:
		return featuresIn(m.Tokens, m.FromReplication)
	case *state.ACLRoleSetRequest:
		return featuresIn(m.Roles, m.AllowMissingLinks)
	case *state.ACLAuthMethodSetRequest:
		return featuresIn(m.AuthMethods, false)
	case *state.ACLBindingRuleSetRequest:
		return featuresIn(m.BindingRules, false)
	}
	return nil
}

func featuresIn[T any](objects []*T, copies bool) (list []wire.NewerFeature) {
	for _, o := range objects {
		if o != nil && !copies {
			list = append(list, wire.NewerFeatures(o)...)
		}
	}
	return list
}
