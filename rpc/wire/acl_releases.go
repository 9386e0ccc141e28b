package wire

import "slices"

// Old releases of Consul silently drop the fields of access control that they do not know. That matters while such a server runs, or
// while the cluster may roll back to such a release. This file says which release each of the newer fields needs.

// NewerFeature is something in a request that Consul 1.7 does not have.
type NewerFeature struct {
	Name string
	// Since is the first release of Consul that has the feature. It is "" for a purely descriptive field, because a release
	// without that field gives a token the same rights.
	Since string
}

// NewerFeatures returns what a token, a role, an auth method or a binding rule uses that Consul 1.7 does not have.
func NewerFeatures(object any) (list []NewerFeature) {
	add := func(used bool, name, since string) {
		if used {
			list = append(list, NewerFeature{name, since})
		}
	}
	addIdentities := func(i *ACLIdentities) {
		add(hasSome(i.NodeIdentities), "NodeIdentities", "1.8.1")
		add(hasSome(i.TemplatedPolicies), "TemplatedPolicies", "1.17")
	}
	switch o := object.(type) {
	case *ACLToken:
		add(o.Name != "", "Name", "")
		addIdentities(&o.ACLIdentities)
	case *ACLRole:
		addIdentities(&o.ACLIdentities)
	case *ACLAuthMethod:
		add(o.Type == "jwt" || o.Type == "oidc", "Type "+o.Type, "1.8")
		add(o.DisplayName != "", "DisplayName", "")
		add(o.MaxTokenTTL != 0, "MaxTokenTTL", "1.8")
		add(o.TokenLocality == "global", "TokenLocality", "1.8")
		add(o.TokenNameFormat != "", "TokenNameFormat", "")
	case *ACLBindingRule:
		add(o.BindType == "node", "BindType node", "1.8.1")
		add(o.BindType == "policy" || o.BindType == "templated-policy", "BindType "+o.BindType, "1.17")
	}
	return list
}

func hasSome[T any](list []*T) bool {
	return slices.ContainsFunc(list, func(p *T) bool { return p != nil })
}
