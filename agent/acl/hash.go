package acl

import (
	"strings"

	"golang.org/x/crypto/blake2b"

	"lictor/rpc/wire"
)

// Tokens, policies and roles have a field Hash, which replication between datacenters compares to find the objects that have
// changed.

// HashToken returns the Hash field of a token. Secondary datacenters replicate an object again if its hash changes. The secret is
// not part of the hash.
func HashToken(t *wire.ACLToken) []byte {
	locality := "global"
	if t.Local {
		locality = "local"
	}
	return hashOf(t.Description, t.Type, t.Rules, locality, joinLinkIDs(t.Policies), joinLinkIDs(t.Roles), identityText(&t.ACLIdentities))
}

// HashRenewedToken is HashToken for a token whose expiry was extended. A secondary datacenter of Consul copies the new
// expiry only if the hash changes.
func HashRenewedToken(t *wire.ACLToken) []byte {
	if t.ExpirationTime == nil {
		return HashToken(t)
	}
	return hashOf(string(HashToken(t)), t.ExpirationTime.UTC().String())
}

// HashPolicy returns the Hash field of a policy.
func HashPolicy(p *wire.ACLPolicy) []byte {
	return hashOf(p.Name, p.Description, p.Rules, strings.Join(p.Datacenters, ""))
}

// HashRole returns the Hash field of a role.
func HashRole(r *wire.ACLRole) []byte {
	return hashOf(r.Name, r.Description, joinLinkIDs(r.Policies), identityText(&r.ACLIdentities))
}

// hashOf returns the hash of the texts, joined without a separator as Consul does.
func hashOf(texts ...string) []byte {
	sum := blake2b.Sum256([]byte(strings.Join(texts, "")))
	return sum[:]
}

func joinLinkIDs(links []wire.ACLLink) string {
	var b strings.Builder
	for _, l := range links {
		b.WriteString(l.ID)
	}
	return b.String()
}

// identityText returns the identities as input for a hash. It skips nil entries, which the store drops.
func identityText(ids *wire.ACLIdentities) string {
	var texts []string
	for _, s := range ids.ServiceIdentities {
		if s != nil {
			texts = append(append(texts, s.ServiceName), s.Datacenters...)
		}
	}
	for _, n := range ids.NodeIdentities {
		if n != nil {
			texts = append(texts, n.NodeName, n.Datacenter)
		}
	}
	for _, p := range ids.TemplatedPolicies {
		if p == nil {
			continue
		}
		texts = append(texts, p.TemplateID, p.TemplateName)
		if p.TemplateVariables != nil {
			texts = append(texts, p.TemplateVariables.Name)
		}
		texts = append(texts, p.Datacenters...)
	}
	return strings.Join(texts, "")
}
