package acl

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/crypto/blake2b"

	"lictor/rpc/wire"
)

// Template is a built-in policy that may have one variable: the name of a service or a node. A token or a role
// can refer to a template, as to a policy.
type Template struct {
	ID          string
	Name        string
	Description string
	// HasVariable is true if the template needs the variable "name".
	HasVariable bool

	rules []Rule // their names may contain namePlaceholder
}

// namePlaceholder stands for the name in the text of a template.
const namePlaceholder = "{{.Name}}"

var (
	readServices = Rule{Resource: Service, Prefix: true, Level: Read}
	readNodes    = Rule{Resource: Node, Prefix: true, Level: Read}
	readAgents   = Rule{Resource: Agent, Prefix: true, Level: Read}

	serviceTemplate = &Template{
		ID: wire.ACLReservedPrefix + "03", Name: wire.ACLServiceTemplate, HasVariable: true,
		Description: "Lets an instance of the service and its sidecar proxy register, and find other services",
		rules: []Rule{
			{Resource: Service, Name: namePlaceholder, Level: Write},
			{Resource: Service, Name: namePlaceholder + "-sidecar-proxy", Level: Write},
			readServices, readNodes,
		},
	}
	nodeTemplate = &Template{
		ID: wire.ACLReservedPrefix + "04", Name: "builtin/node", HasVariable: true,
		Description: "Lets the agent of the node register the node, and find services",
		rules:       []Rule{{Resource: Node, Name: namePlaceholder, Level: Write}, readServices},
	}
	templates = []*Template{
		serviceTemplate,
		nodeTemplate,
		{
			ID: wire.ACLReservedPrefix + "05", Name: "builtin/dns",
			Description: "Lets an agent answer DNS queries for services, nodes and prepared queries",
			rules:       []Rule{readNodes, readServices, {Resource: Query, Prefix: true, Level: Read}},
		},
		{
			ID: wire.ACLReservedPrefix + "06", Name: "builtin/nomad-server",
			Description: "Lets a Nomad server make tokens, and register services",
			rules: []Rule{
				{Resource: ACL, Level: Write}, readAgents, readNodes,
				{Resource: Service, Prefix: true, Level: Write},
			},
		},
		{
			ID: wire.ACLReservedPrefix + "08", Name: "builtin/api-gateway", HasVariable: true,
			Description: "Lets an API gateway register, and read the mesh and its services",
			rules: []Rule{
				{Resource: Mesh, Level: Read}, readNodes, readServices,
				{Resource: Service, Name: namePlaceholder, Level: Write},
			},
		},
		{
			ID: wire.ACLReservedPrefix + "09", Name: "builtin/nomad-client",
			Description: "Lets a Nomad client register services, and read keys for templates",
			rules: []Rule{
				readAgents, readNodes, {Resource: Key, Prefix: true, Level: Read},
				{Resource: Service, Prefix: true, Level: Write},
			},
		},
	}
)

// Templates returns all templates.
func Templates() []*Template { return slices.Clone(templates) }

// FindTemplate returns the template with a name or an ID, or nil if there is none.
func FindTemplate(name string) *Template {
	for _, t := range templates {
		if t.Name == name || t.ID == name {
			return t
		}
	}
	return nil
}

// Schema returns a JSON schema of the variables, or "" if there are none.
func (t *Template) Schema() string {
	if !t.HasVariable {
		return ""
	}
	return `{
	"type": "object",
	"properties": {
		"name": { "type": "string", "minLength": 1 }
	},
	"required": ["name"]
}`
}

// Text returns the rules as they are written in a policy, with {{.Name}} for the variable.
func (t *Template) Text() string { return policyText(t.rules) }

// Rules returns the rules with name in place of the variable. It adds the rule for intentions that each rule for services implies.
func (t *Template) Rules(name string) []Rule {
	var all []Rule
	for _, r := range t.withName(name) {
		all = append(all, r)
		if r.Resource == Service {
			all = append(all, r.intention())
		}
	}
	return all
}

func (t *Template) withName(name string) []Rule {
	rules := slices.Clone(t.rules)
	for i := range rules {
		rules[i].Name = strings.ReplaceAll(rules[i].Name, namePlaceholder, name)
	}
	return rules
}

// Policy returns a synthetic policy with the rules for a name. The policy is not stored. Its ID and name are derived from its
// rules and datacenters.
func (t *Template) Policy(name string, datacenters []string) *wire.ACLPolicy {
	p := &wire.ACLPolicy{
		Description: "Rules of the template " + t.Name,
		Rules:       policyText(t.withName(name)),
		Datacenters: datacenters,
	}
	if t.HasVariable {
		p.Description += fmt.Sprintf(" for %q", name)
	}
	sum := blake2b.Sum256([]byte(p.Rules + strings.Join(datacenters, ",")))
	p.ID = hex.EncodeToString(sum[:16])
	p.Name = "synthetic-policy-" + p.ID
	p.Hash = HashPolicy(p)
	return p
}

// IdentityPolicies returns the rights of identities and templates as policies, to show them.
func IdentityPolicies(ids *wire.ACLIdentities) []*wire.ACLPolicy {
	var policies []*wire.ACLPolicy
	for _, u := range templateUses(ids) {
		policies = append(policies, u.template.Policy(u.name, u.datacenters))
	}
	return policies
}

// templateUse is a template that a token or a role refers to.
type templateUse struct {
	template    *Template
	name        string
	datacenters []string // empty means all
}

// String names the origin of the rules, for explanations.
func (u templateUse) String() string {
	if !u.template.HasVariable {
		return u.template.Name
	}
	return fmt.Sprintf("%s for %q", u.template.Name, u.name)
}

// templateUses returns the templates that the identities stand for. It skips incomplete identities and unknown templates. That is
// safe, because templates only permit and never deny.
func templateUses(ids *wire.ACLIdentities) []templateUse {
	var uses []templateUse
	for _, s := range ids.ServiceIdentities {
		if s != nil && s.ServiceName != "" {
			uses = append(uses, templateUse{serviceTemplate, s.ServiceName, s.Datacenters})
		}
	}
	for _, n := range ids.NodeIdentities {
		if n != nil && n.NodeName != "" && n.Datacenter != "" {
			uses = append(uses, templateUse{nodeTemplate, n.NodeName, []string{n.Datacenter}})
		}
	}
	for _, p := range ids.TemplatedPolicies {
		if p == nil {
			continue
		}
		u := templateUse{template: cmp.Or(FindTemplate(p.TemplateName), FindTemplate(p.TemplateID)), datacenters: p.Datacenters}
		if p.TemplateVariables != nil {
			u.name = p.TemplateVariables.Name
		}
		if u.template == nil {
			continue
		}
		if u.name != "" || !u.template.HasVariable {
			uses = append(uses, u)
		}
	}
	return uses
}

// ManagementRules and ReadOnlyRules are the texts of the built-in policies. They are the same,
// byte for byte, as in Consul, so that their hashes are the same, too.
var (
	ManagementRules = policyText(everything(Write))
	ReadOnlyRules   = policyText(everything(Read))
)

// everything returns a rule for each resource.
func everything(l Level) []Rule {
	var rules []Rule
	for _, r := range []Resource{ACL, Agent, Event, Key, Keyring, Node, Operator, Mesh, Peering, Query, Service, Intention, Session} {
		rules = append(rules, Rule{Resource: r, Prefix: r.Named(), Level: l})
	}
	return rules
}

// policyText returns rules as they are written in a policy. A rule for intentions must follow the
// one for the services with the same name.
func policyText(rules []Rule) string {
	var b strings.Builder
	for i, r := range rules {
		switch {
		case !r.Resource.Named():
			fmt.Fprintf(&b, "\n%s = %q", r.Resource, r.Level)
			continue
		case r.Resource == Intention:
			continue // written with the services
		case r.Prefix:
			fmt.Fprintf(&b, "\n%s_prefix %s {\n", r.Resource, quote(r.Name))
		default:
			fmt.Fprintf(&b, "\n%s %s {\n", r.Resource, quote(r.Name))
		}
		fmt.Fprintf(&b, "\tpolicy = %q\n", r.Level)
		if i+1 < len(rules) && rules[i+1].Resource == Intention {
			fmt.Fprintf(&b, "\tintentions = %q\n", rules[i+1].Level)
		}
		b.WriteString("}")
	}
	return b.String()
}
