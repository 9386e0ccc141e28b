package acl

import (
	"cmp"
	"slices"

	"lictor/rpc/wire"
)

// Grant is a token with its roles and policies. Together they say what the holder of the token may do.
type Grant struct {
	Token    *wire.ACLToken
	Roles    []*wire.ACLRole   // roles of the token; roles that do not exist are left out
	Policies []*wire.ACLPolicy // policies of the token and of its roles; may have duplicates
	Missing  []string          // IDs of the roles and policies that do not exist; only servers set it
	// Shared has the rules that were compiled for other tokens. It may be nil.
	Shared *Shared
}

// Merge returns the rights of the token in datacenter dc. It leaves out policies and identities that are limited to other
// datacenters. fallback is the default policy: Write permits, and every other level denies.
//
// It returns an error if a policy cannot be parsed: without that policy, the token might have more rights than it should.
func (g *Grant) Merge(dc string, fallback Level) (*Rules, error) {
	shared := cmp.Or(g.Shared, &Shared{})
	var policies []*compiled
	seen := map[string]bool{}
	for _, p := range g.Policies {
		isDuplicate := p.ID != "" && seen[p.ID]
		if !validIn(p.Datacenters, dc) || isDuplicate {
			continue
		}
		seen[p.ID] = true
		c, err := shared.policy(p)
		if err != nil {
			return nil, err
		}
		policies = append(policies, c)
	}
	if g.Token != nil && g.Token.Legacy() {
		c, err := shared.legacy(g.Token)
		if err != nil {
			return nil, err
		}
		policies = append(policies, c)
	}
	for _, u := range g.templateUses() {
		if validIn(u.datacenters, dc) {
			policies = append(policies, shared.template(u))
		}
	}
	return shared.merge(fallback, policies), nil
}

// Datacenters returns the sorted names of the datacenters to which a policy or an identity of the grant is limited.
func (g *Grant) Datacenters() []string {
	var names []string
	for _, p := range g.Policies {
		names = append(names, p.Datacenters...)
	}
	for _, u := range g.templateUses() {
		names = append(names, u.datacenters...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// templateUses returns the templates that the identities of the token and of its roles stand for.
func (g *Grant) templateUses() (uses []templateUse) {
	if g.Token != nil {
		uses = templateUses(&g.Token.ACLIdentities)
	}
	for _, r := range g.Roles {
		uses = append(uses, templateUses(&r.ACLIdentities)...)
	}
	return uses
}

// validIn reports whether a policy or identity with this list of datacenters applies in dc. An empty list means all.
func validIn(datacenters []string, dc string) bool {
	return len(datacenters) == 0 || slices.Contains(datacenters, dc)
}
