package access

import (
	"fmt"
	"slices"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// checkIdentities completes the identities of a token or a role, and returns an error if one is invalid. It changes only copies,
// because the request belongs to the caller.
func checkIdentities(in wire.ACLIdentities) (out wire.ACLIdentities, err error) {
	for _, s := range in.ServiceIdentities {
		if s == nil {
			continue
		}
		if err := acl.CheckIdentityName(s.ServiceName); err != nil {
			return out, fmt.Errorf("Service identity: %w", err)
		}
		out.ServiceIdentities = append(out.ServiceIdentities, s)
	}
	for _, n := range in.NodeIdentities {
		if n == nil {
			continue
		}
		if err := acl.CheckIdentityName(n.NodeName); err != nil {
			return out, fmt.Errorf("Node identity: %w", err)
		}
		if n.Datacenter == "" {
			return out, fmt.Errorf("Node identity %q is missing the Datacenter field", n.NodeName)
		}
		out.NodeIdentities = append(out.NodeIdentities, n)
	}
	for _, t := range in.TemplatedPolicies {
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
			return out, fmt.Errorf("templated policy %.128q does not exist", t.TemplateName+t.TemplateID)
		case template.HasVariable:
			if err := acl.CheckIdentityName(name); err != nil {
				return out, fmt.Errorf("templated policy %s: %w", template.Name, err)
			}
		case name != "":
			return out, fmt.Errorf("templated policy %s has no variables", template.Name)
		}
		n := *t
		n.TemplateID, n.TemplateName = template.ID, template.Name
		if n.TemplateVariables == nil {
			// Servers of other versions crash on a token whose template has no variables.
			n.TemplateVariables = &wire.ACLTemplateVariables{}
		}
		out.TemplatedPolicies = append(out.TemplatedPolicies, &n)
	}
	return mergeIdentities(out), nil
}

// mergeIdentities merges duplicate identities of a service or a node. The rights stay the same. So does the order, because
// programs compare a stored object with the object that they wrote.
func mergeIdentities(in wire.ACLIdentities) wire.ACLIdentities {
	out := wire.ACLIdentities{TemplatedPolicies: in.TemplatedPolicies}
	indexOf := map[string]int{} // index in out.ServiceIdentities, by service name
	for _, s := range in.ServiceIdentities {
		i, seen := indexOf[s.ServiceName]
		if !seen {
			indexOf[s.ServiceName] = len(out.ServiceIdentities)
			out.ServiceIdentities = append(out.ServiceIdentities, s)
			continue
		}
		var both []string // an empty list means all datacenters
		if other := out.ServiceIdentities[i]; len(s.Datacenters) > 0 && len(other.Datacenters) > 0 {
			both = slices.Concat(s.Datacenters, other.Datacenters)
			slices.Sort(both)
		}
		out.ServiceIdentities[i] = &wire.ACLServiceIdentity{ServiceName: s.ServiceName, Datacenters: slices.Compact(both)}
	}
	nodes := map[wire.ACLNodeIdentity]bool{}
	for _, n := range in.NodeIdentities {
		if !nodes[*n] {
			nodes[*n] = true
			out.NodeIdentities = append(out.NodeIdentities, n)
		}
	}
	return out
}
