package acl

import (
	"context"
	"fmt"
	"slices"

	"lictor/rpc/wire"
)

// AskServers returns an error unless the servers of a datacenter grant a token a permission. It is for an agent that has less
// access control than these servers, and so must not decide alone. The function call sends a request to the servers.
func AskServers(ctx context.Context, call func(ctx context.Context, method string, args, reply any) error,
	datacenter, token string, res Resource, level Level) error {
	question := wire.ACLAuthorization{Resource: res.String(), Access: level.String()}
	req := &wire.ACLAuthorizeRequest{Datacenter: datacenter, Requests: []wire.ACLAuthorization{question}}
	req.Token, req.AllowStale = token, true
	var reply []wire.ACLAuthorization
	if err := call(ctx, wire.MethodACLAuthorize, req, &reply); err != nil {
		return fmt.Errorf("the servers of %s have more access control than this agent, and have not confirmed the token: %w",
			datacenter, err)
	}
	if len(reply) != 1 || !reply[0].Allow {
		return fmt.Errorf("%w: the servers of %s have more access control than this agent, and the token lacks permission '%s:%s' there",
			wire.ErrPermissionDenied, datacenter, res, level)
	}
	return nil
}

// ReadGrant asks the servers of dc for the roles and policies of a token. secret is the secret of that token.
func ReadGrant(ctx context.Context, call func(ctx context.Context, method string, args, reply any) error, dc, secret string,
	token *wire.ACLToken) (*Grant, error) {
	options := wire.QueryOptions{Token: secret, AllowStale: true}
	g := &Grant{Token: token}
	ids := linkIDs(token.Policies)
	if len(token.Roles) > 0 {
		var roles wire.ACLRoleResolveReply
		req := &wire.ACLRoleResolveRequest{RoleIDs: linkIDs(token.Roles), Datacenter: dc, QueryOptions: options}
		if err := call(ctx, wire.MethodACLRoleResolve, req, &roles); err != nil {
			return nil, err
		}
		for _, role := range roles.Roles {
			if role != nil {
				g.Roles = append(g.Roles, role)
				ids = append(ids, linkIDs(role.Policies)...)
			}
		}
	}
	if len(ids) == 0 {
		return g, nil
	}
	slices.Sort(ids)
	var policies wire.ACLPolicyResolveReply
	resolve := &wire.ACLPolicyResolveRequest{PolicyIDs: slices.Compact(ids), Datacenter: dc, QueryOptions: options}
	if err := call(ctx, wire.MethodACLPolicyResolve, resolve, &policies); err != nil {
		return nil, err
	}
	for _, p := range policies.Policies {
		if p != nil {
			g.Policies = append(g.Policies, p)
		}
	}
	return g, nil
}

// linkIDs returns the IDs of links.
func linkIDs(links []wire.ACLLink) []string {
	ids := make([]string, len(links))
	for i, l := range links {
		ids[i] = l.ID
	}
	return ids
}
