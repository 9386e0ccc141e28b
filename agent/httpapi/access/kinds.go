package access

import (
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

// This file says how policies, roles, auth methods and binding rules look in the API.

func unchanged[T any](object *T) any { return object }

// Policies returns the handlers for policies.
func (a *API) Policies() *Objects[wire.ACLPolicy] {
	return &Objects[wire.ACLPolicy]{
		servers: a.Servers, name: "policy", typeName: "Policy",
		rpc:         objectMethods{wire.MethodACLPolicyList, wire.MethodACLPolicyRead, wire.MethodACLPolicySet, wire.MethodACLPolicyDelete},
		id:          func(p *wire.ACLPolicy) *string { return &p.ID },
		errCreateID: "Cannot specify the ID when creating a new policy",
		asAnswer:    unchanged[wire.ACLPolicy],
	}
}

// Roles returns the handlers for roles.
func (a *API) Roles() *Objects[wire.ACLRole] {
	return &Objects[wire.ACLRole]{
		servers: a.Servers, name: "role", typeName: "Role",
		rpc:         objectMethods{wire.MethodACLRoleList, wire.MethodACLRoleRead, wire.MethodACLRoleSet, wire.MethodACLRoleDelete},
		id:          func(r *wire.ACLRole) *string { return &r.ID },
		errCreateID: idMismatchText("Role"),
		asAnswer:    unchanged[wire.ACLRole],
	}
}

// BindingRules returns the handlers for binding rules.
func (a *API) BindingRules() *Objects[wire.ACLBindingRule] {
	return &Objects[wire.ACLBindingRule]{
		servers: a.Servers, name: "binding rule", typeName: "BindingRule",
		rpc: objectMethods{
			wire.MethodACLBindingRuleList, wire.MethodACLBindingRuleRead, wire.MethodACLBindingRuleSet, wire.MethodACLBindingRuleDelete,
		},
		id:          func(r *wire.ACLBindingRule) *string { return &r.ID },
		errCreateID: idMismatchText("BindingRule"),
		asAnswer:    unchanged[wire.ACLBindingRule],
	}
}

// AuthMethods returns the handlers for auth methods.
func (a *API) AuthMethods() *Objects[wire.ACLAuthMethod] {
	return &Objects[wire.ACLAuthMethod]{
		servers: a.Servers, name: "auth method", typeName: "AuthMethod",
		rpc: objectMethods{
			wire.MethodACLAuthMethodList, wire.MethodACLAuthMethodRead, wire.MethodACLAuthMethodSet, wire.MethodACLAuthMethodDelete,
		},
		id:       func(m *wire.ACLAuthMethod) *string { return &m.Name },
		asAnswer: apijson.AuthMethod,
	}
}
