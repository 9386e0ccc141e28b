package access

import (
	"context"
	"errors"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// manyIDs limits the size of a request with IDs. A new secondary datacenter of Consul asks for all objects at once.
const manyIDs = rpc.AnyBody

func (e *Control) methods() []call.Method {
	return []call.Method{
		call.Routed(e.calls, wire.MethodACLBootstrapTokens, call.Free, ifEnabled[wire.ACLBootstrapRequest](e), e.bootstrapTokens), // it works only once
		sets(e, wire.MethodACLTokenSet, e.homeOfSet, e.tokenSet),
		sets(e, wire.MethodACLTokenClone, e.homeOfClone, e.tokenClone),
		deletes(e, wire.MethodACLTokenDelete, e.homeOfDelete, e.tokenDelete, wire.ErrNoTokenToDelete),
		e.tokenReadMethod(),
		listsTokens(e, wire.MethodACLTokenList, e.tokenList),
		listsTokens(e, wire.MethodACLTokenBatchRead, tokenKind.batchRead).WithBody(manyIDs),

		sets(e, wire.MethodACLPolicySet, inPrimary, e.policySet),
		deletes(e, wire.MethodACLPolicyDelete, inPrimary, e.policyDelete, nil),
		reads(e, wire.MethodACLPolicyRead, mayRead, policyKind.read),
		reads(e, wire.MethodACLPolicyList, mayRead, policyList),
		reads(e, wire.MethodACLPolicyBatchRead, mayRead, policyKind.batchRead).WithBody(manyIDs),
		resolving(e, wire.MethodACLPolicyResolve, policyResolve).AskAgain(),

		sets(e, wire.MethodACLRoleSet, inPrimary, e.roleSet),
		deletes(e, wire.MethodACLRoleDelete, inPrimary, e.roleDelete, nil),
		reads(e, wire.MethodACLRoleRead, mayRead, roleKind.read),
		reads(e, wire.MethodACLRoleList, mayRead, roleList),
		reads(e, wire.MethodACLRoleBatchRead, mayRead, roleKind.batchRead),
		resolving(e, wire.MethodACLRoleResolve, roleResolve).AskAgain(),

		setsForLogins(e, wire.MethodACLAuthMethodSet, e.authMethodSet),
		deletes(e, wire.MethodACLAuthMethodDelete, nil, e.authMethodDelete, wire.ErrNoAuthMethodToDelete),
		reads(e, wire.MethodACLAuthMethodRead, mayRead.And(call.Shows(hideMethodSecrets)), authMethodKind.read),
		reads(e, wire.MethodACLAuthMethodList, mayRead.And(call.Shows(hideMethodConfigs)), authMethodList),

		setsForLogins(e, wire.MethodACLBindingRuleSet, changes(e, e.bindingRuleSet)),
		deletes(e, wire.MethodACLBindingRuleDelete, nil, e.bindingRuleDelete, nil),
		reads(e, wire.MethodACLBindingRuleRead, mayRead, bindingRuleKind.read),
		reads(e, wire.MethodACLBindingRuleList, mayRead, bindingRuleList),

		// The credential in the request says who the caller is, or its token is the one to change.
		call.Routed(e.calls, wire.MethodACLLogin, call.Free, checkLoginMeta, e.login),
		atHome[wire.ACLDeleteReply](e, call.Routed(e.calls, wire.MethodACLLogout, call.Free, nil, e.logout), homeOfCaller[wire.ACLDeleteRequest[wire.ACLToken]](e)),
		atHome[wire.ACLToken](e, call.Routed(e.calls, wire.MethodACLRenewLogin, call.Free, nil, e.renewLogin), homeOfCaller[wire.ACLRenewLoginRequest](e)),
		call.Routed(e.calls, wire.MethodACLOIDCAuthURL, call.Free, nil, e.beginLogin),
		call.Routed(e.calls, wire.MethodACLOIDCCallback, call.Free, nil, e.finishLogin),

		reads(e, wire.MethodACLPermitted, mayRead, e.permitted),
		call.ReadOnce(e.calls, wire.MethodACLAuthorize, call.InHandler, e.calls.MayAnswer, e.authorize),             // it tells what the caller's token permits
		call.Permitted(call.Routed(e.calls, wire.MethodACLTokensUsed, call.Free, nil, e.tokensUsed), e.mayTellUses), // only for servers
		call.Routed(e.calls, wire.MethodACLReplicationStatus, call.Free, ifEnabled[wire.DCSpecificRequest](e), e.replicationStatus),
		call.Routed(e.calls, wire.MethodACLReport, mayRead, nil, e.accessReport),
		call.Raw(wire.MethodACLObserved, call.Free, e.observed), // client agents tell what they have decided

		e.legacy(wire.MethodACLApply), e.legacy(wire.MethodACLGet), e.legacy(wire.MethodACLList), e.legacy(wire.MethodACLGetPolicy),
	}
}

// The rights for tokens, policies, roles, auth methods and binding rules.
var mayRead, mayWrite = call.To(acl.ACL, acl.Read), call.To(acl.ACL, acl.Write)

// reads returns a method that reads objects in this datacenter.
func reads[Req, Reply any, P call.ReadRequest[Req], R call.ReadReply[Reply]](e *Control, name string, right call.Right, query call.Query[Req, Reply]) call.Method {
	return call.Read[Req, Reply, P, R](e.calls, name, right, ifEnabled[Req](e), query)
}

// listsTokens returns a method that reads several tokens, in the primary datacenter if this one has no copies.
func listsTokens[Req any, P movableRead[Req]](e *Control, name string, query call.Query[Req, wire.ACLListReply[wire.ACLToken]]) call.Method {
	m := reads[Req, wire.ACLListReply[wire.ACLToken], P](e, name, mayRead.And(call.Shows(hideTokenSecrets)), query)
	return atHome[wire.ACLListReply[wire.ACLToken], Req, P](e, m, readsTokens(e, inPrimary[Req]))
}

// sets returns a method that creates or replaces an object, in the datacenter that find names.
func sets[T any](e *Control, name string, find findHome[wire.ACLSetRequest[T]], run call.Func[wire.ACLSetRequest[T], T]) call.Method {
	m := call.Routed(e.calls, name, mayWrite, ifEnabled[wire.ACLSetRequest[T]](e), changes(e, run))
	return atHome[T](e, m.WithBody(rpc.AnyBody), find)
}

// setsForLogins is like sets, for auth methods and binding rules. They belong to their datacenter, which needs local tokens for them.
func setsForLogins[T any](e *Control, name string, run call.Func[wire.ACLSetRequest[T], T]) call.Method {
	check := func(*wire.ACLSetRequest[T]) error { return e.checkLogins() }
	return call.Routed(e.calls, name, mayWrite, check, run).WithBody(rpc.AnyBody)
}

// deletes returns a method that deletes an object, in the datacenter that find names, or here if find is nil. If the object
// does not exist, agents with the old form of requests get missing, which may be nil. The first server has to decide that, because a
// forwarded request has both forms.
func deletes[T any](e *Control, name string, find findHome[wire.ACLDeleteRequest[T]], run call.Func[wire.ACLDeleteRequest[T], wire.ACLDeleteReply], missing error) call.Method {
	m := call.Routed(e.calls, name, mayWrite, ifEnabled[wire.ACLDeleteRequest[T]](e), changes(e, run))
	if find != nil {
		m = atHome[wire.ACLDeleteReply](e, m, find)
	}
	return call.Instead(m, func(ctx context.Context, req *wire.ACLDeleteRequest[T], reply *wire.ACLDeleteReply, next call.Func[wire.ACLDeleteRequest[T], wire.ACLDeleteReply]) error {
		err := next(ctx, req, reply)
		if req.FromOlder() && errors.Is(err, wire.ErrNoACLObject) {
			return missing
		}
		return err
	})
}

var errNoLegacyAPI = errors.New("Lictor does not have the legacy API for tokens: use /v1/acl/token and /v1/acl/policy, and see \"Legacy tokens\" in its guide to access control")

// legacy returns a method for /v1/acl/create or a related route, which agents of Consul have up to release 1.10.
func (e *Control) legacy(name string) call.Method {
	if !e.Enabled() {
		return e.calls.ForConsul(name, wire.ErrACLDisabled)
	}
	return e.calls.ForConsul(name, errNoLegacyAPI)
}

// ifEnabled returns a check that fails if there is no access control.
func ifEnabled[Req any](e *Control) func(*Req) error {
	return func(*Req) error {
		if !e.Enabled() {
			return wire.ErrACLDisabled
		}
		return nil
	}
}

// changes returns run as a handler that no other such handler interrupts. Each of them reads the
// state, checks the request against it, and writes.
func changes[Req, Reply any](e *Control, run call.Func[Req, Reply]) call.Func[Req, Reply] {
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
