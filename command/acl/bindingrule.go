package acl

import (
	"cmp"
	"flag"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/agent/acl/login"
	"lictor/command/cli"
	"lictor/rpc/wire"
)

func aclBindingRules() *aclKind[api.ACLBindingRule, *api.ACLBindingRule] {
	return &aclKind[api.ACLBindingRule, *api.ACLBindingRule]{
		subcommand: "binding-rule", noun: "a binding rule",
		idFlag: "id",
		id:     func(r *api.ACLBindingRule) string { return r.ID },
		create: (*api.ACL).BindingRuleCreate, update: (*api.ACL).BindingRuleUpdate, read: (*api.ACL).BindingRuleRead,
		remove: (*api.ACL).BindingRuleDelete,
		list:   listBindingRules(new("")),
		defineList: func(fs *flag.FlagSet) aclList[*api.ACLBindingRule] {
			return listBindingRules(fs.String("method", "", "List only the rules of the auth method with this `name`."))
		},
		define: defineBindingRule, required: []string{"method", "bind-name"},
		fixedFields: func(r *api.ACLBindingRule) *api.ACLBindingRule {
			return &api.ACLBindingRule{ID: r.ID, AuthMethod: r.AuthMethod}
		},
		warn: warnOfUnmappedClaims, describe: describeBindingRule, heading: "ID",
		about:   "A binding rule decides which permissions people and programs get when they log in with an auth method.",
		example: "-method=ci -bind-type=service -bind-name='ci-${value.project}' -selector='value.ref==main'",
		values:  complete.Flags{"-bind-type": complete.PredictSet("service", "node", "role", "policy", "templated-policy")},
	}
}

func listBindingRules(method *string) aclList[*api.ACLBindingRule] {
	return func(a *api.ACL, q *api.QueryOptions) ([]*api.ACLBindingRule, *api.QueryMeta, error) {
		return a.BindingRuleList(*method, q)
	}
}

func defineBindingRule(fs *flag.FlagSet, action aclAction) aclChange[api.ACLBindingRule] {
	method := new(string)
	if action == forCreate {
		method = fs.String("method", "", "`name` of the auth method.")
	}
	description := fs.String("description", "", "Free-form `text` that describes the rule.")
	selector := fs.String("selector", "", "Apply the rule only to logins that match this `expression`, such as value.ref==main.")
	kind := fs.String("bind-type", string(api.BindingRuleBindTypeService),
		"What a login is granted: a `service` or node identity, a role, a policy, or a templated-policy.")
	name := fs.String("bind-name", "", "`name` of the identity, role or policy to grant. It can contain login attributes, "+
		"such as ${value.project}.")
	var vars cli.ListFlag
	fs.Var(&vars, "bind-vars", "A variable for the template, as `name:value`. The value can contain login attributes.")
	return func(in *cli.Invocation, r *api.ACLBindingRule) (err error) {
		r.AuthMethod = cmp.Or(*method, r.AuthMethod)
		// A rule without a type, such as a new one, gets the default of -bind-type.
		if r.BindType == "" || in.Given("bind-type") {
			r.BindType = api.BindingRuleBindType(*kind)
		}
		r.BindName = cmp.Or(*name, r.BindName)
		cli.SetIfGiven(in, "description", &r.Description, *description)
		cli.SetIfGiven(in, "selector", &r.Selector, *selector)
		if in.Given("bind-vars") {
			r.BindVars, err = templateVariables(vars)
		}
		return err
	}
}

// warnOfUnmappedClaims shows the warning that the leader logs for a rule. It ignores errors, because the rule is saved already.
func warnOfUnmappedClaims(in *cli.Invocation, r *api.ACLBindingRule) {
	if r.Selector == "" {
		return
	}
	stored, _, err := in.API().ACL().AuthMethodRead(r.AuthMethod, nil)
	if err != nil || stored == nil {
		return
	}
	method, err := login.New(&wire.ACLAuthMethod{Name: stored.Name, Type: stored.Type, Config: stored.Config})
	if err != nil {
		return
	}
	if warning := method.SelectorWarning(r.Selector); warning != "" {
		in.UI.Warn(warning + ".")
	}
}

func describeBindingRule(d *description, r *api.ACLBindingRule) {
	d.width = 14
	d.row("ID", r.ID)
	d.row("AuthMethod", r.AuthMethod)
	d.row("Description", r.Description)
	d.row("BindType", string(r.BindType))
	d.row("BindName", r.BindName)
	if r.BindVars != nil && r.BindVars.Name != "" {
		d.row("BindVars", "name:"+r.BindVars.Name)
	}
	d.row("Selector", r.Selector)
	d.metadata(nil, r.CreateIndex, r.ModifyIndex)
}
