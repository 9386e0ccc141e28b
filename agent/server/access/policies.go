package access

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file has the methods for policies and roles: those with which operators manage them, and those with which any caller reads
// the rights of its own token.

func (e *ACLSystem) policySet(ctx context.Context, req *wire.ACLSetRequest[wire.ACLPolicy], reply *wire.ACLPolicy) error {
	s, p := e.cfg.State(), req.Object
	var old *wire.ACLPolicy
	if p.ID == "" {
		p.ID = call.NewID()
	} else {
		_, old = s.ACLPolicy(nil, p.ID)
		if old == nil {
			return fmt.Errorf("cannot find policy %.64s", p.ID)
		}
		if hasChanged(req, old.Hash) {
			return errChanged
		}
	}
	if old == nil || old.Name != p.Name {
		if err := acl.CheckPolicyName(p.Name); err != nil {
			return fmt.Errorf("Invalid Policy: %w", err)
		}
	}
	if _, sameName := s.ACLPolicyByName(nil, p.Name); sameName != nil && sameName != old {
		return fmt.Errorf("Invalid Policy: A Policy with Name %.128q already exists", p.Name)
	}
	if old != nil && state.BuiltinACL(old.ID) {
		changesRules := p.Rules != old.Rules && p.Rules != ""
		if changesRules || len(p.Datacenters) > 0 {
			return fmt.Errorf("Changing the Rules for the builtin %s policy is not permitted", old.Name)
		}
		p.Rules = old.Rules
	}
	if _, err := acl.Parse(p.Rules); err != nil {
		return err
	}
	p.Hash = nil // the store computes it
	if err := e.apply(ctx, fsm.ACLPolicy, &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{&p}}); err != nil {
		return err
	}
	return policyKind.readBack(e.cfg.State(), p.ID, reply)
}

func (e *ACLSystem) policyDelete(ctx context.Context, req *wire.ACLDeleteRequest[wire.ACLPolicy], reply *wire.ACLDeleteReply) error {
	_, p := e.cfg.State().ACLPolicy(nil, req.ID)
	switch {
	case p == nil:
		return policyKind.errNotFound()
	case state.BuiltinACL(p.ID):
		return fmt.Errorf("Delete operation not permitted on the builtin %s policy", p.Name)
	}
	reply.Deleted = p.Name
	return e.apply(ctx, fsm.ACLPolicyDelete, &state.ACLPolicyDeleteRequest{PolicyIDs: []string{p.ID}})
}

func policyList(s *state.Store, ws state.WatchSet, _ *wire.ACLListRequest,
	reply *wire.ACLListReply[wire.ACLPolicy]) (idx uint64, err error) {
	idx, all := s.ACLPolicies(ws)
	for _, p := range all {
		listed := *p
		listed.Rules = "" // rules may be long, and other datacenters fetch this list after each change
		reply.Objects = append(reply.Objects, &listed)
	}
	return idx, nil
}

func (e *ACLSystem) roleSet(ctx context.Context, req *wire.ACLSetRequest[wire.ACLRole], reply *wire.ACLRole) (err error) {
	s, r := e.cfg.State(), req.Object
	var old *wire.ACLRole
	if r.ID == "" {
		r.ID = call.NewID()
	} else {
		_, old = s.ACLRole(nil, r.ID)
		if old == nil {
			return fmt.Errorf("cannot find role %.64s", r.ID)
		}
		if hasChanged(req, old.Hash) {
			return errChanged
		}
	}
	if err := acl.CheckRoleName(r.Name); err != nil {
		return fmt.Errorf("Invalid Role: %w", err)
	}
	if _, sameName := s.ACLRoleByName(nil, r.Name); sameName != nil && sameName != old {
		return fmt.Errorf("Invalid Role: A Role with Name %.256q already exists", r.Name)
	}
	r.Policies, err = policyKind.resolveLinks(s, r.Policies)
	if err != nil {
		return err
	}
	r.ACLIdentities, err = normalizeIdentities(r.ACLIdentities)
	if err != nil {
		return err
	}
	r.Hash = nil // the store computes it
	if err := e.apply(ctx, fsm.ACLRole, &state.ACLRoleSetRequest{Roles: []*wire.ACLRole{&r}}); err != nil {
		return err
	}
	return roleKind.readBack(e.cfg.State(), r.ID, reply)
}

func (e *ACLSystem) roleDelete(ctx context.Context, req *wire.ACLDeleteRequest[wire.ACLRole], reply *wire.ACLDeleteReply) error {
	_, r := e.cfg.State().ACLRole(nil, req.ID)
	if r == nil {
		return roleKind.errNotFound()
	}
	reply.Deleted = r.Name
	return e.apply(ctx, fsm.ACLRoleDelete, &state.ACLRoleDeleteRequest{RoleIDs: []string{r.ID}})
}

func roleList(s *state.Store, ws state.WatchSet, req *wire.ACLListRequest, reply *wire.ACLListReply[wire.ACLRole]) (idx uint64, err error) {
	idx, reply.Objects = s.ACLRoles(ws, req.Policy)
	return idx, nil
}

// errLinkedGone is the answer for a policy or role that was deleted, or is not replicated yet. The caller then reads the token
// again. If the answer merely omitted the object, a client agent of Consul would deny the token the rights of that object until
// the agent restarts.
var errLinkedGone = fmt.Errorf("%w: a policy or role of the token does not exist", wire.ErrPermissionDenied)

// policyResolve returns the requested policies. Each must belong to the caller's own token t.
func policyResolve(t *wire.ACLToken, s *state.Store, ws state.WatchSet, req *wire.ACLPolicyResolveRequest,
	reply *wire.ACLPolicyResolveReply) (uint64, error) {
	linked := map[string]bool{}
	add := func(links []wire.ACLLink) {
		for _, l := range links {
			linked[l.ID] = true
		}
	}
	add(t.Policies)
	for _, l := range t.Roles {
		if _, r := s.ACLRole(ws, l.ID); r != nil {
			add(r.Policies)
		}
	}
	highestIndex := t.ModifyIndex
	for _, id := range req.PolicyIDs {
		if !linked[id] {
			return 0, wire.ErrPermissionDenied
		}
		idx, p := s.ACLPolicy(ws, id)
		if p == nil {
			return 0, errLinkedGone
		}
		highestIndex = max(highestIndex, idx)
		reply.Policies = append(reply.Policies, p)
	}
	return highestIndex, nil
}

// roleResolve returns the requested roles. Each must belong to the caller's own token t.
func roleResolve(t *wire.ACLToken, s *state.Store, ws state.WatchSet, req *wire.ACLRoleResolveRequest,
	reply *wire.ACLRoleResolveReply) (uint64, error) {
	highestIndex := t.ModifyIndex
	for _, id := range req.RoleIDs {
		if !slices.ContainsFunc(t.Roles, func(l wire.ACLLink) bool { return l.ID == id }) {
			return 0, wire.ErrPermissionDenied
		}
		idx, r := s.ACLRole(ws, id)
		if r == nil {
			return 0, errLinkedGone
		}
		highestIndex = max(highestIndex, idx)
		reply.Roles = append(reply.Roles, s.ACLRoleWithNames(r))
	}
	return highestIndex, nil
}

// resolveMethod returns a method with which any caller may read the policies or roles of its own token.
//
// A datacenter without token replication forwards the request to the primary. While the primary is unreachable, this server
// answers for the tokens that it has cached, from its replicated policies and roles. That matters because client agents of Consul
// forget a token if they get no answer.
func resolveMethod[Req, Reply any, P movableRead[Req], R call.ReadReply[Reply]](e *ACLSystem, name string,
	query func(t *wire.ACLToken, s *state.Store, ws state.WatchSet, req *Req, reply *Reply) (uint64, error)) call.Method {
	m := call.ReadAs[Req, Reply, P, R](e.calls, name, call.InHandler, ifEnabled[Req](e), func(
		_ *call.Asker, s *state.Store, ws state.WatchSet, req *Req, reply *Reply,
	) (uint64, error) {
		_, t := s.ACLTokenBySecret(ws, cmp.Or(P(req).RequestToken(), wire.ACLAnonymousSecret))
		if t == nil {
			return 0, wire.ErrACLNotFound
		}
		return query(t, s, ws, req, reply)
	})
	m = call.Wrap(m, func(ctx context.Context, req *Req, reply *Reply, next call.Func[Req, Reply]) error {
		return next(asAgentLookup(ctx), req, reply)
	})
	m = atHome[Reply, Req, P](e, m, homeForRead(e, homeOfCaller[Req, P](e)))
	if !e.lacksGlobalTokens() || e.cfg.Settings.PrimaryKnown == nil {
		return m
	}
	return call.Wrap(m, func(ctx context.Context, req *Req, reply *Reply, next call.Func[Req, Reply]) error {
		err := next(ctx, req, reply)
		if wire.RefusedByACLs(err) || !e.calls.Here(P(req).RequestDatacenter()) {
			return err
		}
		// PrimaryKnown reads the cache of answers from the primary, and fills it in the background. So it is called even after a success:
		// the token is then in the cache when the primary fails later.
		cached := e.cfg.Settings.PrimaryKnown(P(req).RequestToken())
		if err == nil || cached == nil || len(cached.Policies)+len(cached.Roles) == 0 {
			return err
		}
		// The primary has not answered. Answer from the cached links of the token.
		*reply = *new(Reply)
		idx, err := query(&wire.ACLToken{Policies: cached.Policies, Roles: cached.Roles}, e.cfg.State(), nil, req, reply)
		e.calls.Meta(R(reply).Meta(), idx)
		return err
	})
}

// authorize answers what the caller's own token permits, and by which rule.
func (e *ACLSystem) authorize(ctx context.Context, req *wire.ACLAuthorizeRequest, reply *[]wire.ACLAuthorization) error {
	if !e.Enabled() {
		return wire.ErrACLDisabled
	}
	c, err := e.Caller(ctx, nil, req.Token)
	if err != nil {
		return err
	}
	*reply = make([]wire.ACLAuthorization, 0, len(req.Requests))
	for _, q := range req.Requests {
		res, level := acl.ParseResource(q.Resource), acl.ParseLevel(q.Access)
		if res == 0 {
			return fmt.Errorf("Invalid ACL resource requested: %.64q", q.Resource)
		}
		if level <= acl.Deny {
			return fmt.Errorf("Invalid access level for %s resource: %.64s", res, q.Access)
		}
		rule := c.Rules().Find(res, q.Segment)
		q.Allow, q.Rule, q.Policy = c.Rules().Allow(res, q.Segment, level), rule.String(), rule.Policy
		*reply = append(*reply, q)
	}
	return nil
}
