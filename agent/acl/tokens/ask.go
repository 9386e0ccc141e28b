package tokens

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// grant reads a token with its roles and policies, from the first datacenter that knows it. It
// returns the name of that datacenter, too. It asks the one that knew the token the last time first:
// only that one can tell that the token was deleted.
func (r *Resolver) grant(ctx context.Context, secret, last string) (g *acl.Grant, from string, err error) {
	ask := r.cfg.Ask
	if i := slices.Index(ask, last); i > 0 {
		ask = slices.Concat(ask[i:i+1], ask[:i], ask[i+1:])
	}
	var unknown error
	for _, from = range ask {
		if unknown != nil {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, elsewhereWait)
			defer cancel()
		}
		err = r.askPatiently(ctx, func() (err error) { g, err = r.grantFrom(ctx, from, secret); return err })
		if !errors.Is(err, wire.ErrACLNotFound) {
			break
		}
		unknown = err
	}
	if unknown != nil && !r.isAnswer(ctx, err) {
		err = unknown // the servers that answer do not know the token
	}
	return g, from, err
}

// grantFrom asks one datacenter. A client agent permits everything if the servers of its own datacenter have no
// access control. If those of another one have none, that datacenter has no tokens, and decides nothing here.
func (r *Resolver) grantFrom(ctx context.Context, dc, secret string) (*acl.Grant, error) {
	g, err := r.readGrant(ctx, dc, secret)
	if errors.Is(err, wire.ErrPermissionDenied) { // the token has lost a policy since it was read
		g, err = r.readGrant(ctx, dc, secret)
	}
	if wire.WithoutACLs(err) && (r.cfg.Server || dc != r.cfg.Datacenter) {
		return nil, fmt.Errorf("%w: datacenter %s has no access control, and so no tokens; set acl.enabled on its servers", wire.ErrACLNotFound, dc)
	}
	return g, err
}

func (r *Resolver) readGrant(ctx context.Context, dc, secret string) (*acl.Grant, error) {
	options := wire.QueryOptions{Token: secret, AllowStale: true}
	var read wire.ACLTokenReadReply
	req := &wire.ACLTokenReadRequest{TokenID: secret, TokenIDType: "secret", Datacenter: dc, QueryOptions: options}
	if err := r.cfg.RPC.Call(ctx, wire.MethodACLTokenRead, req, &read); err != nil {
		return nil, err
	}
	// The servers of dc may have sent the question on to the primary datacenter.
	if read.Token == nil || read.Token.Local && !wire.SameName(cmp.Or(read.SourceDatacenter, dc), r.cfg.Datacenter) {
		return nil, wire.ErrACLNotFound
	}
	if p := read.AgentACLDefaultPolicy; p != "" {
		r.mu.Lock()
		r.serversPolicy = p
		r.mu.Unlock()
	}
	g := &acl.Grant{Token: read.Token}
	ids := linked(read.Token.Policies)
	if len(read.Token.Roles) > 0 {
		var roles wire.ACLRoleResolveReply
		req := &wire.ACLRoleResolveRequest{RoleIDs: linked(read.Token.Roles), Datacenter: dc, QueryOptions: options}
		if err := r.cfg.RPC.Call(ctx, wire.MethodACLRoleResolve, req, &roles); err != nil {
			return nil, err
		}
		for _, role := range roles.Roles {
			if role != nil {
				g.Roles = append(g.Roles, role)
				ids = append(ids, linked(role.Policies)...)
			}
		}
	}
	if len(ids) == 0 {
		return g, nil
	}
	slices.Sort(ids)
	var policies wire.ACLPolicyResolveReply
	resolve := &wire.ACLPolicyResolveRequest{PolicyIDs: slices.Compact(ids), Datacenter: dc, QueryOptions: options}
	if err := r.cfg.RPC.Call(ctx, wire.MethodACLPolicyResolve, resolve, &policies); err != nil {
		return nil, err
	}
	for _, p := range policies.Policies {
		if p != nil {
			g.Policies = append(g.Policies, p)
		}
	}
	return g, nil
}

// linked returns the IDs of links.
func linked(links []wire.ACLLink) []string {
	ids := make([]string, len(links))
	for i, l := range links {
		ids[i] = l.ID
	}
	return ids
}
