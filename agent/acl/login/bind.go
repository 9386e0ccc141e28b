package login

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// A binding rule gives rights to the identities that match its selector. Its BindName names the role, policy, service or node,
// and may have variables such as ${value.team}. This file checks such rules, and applies them in a login.

// BindTypes are the kinds of rights that a binding rule can give.
var BindTypes = []string{"service", "role", "node", "policy", "templated-policy"}

// variablePattern matches a variable in a BindName.
var variablePattern = regexp.MustCompile(`\$\{([^}]*)\}`)

// sampleValue stands for the value of an attribute while a rule is checked.
const sampleValue = "a"

// CheckRule returns an error if a binding rule of this method is malformed.
func (m *Method) CheckRule(r *wire.ACLBindingRule) error {
	if err := m.checkRule(r); err != nil {
		return fmt.Errorf("Invalid Binding Rule: %w", err)
	}
	return nil
}

// SelectorWarning returns a warning if a valid selector names a claim that the method does not map. Otherwise it returns "".
func (m *Method) SelectorWarning(selector string) string {
	c, err := m.attributes.check(selector)
	if err != nil || c.unmapped == "" {
		return ""
	}
	subject := "A part of the selector"
	if c.matchesNobody {
		subject = "The selector"
	}
	return fmt.Sprintf("%s matches nobody: %s. Correct the selector, or add the claim to ClaimMappings or ListClaimMappings",
		subject, m.attributes.unknownAttributeError(c.unmapped))
}

func (m *Method) checkRule(r *wire.ACLBindingRule) error {
	switch {
	case !slices.Contains(BindTypes, r.BindType):
		return fmt.Errorf("unknown BindType %.64q: use one of %s", r.BindType, strings.Join(BindTypes, ", "))
	case r.BindName == "":
		return errors.New("no BindName is set")
	case r.BindVars != nil && *r.BindVars != (wire.ACLTemplateVariables{}) && r.BindType != "templated-policy":
		return errors.New("BindVars are only for the BindType templated-policy")
	}
	if _, err := m.attributes.check(r.Selector); err != nil {
		return fmt.Errorf("Selector is invalid: %w", err)
	}
	// Try the rule, to see whether it gives a valid name.
	sample, err := m.sampleIdentity(r)
	if err != nil {
		return err
	}
	return (&Rights{}).add(r, sample, "dc")
}

// sampleIdentity returns an identity that has sampleValue for each variable of a rule. It returns an error if a variable is not an
// attribute of the method with a single value.
func (m *Method) sampleIdentity(r *wire.ACLBindingRule) (*Identity, error) {
	formats := []string{r.BindName}
	if r.BindVars != nil {
		formats = append(formats, r.BindVars.Name)
	}
	groups := map[string]any{}
	for _, format := range formats {
		for _, match := range variablePattern.FindAllStringSubmatch(format, -1) {
			variable, name := match[0], strings.TrimSpace(match[1]) // such as "${value.team}" and "value.team"
			if m.attributes[name] != oneText {
				return nil, fmt.Errorf("%.64q is not a variable of auth method %s: it has %s", variable, m.Name, m.variables())
			}
			group, key, _ := strings.Cut(name, ".")
			if groups[group] == nil {
				groups[group] = map[string]string{}
			}
			groups[group].(map[string]string)[key] = sampleValue
		}
	}
	return &Identity{groups: groups}, nil
}

// variables lists the variables that a BindName can have.
func (m *Method) variables() string {
	var names []string
	for name, k := range m.attributes {
		if k == oneText {
			names = append(names, "${"+name+"}")
		}
	}
	slices.Sort(names)
	return cmp.Or(strings.Join(names, ", "), "none (see ClaimMappings)")
}

// Rights are what a login gives to its token.
type Rights struct {
	wire.ACLIdentities
	Roles, Policies []string // by name; a role or policy of that name need not exist
}

// Rights returns the rights that the binding rules of the method give to an identity, in datacenter dc. The error is a
// *RefusedError if no rule matches, or if a matching rule gives an invalid name. A rule is skipped if the identity has no
// value for one of its variables. A rule with an invalid selector is skipped too, and is passed to onInvalid.
func (m *Method) Rights(id *Identity, rules []*wire.ACLBindingRule, dc string, onInvalid func(*wire.ACLBindingRule, error)) (*Rights, error) {
	rights, matched := &Rights{}, false
	for _, r := range rules {
		ok, err := m.attributes.matches(r.Selector, id)
		if err != nil {
			onInvalid(r, err)
		}
		if !ok {
			continue
		}
		err = rights.add(r, id, dc)
		if errors.Is(err, errNoValue) {
			continue
		}
		if err != nil {
			return nil, &RefusedError{badName, fmt.Sprintf("binding rule %s: %v", r.ID, err)}
		}
		matched = true
	}
	if !matched {
		return nil, &RefusedError{noRule, fmt.Sprintf("no binding rule of auth method %s matches the holder of the credential", m.Name)}
	}
	return rights, nil
}

// errNoValue means that a name has a variable for which the identity has no value.
var errNoValue = errors.New("the identity has no value for a variable")

// add adds the rights that a rule gives to an identity.
func (g *Rights) add(r *wire.ACLBindingRule, id *Identity, dc string) error {
	name, err := id.expand(r.BindName)
	if err != nil {
		return err
	}
	// Names are inserted into ACL rules, so each name must be checked for invalid characters.
	switch r.BindType {
	case "service":
		name = strings.ToLower(name)
		err = acl.CheckIdentityName(name)
		g.ServiceIdentities = append(g.ServiceIdentities, &wire.ACLServiceIdentity{ServiceName: name})
	case "node":
		name = strings.ToLower(name)
		err = acl.CheckIdentityName(name)
		g.NodeIdentities = append(g.NodeIdentities, &wire.ACLNodeIdentity{NodeName: name, Datacenter: dc})
	case "role":
		err = acl.CheckRoleName(name)
		g.Roles = append(g.Roles, name)
	case "policy":
		err = acl.CheckPolicyName(strings.TrimPrefix(name, "builtin/"))
		g.Policies = append(g.Policies, name)
	case "templated-policy":
		return g.addTemplate(acl.FindTemplate(name), r.BindVars, id)
	default:
		return fmt.Errorf("unknown BindType %.64q", r.BindType)
	}
	if err != nil { // err is not returned, because it can quote a claim
		return fmt.Errorf("BindName does not give a valid name of a %s", r.BindType)
	}
	return nil
}

// addTemplate adds the rights of a built-in template. It returns an error if t is nil.
func (g *Rights) addTemplate(t *acl.Template, vars *wire.ACLTemplateVariables, id *Identity) error {
	if t == nil {
		return errors.New("BindName is not the name of a templated policy, such as builtin/service")
	}
	// TemplateVariables is set even if the template has no variables, because servers of other versions crash if it is nil.
	p := &wire.ACLTemplatedPolicy{TemplateID: t.ID, TemplateName: t.Name, TemplateVariables: &wire.ACLTemplateVariables{}}
	hasName := vars != nil && vars.Name != ""
	switch {
	case !t.HasVariable && hasName:
		return fmt.Errorf("the template %s has no variables: remove BindVars", t.Name)
	case t.HasVariable && !hasName:
		return fmt.Errorf("the template %s needs BindVars.Name", t.Name)
	case t.HasVariable:
		name, err := id.expand(vars.Name)
		if err != nil {
			return err
		}
		if acl.CheckIdentityName(strings.ToLower(name)) != nil {
			return errors.New("BindVars.Name does not give a valid name of a service or a node")
		}
		p.TemplateVariables.Name = name
	}
	g.TemplatedPolicies = append(g.TemplatedPolicies, p)
	return nil
}

// TokenName returns the name of a new token for an identity, or "" if the method has no TokenNameFormat or the identity has no
// value for one of its variables.
func (id *Identity) TokenName(m *wire.ACLAuthMethod) string {
	name, err := id.expand(strings.NewReplacer("${auth_method_type}", m.Type, "${auth_method_name}", m.Name).Replace(m.TokenNameFormat))
	if name == "" || err != nil {
		return ""
	}
	return fmt.Sprintf("%s-%d", name, rand.Uint64())
}

// maxInserted limits the bytes that variables add to a name. No valid name is that long. Without the limit, a name
// with many variables could insert a long claim many times.
const maxInserted = 16 << 10

var errLongName = fmt.Errorf("its variables make a name of more than %d bytes", maxInserted)

// expand replaces the variables in a text with the identity's values. It returns errNoValue if a value is missing or empty.
func (id *Identity) expand(text string) (string, error) {
	var err error
	inserted := 0
	text = variablePattern.ReplaceAllStringFunc(text, func(v string) string {
		value, ok := id.value(strings.TrimSpace(v[2 : len(v)-1]))
		if !ok || value == "" {
			err = errNoValue
		}
		inserted += len(value)
		if inserted > maxInserted {
			err = cmp.Or(err, errLongName)
			return ""
		}
		return value
	})
	return text, err
}
