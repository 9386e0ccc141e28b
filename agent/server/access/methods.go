package access

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/go-uuid"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// manyIDs limits the size of a request with IDs. A new secondary datacenter of Consul asks for all objects at once.
const manyIDs = rpc.AnyBody

func (e *Control) methods() []call.Method {
	return []call.Method{
		call.Routed(e.calls, wire.MethodACLBootstrapTokens, call.Free, ifEnabled[wire.ACLBootstrapRequest](e), e.bootstrapTokens), // it works only once
		atHome[wire.ACLToken](e, call.Routed(e.calls, wire.MethodACLTokenSet, call.To(acl.ACL, acl.Write), ifEnabled[wire.ACLSetRequest[wire.ACLToken]](e), changes(e, e.tokenSet)).WithBody(rpc.AnyBody), e.homeOfSet),
		atHome[wire.ACLToken](e, call.Routed(e.calls, wire.MethodACLTokenClone, call.To(acl.ACL, acl.Write), ifEnabled[wire.ACLSetRequest[wire.ACLToken]](e), changes(e, e.tokenClone)).WithBody(rpc.AnyBody), e.homeOfClone),
		forOlder[wire.ACLToken](wire.ErrNoTokenToDelete, atHome[wire.ACLDeleteReply](e, call.Routed(e.calls, wire.MethodACLTokenDelete, call.To(acl.ACL, acl.Write), ifEnabled[wire.ACLDeleteRequest[wire.ACLToken]](e), changes(e, e.tokenDelete)), e.homeOfDelete)),
		atHome[wire.ACLTokenReadReply](e, keepingLocalTokens(e.afterInitial(call.ReadAs(e.calls, wire.MethodACLTokenRead, call.Own, ifEnabled[wire.ACLTokenReadRequest](e), e.tokenRead))), readsTokens(e, readToken)), // the secret of a token permits reading it
		atHome[wire.ACLListReply[wire.ACLToken]](e, call.Read(e.calls, wire.MethodACLTokenList, call.To(acl.ACL, acl.Read).And(call.Shows(hideTokenSecrets)), ifEnabled[wire.ACLListRequest](e), e.tokenList), readsTokens(e, noToken[wire.ACLListRequest])),
		atHome[wire.ACLListReply[wire.ACLToken]](e, call.Read(e.calls, wire.MethodACLTokenBatchRead, call.To(acl.ACL, acl.Read).And(call.Shows(hideTokenSecrets)), ifEnabled[wire.ACLBatchReadRequest[wire.ACLToken]](e), tokenBatchRead).WithBody(manyIDs), readsTokens(e, noToken[wire.ACLBatchReadRequest[wire.ACLToken]])),

		atHome[wire.ACLPolicy](e, call.Routed(e.calls, wire.MethodACLPolicySet, call.To(acl.ACL, acl.Write), ifEnabled[wire.ACLSetRequest[wire.ACLPolicy]](e), changes(e, e.policySet)).WithBody(rpc.AnyBody), inPrimary[wire.ACLSetRequest[wire.ACLPolicy]]),
		forOlder[wire.ACLPolicy](nil, atHome[wire.ACLDeleteReply](e, call.Routed(e.calls, wire.MethodACLPolicyDelete, call.To(acl.ACL, acl.Write), ifEnabled[wire.ACLDeleteRequest[wire.ACLPolicy]](e), changes(e, e.policyDelete)), inPrimary[wire.ACLDeleteRequest[wire.ACLPolicy]])),
		call.Read(e.calls, wire.MethodACLPolicyRead, call.To(acl.ACL, acl.Read), ifEnabled[wire.ACLReadRequest[wire.ACLPolicy]](e), policyRead),
		call.Read(e.calls, wire.MethodACLPolicyList, call.To(acl.ACL, acl.Read), ifEnabled[wire.ACLListRequest](e), policyList),
		call.Read(e.calls, wire.MethodACLPolicyBatchRead, call.To(acl.ACL, acl.Read), ifEnabled[wire.ACLBatchReadRequest[wire.ACLPolicy]](e), policyBatchRead).WithBody(manyIDs),
		resolving(e, wire.MethodACLPolicyResolve, policyResolve),

		atHome[wire.ACLRole](e, call.Routed(e.calls, wire.MethodACLRoleSet, call.To(acl.ACL, acl.Write), ifEnabled[wire.ACLSetRequest[wire.ACLRole]](e), changes(e, e.roleSet)).WithBody(rpc.AnyBody), inPrimary[wire.ACLSetRequest[wire.ACLRole]]),
		forOlder[wire.ACLRole](nil, atHome[wire.ACLDeleteReply](e, call.Routed(e.calls, wire.MethodACLRoleDelete, call.To(acl.ACL, acl.Write), ifEnabled[wire.ACLDeleteRequest[wire.ACLRole]](e), changes(e, e.roleDelete)), inPrimary[wire.ACLDeleteRequest[wire.ACLRole]])),
		call.Read(e.calls, wire.MethodACLRoleRead, call.To(acl.ACL, acl.Read), ifEnabled[wire.ACLReadRequest[wire.ACLRole]](e), roleRead),
		call.Read(e.calls, wire.MethodACLRoleList, call.To(acl.ACL, acl.Read), ifEnabled[wire.ACLListRequest](e), roleList),
		call.Read(e.calls, wire.MethodACLRoleBatchRead, call.To(acl.ACL, acl.Read), ifEnabled[wire.ACLBatchReadRequest[wire.ACLRole]](e), roleBatchRead),
		resolving(e, wire.MethodACLRoleResolve, roleResolve),

		call.Routed(e.calls, wire.MethodACLAuthMethodSet, call.To(acl.ACL, acl.Write), needsTokens[wire.ACLSetRequest[wire.ACLAuthMethod]](e), e.authMethodSet).WithBody(rpc.AnyBody),
		forOlder[wire.ACLAuthMethod](wire.ErrNoAuthMethodToDelete, call.Routed(e.calls, wire.MethodACLAuthMethodDelete, call.To(acl.ACL, acl.Write), ifEnabled[wire.ACLDeleteRequest[wire.ACLAuthMethod]](e), changes(e, e.authMethodDelete))),
		call.Read(e.calls, wire.MethodACLAuthMethodRead, call.To(acl.ACL, acl.Read).And(call.Shows(hideMethodSecrets)), ifEnabled[wire.ACLReadRequest[wire.ACLAuthMethod]](e), authMethodRead),
		call.Read(e.calls, wire.MethodACLAuthMethodList, call.To(acl.ACL, acl.Read).And(call.Shows(hideMethodConfigs)), ifEnabled[wire.ACLListRequest](e), authMethodList),

		call.Routed(e.calls, wire.MethodACLBindingRuleSet, call.To(acl.ACL, acl.Write), needsTokens[wire.ACLSetRequest[wire.ACLBindingRule]](e), changes(e, e.bindingRuleSet)).WithBody(rpc.AnyBody),
		forOlder[wire.ACLBindingRule](nil, call.Routed(e.calls, wire.MethodACLBindingRuleDelete, call.To(acl.ACL, acl.Write), ifEnabled[wire.ACLDeleteRequest[wire.ACLBindingRule]](e), changes(e, e.bindingRuleDelete))),
		call.Read(e.calls, wire.MethodACLBindingRuleRead, call.To(acl.ACL, acl.Read), ifEnabled[wire.ACLReadRequest[wire.ACLBindingRule]](e), bindingRuleRead),
		call.Read(e.calls, wire.MethodACLBindingRuleList, call.To(acl.ACL, acl.Read), ifEnabled[wire.ACLListRequest](e), bindingRuleList),

		call.Read(e.calls, wire.MethodACLPermitted, call.To(acl.ACL, acl.Read), ifEnabled[wire.ACLPermittedRequest](e), e.permitted),
		call.ReadOnce(e.calls, wire.MethodACLAuthorize, call.Own, e.calls.MayAnswer, e.authorize),                                                          // it tells what the own token permits
		call.Permitted[wire.ACLTokensUsedRequest, wire.Empty](call.Routed(e.calls, wire.MethodACLTokensUsed, call.Free, nil, e.tokensUsed), e.mayTellUses), // only for servers
		call.Routed(e.calls, wire.MethodACLReplicationStatus, call.Free, ifEnabled[wire.DCSpecificRequest](e), e.replicationStatus),
	}
}

var errNoLegacyAPI = errors.New("Lictor does not have the legacy API for tokens: use /v1/acl/token and /v1/acl/policy, and see \"Legacy tokens\" in its guide to access control")

// legacyMethods are those for /v1/acl/create and the related routes, which agents of Consul have up to release 1.10.
func (e *Control) legacyMethods() (all []call.Method) {
	refusal := errNoLegacyAPI
	if !e.cfg.Settings.Enabled {
		refusal = wire.ErrACLDisabled
	}
	for _, name := range []string{wire.MethodACLApply, wire.MethodACLGet, wire.MethodACLList, wire.MethodACLGetPolicy} {
		all = append(all, e.calls.ForConsul(name, refusal))
	}
	return all
}

// forOlder returns the method m, which deletes an object. If that does not exist, agents with the old form of requests get
// missing, which may be nil. The first server has to decide that, because a forwarded request has both forms.
func forOlder[T any](missing error, m call.Method) call.Method {
	return call.Instead(m, func(ctx context.Context, req *wire.ACLDeleteRequest[T], reply *wire.ACLDeleteReply,
		next func(context.Context, *wire.ACLDeleteRequest[T], *wire.ACLDeleteReply) error) error {
		err := next(ctx, req, reply)
		if req.FromOlder() && errors.Is(err, wire.ErrNoACLObject) {
			return missing
		}
		return err
	})
}

// ifEnabled returns a check that fails if there is no access control.
func ifEnabled[Req any](e *Control) func(*Req) error {
	return func(*Req) error {
		if !e.cfg.Settings.Enabled {
			return wire.ErrACLDisabled
		}
		return nil
	}
}

// changes returns run as a handler that no other such handler interrupts. Each of them reads the
// state, checks the request against it, and writes.
func changes[Req, Reply any](e *Control, run func(context.Context, *Req, *Reply) error) func(context.Context, *Req, *Reply) error {
	return func(ctx context.Context, req *Req, reply *Reply) error {
		select {
		case e.changing <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		defer func() { <-e.changing }()
		return run(ctx, req, reply)
	}
}

// apply writes a log entry. Clients expect the errors of the state machine as they are.
func (e *Control) apply(ctx context.Context, t fsm.MessageType, msg any) error {
	_, err := e.calls.Write(ctx, t, msg)
	return err
}

// newID returns a new UUID, for which taken returns false.
func newID(taken func(id string) bool) (string, error) {
	for {
		id, err := uuid.GenerateUUID()
		if err != nil || !taken(id) {
			return id, err
		}
	}
}

// errChanged means that an object was deleted or changed by somebody else during a request.
var errChanged = errors.New("the object was changed at the same time: read it and try again")

// linkPolicies returns links to existing policies, which the request names by ID or by name.
func linkPolicies(s *state.Store, links []wire.ACLLink) ([]wire.ACLLink, error) {
	return resolveLinks("policy", links,
		func(id string) (string, string) { _, p := s.ACLPolicy(nil, id); return policyLink(p) },
		func(name string) (string, string) { _, p := s.ACLPolicyByName(nil, name); return policyLink(p) })
}

func policyLink(p *wire.ACLPolicy) (id, name string) {
	if p == nil {
		return "", ""
	}
	return p.ID, p.Name
}

func linkRoles(s *state.Store, links []wire.ACLLink) ([]wire.ACLLink, error) {
	return resolveLinks("role", links,
		func(id string) (string, string) { _, r := s.ACLRole(nil, id); return roleLink(r) },
		func(name string) (string, string) { _, r := s.ACLRoleByName(nil, name); return roleLink(r) })
}

func roleLink(r *wire.ACLRole) (id, name string) {
	if r == nil {
		return "", ""
	}
	return r.ID, r.Name
}

func resolveLinks(kind string, links []wire.ACLLink, byID, byName func(string) (id, name string)) ([]wire.ACLLink, error) {
	seen := map[string]bool{}
	var found []wire.ACLLink
	for _, l := range links {
		id, name := "", ""
		if l.ID != "" {
			if id, name = byID(l.ID); id == "" {
				return nil, fmt.Errorf("No such ACL %s with ID %.64q", kind, l.ID)
			}
		} else if id, name = byName(l.Name); id == "" {
			return nil, fmt.Errorf("No such ACL %s with name %.256q", kind, l.Name)
		}
		if !seen[id] {
			seen[id] = true
			found = append(found, wire.ACLLink{ID: id, Name: name})
		}
	}
	return found, nil
}

// checkIdentities completes the identities of a token or a role, and returns an error if there can be
// no such identity. It changes copies, because the request belongs to the caller.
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

// mergeIdentities returns each identity of a service or a node once. The rights stay the same, and so does the
// order: programs compare an object with what they have written.
func mergeIdentities(in wire.ACLIdentities) wire.ACLIdentities {
	out := wire.ACLIdentities{TemplatedPolicies: in.TemplatedPolicies}
	places := map[string]int{} // in out.ServiceIdentities, by name
	for _, s := range in.ServiceIdentities {
		i, seen := places[s.ServiceName]
		if !seen {
			places[s.ServiceName] = len(out.ServiceIdentities)
			out.ServiceIdentities = append(out.ServiceIdentities, s)
			continue
		}
		var both []string // none means all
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

// objectReply fills the reply of a method that reads one object.
func objectReply[T any](idx uint64, object *T, reply *wire.ACLReadReply[T]) (uint64, error) {
	reply.Object = object
	if object == nil {
		return idx, call.ErrNothing
	}
	return idx, nil
}
