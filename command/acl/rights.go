package acl

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/hcl"

	"lictor/command/cli"
	"lictor/internal/text/textfile"
)

// Tokens and roles get their rights from policies, roles, service identities, node identities and templated policies. This
// file has the flags that name these, and merges them into the rights that a token or a role already has.

// aclRights are the rights of a token or a role, which have the same fields. A role has no roles.
type aclRights struct {
	policies, roles []*api.ACLLink
	services        []*api.ACLServiceIdentity
	nodes           []*api.ACLNodeIdentity
	templates       []*api.ACLTemplatedPolicy
}

func tokenRights(t *api.ACLToken) aclRights {
	return aclRights{dropNil(t.Policies), dropNil(t.Roles), dropNil(t.ServiceIdentities),
		dropNil(t.NodeIdentities), dropNil(t.TemplatedPolicies)}
}

func roleRights(r *api.ACLRole) aclRights {
	return aclRights{dropNil(r.Policies), nil, dropNil(r.ServiceIdentities), dropNil(r.NodeIdentities), dropNil(r.TemplatedPolicies)}
}

// dropNil returns a copy of list without its nil items.
func dropNil[T any](list []*T) []*T {
	return slices.DeleteFunc(slices.Clone(list), func(v *T) bool { return v == nil })
}

func (r aclRights) empty() bool {
	return len(r.policies)+len(r.roles)+len(r.services)+len(r.nodes)+len(r.templates) == 0
}

func (r aclRights) giveTo(t *api.ACLToken) {
	t.Policies, t.Roles, t.ServiceIdentities, t.NodeIdentities, t.TemplatedPolicies = r.policies, r.roles, r.services, r.nodes, r.templates
}

// mergeMode says what new rights do to the existing rights of the same kind, such as policies.
type mergeMode int

const (
	keepExisting mergeMode = iota
	replaceExisting
)

// with returns r plus the rights of other that r lacks. With replaceExisting, each kind of right that other has replaces all rights of
// that kind in r.
func (r aclRights) with(other aclRights, mode mergeMode) aclRights {
	r.policies = mergeItems(r.policies, other.policies, mode, sameLink)
	r.roles = mergeItems(r.roles, other.roles, mode, sameLink)
	r.services = mergeItems(r.services, other.services, mode, func(a, b *api.ACLServiceIdentity) bool {
		return a.ServiceName == b.ServiceName && slices.Equal(a.Datacenters, b.Datacenters)
	})
	r.nodes = mergeItems(r.nodes, other.nodes, mode, func(a, b *api.ACLNodeIdentity) bool { return *a == *b })
	r.templates = mergeItems(r.templates, other.templates, mode, func(a, b *api.ACLTemplatedPolicy) bool {
		return a.TemplateName == b.TemplateName && nameVariable(a) == nameVariable(b) && slices.Equal(a.Datacenters, b.Datacenters)
	})
	return r
}

// mergeItems appends the items of additions that list lacks. With replaceExisting, the old items are dropped first, unless
// additions is empty.
func mergeItems[T any](list, additions []T, mode mergeMode, same func(a, b T) bool) []T {
	if mode == replaceExisting && len(additions) > 0 {
		list = nil
	}
	for _, v := range additions {
		if !slices.ContainsFunc(list, func(old T) bool { return same(old, v) }) {
			list = append(list, v)
		}
	}
	return list
}

func sameLink(a, b *api.ACLLink) bool {
	sameID := a.ID != "" && a.ID == b.ID
	sameName := a.Name != "" && a.Name == b.Name
	return sameID || sameName
}

// nameVariable returns the value of "name", the only variable that templates have, or "" if it is not set.
func nameVariable(t *api.ACLTemplatedPolicy) string {
	if t.TemplateVariables == nil {
		return ""
	}
	return t.TemplateVariables.Name
}

// rightsFlags are flags that give rights to a token or a role.
type rightsFlags struct {
	policyIDs, policyNames, roleIDs, roleNames cli.ListFlag
	services, nodes                            cli.ListFlag
	template, templateFile                     string
}

// rightsHolder is the kind of object that gets rights. Only a token can have roles.
type rightsHolder int

const (
	ofToken rightsHolder = iota
	ofRole
)

// register registers the flags. prefix begins their names, such as "append-", and templatePrefix begins the names of the flags for
// templates. helpStart begins each help text, such as "Give the token".
func (f *rightsFlags) register(fs *flag.FlagSet, holder rightsHolder, prefix, templatePrefix, helpStart string) {
	repeatHelp := " May be given several times."
	fs.Var(&f.policyIDs, prefix+"policy-id", helpStart+" the policy with this `ID`. A unique prefix is enough."+repeatHelp)
	fs.Var(&f.policyNames, prefix+"policy-name", helpStart+" the policy with this `name`."+repeatHelp)
	if holder == ofToken {
		fs.Var(&f.roleIDs, prefix+"role-id", helpStart+" the role with this `ID`. A unique prefix is enough."+repeatHelp)
		fs.Var(&f.roleNames, prefix+"role-name", helpStart+" the role with this `name`."+repeatHelp)
	}
	fs.Var(&f.services, prefix+"service-identity",
		helpStart+" the permissions that a `service` needs: NAME, or NAME:DC1,DC2 for specific datacenters."+repeatHelp)
	fs.Var(&f.nodes, prefix+"node-identity", helpStart+" the permissions that the agent on a `node` needs: NODE:DATACENTER."+repeatHelp)
	f.registerTemplates(fs, templatePrefix, helpStart)
}

// registerTemplates is the part of register for templates.
func (f *rightsFlags) registerTemplates(fs *flag.FlagSet, prefix, helpStart string) {
	fs.StringVar(&f.template, prefix+"templated-policy", "",
		helpStart+" the permissions of the template with this `name`, such as builtin/dns. See also -var.")
	fs.StringVar(&f.templateFile, prefix+"templated-policy-file", "", helpStart+" the permissions of the templates in this `file`.")
}

// registerVar registers the flag for the variables of templates.
func registerVar(fs *flag.FlagSet) *cli.ListFlag {
	vars := &cli.ListFlag{}
	fs.Var(vars, "var", "A variable for the template, as `name:value`.")
	return vars
}

// rightsFrom returns one aclRights for each set of flags. vars are the values of -var.
func rightsFrom(in *cli.Invocation, vars []string, flags ...*rightsFlags) ([]aclRights, error) {
	var all []aclRights
	namesTemplate := false
	for _, f := range flags {
		r, err := f.rights(in, vars)
		if err != nil {
			return nil, err
		}
		all = append(all, r)
		namesTemplate = namesTemplate || f.template != ""
	}
	if len(vars) > 0 && !namesTemplate {
		return nil, errors.New("-var sets a template variable: specify the template's name too")
	}
	return all, nil
}

// rights returns the rights that the flags give. It looks up IDs that are not complete.
func (f *rightsFlags) rights(in *cli.Invocation, vars []string) (r aclRights, err error) {
	if r.policies, err = aclPolicies().links(in, f.policyIDs, f.policyNames); err != nil {
		return r, err
	}
	if r.roles, err = aclRoles().links(in, f.roleIDs, f.roleNames); err != nil {
		return r, err
	}
	for _, s := range f.services {
		name, dcs, limited := strings.Cut(s, ":")
		lacksDatacenters := limited && dcs == ""
		if name == "" || lacksDatacenters {
			return r, fmt.Errorf("-service-identity must be NAME or NAME:DC1,DC2, not %q", s)
		}
		id := &api.ACLServiceIdentity{ServiceName: name}
		if limited {
			id.Datacenters = strings.Split(dcs, ",")
		}
		r.services = append(r.services, id)
	}
	for _, n := range f.nodes {
		name, dc, _ := strings.Cut(n, ":")
		if name == "" || dc == "" || strings.Contains(dc, ":") {
			return r, fmt.Errorf("-node-identity must be NODE:DATACENTER, not %q", n)
		}
		r.nodes = append(r.nodes, &api.ACLNodeIdentity{NodeName: name, Datacenter: dc})
	}
	r.templates, err = templatesFrom(f.template, f.templateFile, vars)
	return r, err
}

// links returns links to the objects with these IDs and names.
func (k *aclKind[T, E]) links(in *cli.Invocation, ids, names []string) (links []*api.ACLLink, err error) {
	for _, id := range ids {
		if id, err = k.fullID(in, id); err != nil {
			return nil, err
		}
		links = append(links, &api.ACLLink{ID: id})
	}
	for _, name := range names {
		links = append(links, &api.ACLLink{Name: name})
	}
	return links, nil
}

// templatesFrom returns the template with the given name, or the templates in the given file.
func templatesFrom(name, file string, vars []string) ([]*api.ACLTemplatedPolicy, error) {
	switch {
	case name != "" && file != "":
		return nil, errors.New("Specify either a template name or a file, not both")
	case file != "":
		return readTemplates(file)
	case name == "":
		return nil, nil
	}
	v, err := templateVariables(vars)
	return []*api.ACLTemplatedPolicy{{TemplateName: name, TemplateVariables: v}}, err
}

// templateVariables reads the values of -var. It returns nil if there are none.
func templateVariables(vars []string) (*api.ACLTemplatedPolicyVariables, error) {
	if len(vars) == 0 {
		return nil, nil
	}
	v := &api.ACLTemplatedPolicyVariables{}
	for _, text := range vars {
		name, value, ok := strings.Cut(text, ":")
		if !ok || !strings.EqualFold(name, "name") {
			return nil, fmt.Errorf("%q is not a template variable. The only variable is name, as in name:web", text)
		}
		v.Name = value
	}
	return v, nil
}

// readTemplates reads a file with one or more templates and their variables, in HCL or JSON:
//
//	TemplatedPolicy "builtin/service" { Name = "web" }
func readTemplates(path string) ([]*api.ACLTemplatedPolicy, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("Failed to read the templates: %w", err)
	}
	var file struct {
		TemplatedPolicy []struct {
			Template    string `hcl:",key"`
			Name        string
			Datacenters []string
		}
	}
	err = textfile.Parse(path, b, func(text []byte) error {
		mistake, format := textfile.HCLMistake, "HCL"
		if textfile.IsJSON(text) {
			mistake, format = textfile.JSONMistake, "JSON"
		}
		if m := mistake(text); m != nil {
			return m.In(path, format)
		}
		return hcl.Unmarshal(text, &file)
	})
	if err != nil && !errors.Is(err, textfile.ErrEmpty) {
		return nil, fmt.Errorf("Failed to read the templates in %s: %w", path, err)
	}
	var all []*api.ACLTemplatedPolicy
	for _, t := range file.TemplatedPolicy {
		tp := &api.ACLTemplatedPolicy{TemplateName: t.Template, Datacenters: t.Datacenters}
		if t.Name != "" {
			tp.TemplateVariables = &api.ACLTemplatedPolicyVariables{Name: t.Name}
		}
		all = append(all, tp)
	}
	if len(all) == 0 {
		return nil, fmt.Errorf(`%s contains no templates. It should look like this: TemplatedPolicy "builtin/service" { Name = "web" }`, path)
	}
	return all, nil
}
