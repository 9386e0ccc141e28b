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

// feature is something in a request, with the first release of Consul that has it.
type feature struct{ name, since string }

// checkRelease returns an error if the cluster may go back to a release that does not understand a request.
func checkRelease(s *state.Store, msg any) error {
	for _, f := range featuresOf(msg) {
		if s.FromBefore(f.since) {
			return fmt.Errorf("%w (%s came with Consul %s)", wire.ErrMayGoBack, f.name, f.since)
		}
	}
	return nil
}

// featuresOf returns what a request uses that Consul 1.7 does not have. Copies from the primary datacenter do not count: Consul
// would make them, too.
func featuresOf(msg any) (list []feature) {
	add := func(used bool, name, since string) {
		if used {
			list = append(list, feature{name, since})
		}
	}
	identities := func(ids *wire.ACLIdentities) {
		add(len(ids.NodeIdentities) > 0, "NodeIdentities", "1.8.1")
		add(len(ids.TemplatedPolicies) > 0, "TemplatedPolicies", "1.17")
	}
	switch m := msg.(type) {
	case *wire.TxnRequest:
		add(slices.ContainsFunc(m.Ops, func(op *wire.TxnOp) bool { return op != nil && op.KV != nil && op.KV.Verb == wire.KVGetOrEmpty }), "get-or-empty", "1.14")
	case *ACLTokenSetRequest:
		for _, t := range m.Tokens {
			if t != nil && !m.FromReplication {
				identities(&t.ACLIdentities)
			}
		}
	case *ACLRoleSetRequest:
		for _, r := range m.Roles {
			if r != nil && !m.AllowMissingLinks {
				identities(&r.ACLIdentities)
			}
		}
	case *ACLAuthMethodSetRequest:
		for _, a := range m.AuthMethods {
			add(a.Type == "jwt" || a.Type == "oidc", "Type "+a.Type, "1.8")
			add(a.MaxTokenTTL != 0, "MaxTokenTTL", "1.8")
			add(a.TokenLocality == "global", "TokenLocality", "1.8")
		}
	case *ACLBindingRuleSetRequest:
		for _, r := range m.BindingRules {
			add(r.BindType == "node", "BindType node", "1.8.1")
			add(r.BindType == "policy" || r.BindType == "templated-policy", "BindType "+r.BindType, "1.17")
		}
	}
	return list
}
