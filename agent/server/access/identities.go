package access

import (
	"fmt"
	"slices"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// normalizeIdentities validates the identities of a token or a role, merges duplicates, and gives each templated policy both its
// template's ID and name. It changes only copies, because the request belongs to the caller.
func normalizeIdentities(identities wire.ACLIdentities) (result wire.ACLIdentities, err error) {
	for _, s := range identities.ServiceIdentities {
		if s == nil {
			continue
		}
		if err := acl.CheckIdentityName(s.ServiceName); err != nil {
			return result, fmt.Errorf("Service identity: %w", err)
		}
		result.ServiceIdentities = append(result.ServiceIdentities, s)
	}
	for _, n := range identities.NodeIdentities {
		if n == nil {
			continue
		}
		if err := acl.CheckIdentityName(n.NodeName); err != nil {
			return result, fmt.Errorf("Node identity: %w", err)
		}
		if n.Datacenter == "" {
			return result, fmt.Errorf("Node identity %q is missing the Datacenter field", n.NodeName)
		}
		result.NodeIdentities = append(result.NodeIdentities, n)
	}
	for _, t := range identities.TemplatedPolicies {
		if t == nil {
			continue
		}
		template := acl.FindTemplate(t.TemplateName)
		if template == nil && t.TemplateName == "" {
			template = acl.FindTemplate(t.TemplateID)
		}
		name := ""
		if t.TemplateVariables != nil {
			name = t.TemplateVariables.Name
		}
		switch {
		case template == nil:
			return result, fmt.Errorf("templated policy %.128q does not exist", t.TemplateName+t.TemplateID)
		case template.HasVariable:
			if err := acl.CheckIdentityName(name); err != nil {
				return result, fmt.Errorf("templated policy %s: %w", template.Name, err)
			}
		case name != "":
			return result, fmt.Errorf("templated policy %s has no variables", template.Name)
		}
		n := *t
		n.TemplateID, n.TemplateName = template.ID, template.Name
		if n.TemplateVariables == nil {
			// Servers of other versions crash on a token whose template has no variables.
			n.TemplateVariables = &wire.ACLTemplateVariables{}
		}
		result.TemplatedPolicies = append(result.TemplatedPolicies, &n)
	}
	return mergeIdentities(result), nil
}

// mergeIdentities merges duplicate identities of a service or a node. The rights stay the same. So does the order, because
// programs compare a stored object with the object that they wrote.
func mergeIdentities(identities wire.ACLIdentities) wire.ACLIdentities {
	result := wire.ACLIdentities{TemplatedPolicies: identities.TemplatedPolicies}
	indexOf := map[string]int{} // index in result.ServiceIdentities, by service name
	for _, s := range identities.ServiceIdentities {
		i, seen := indexOf[s.ServiceName]
		if !seen {
			indexOf[s.ServiceName] = len(result.ServiceIdentities)
			result.ServiceIdentities = append(result.ServiceIdentities, s)
			continue
		}
		var datacenters []string // an empty list means all datacenters
		if other := result.ServiceIdentities[i]; len(s.Datacenters) > 0 && len(other.Datacenters) > 0 {
			datacenters = slices.Concat(s.Datacenters, other.Datacenters)
			slices.Sort(datacenters)
		}
		result.ServiceIdentities[i] = &wire.ACLServiceIdentity{ServiceName: s.ServiceName, Datacenters: slices.Compact(datacenters)}
	}
	seenNodes := map[wire.ACLNodeIdentity]bool{}
	for _, n := range identities.NodeIdentities {
		if !seenNodes[*n] {
			seenNodes[*n] = true
			result.NodeIdentities = append(result.NodeIdentities, n)
		}
	}
	return result
}
