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

// This file has the requests with which a Resolver reads a token, its roles and its policies from the servers.

// findGrant reads a token with its roles and policies from the first datacenter that knows the token, and also returns the name of
// that datacenter. It starts with lastDC, the datacenter that knew the token before, because only that datacenter can tell that the
// token was deleted.
func (r *Resolver) findGrant(ctx context.Context, secret, lastDC string) (g *acl.Grant, dc string, err error) {
	datacenters := r.cfg.Ask
	if i := slices.Index(datacenters, lastDC); i > 0 {
		datacenters = slices.Concat(datacenters[i:i+1], datacenters[:i], datacenters[i+1:])
	}
	// notFound is set once a datacenter has answered that it does not know the token. The remaining datacenters then get less time.
	var notFound error
	for _, dc = range datacenters {
		if notFound != nil {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, otherDatacenterTimeout)
			defer cancel()
		}
		err = r.retryUntilAnswered(ctx, func() (err error) { g, err = r.grantFrom(ctx, dc, secret); return err })
		if !errors.Is(err, wire.ErrACLNotFound) {
			break
		}
		notFound = err
	}
	if notFound != nil && !r.isAnswer(ctx, err) {
		err = notFound // the servers that did answer do not know the token
	}
	return g, dc, err
}

// grantFrom reads a token with its roles and policies from one datacenter. If dc has no access control, the error depends on who
// asks:
//   - A client agent of dc gets the error of the servers. callerWithoutACLs then decides about the rights.
//   - A server, or an agent of another datacenter, gets wire.ErrACLNotFound.
func (r *Resolver) grantFrom(ctx context.Context, dc, secret string) (*acl.Grant, error) {
	g, err := r.readGrant(ctx, dc, secret)
	// The token may have lost a policy between the requests of readGrant, so read it once more.
	if errors.Is(err, wire.ErrPermissionDenied) {
		g, err = r.readGrant(ctx, dc, secret)
	}
	isClientOfDC := !r.cfg.Server && dc == r.cfg.Datacenter
	if wire.WithoutACLs(err) && !isClientOfDC {
		return nil, fmt.Errorf("%w: datacenter %s has no access control, and so no tokens; set acl.enabled on its servers",
			wire.ErrACLNotFound, dc)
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
	if read.Token == nil {
		return nil, wire.ErrACLNotFound
	}
	// A local token is valid only in its own datacenter. That may not be dc, because the servers of dc may have forwarded the
	// request to the primary datacenter.
	isForeignLocalToken := read.Token.Local && !wire.SameName(cmp.Or(read.SourceDatacenter, dc), r.cfg.Datacenter)
	if isForeignLocalToken {
		return nil, wire.ErrACLNotFound
	}
	r.learnDefaultPolicy(dc, &read)
	return acl.ReadGrant(ctx, r.cfg.RPC.Call, dc, secret, read.Token)
}

// learnDefaultPolicy stores the default policy in a reply, if it is the policy of this agent's own datacenter. The primary
// datacenter may allow what this datacenter denies. askedDC is the datacenter to which the request went.
func (r *Resolver) learnDefaultPolicy(askedDC string, reply *wire.ACLTokenReadReply) {
	policyDC := cmp.Or(reply.DefaultPolicyOf, reply.SourceDatacenter, askedDC)
	if reply.AgentACLDefaultPolicy == "" || !wire.SameName(policyDC, r.cfg.Datacenter) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.serversPolicy = reply.AgentACLDefaultPolicy
}
