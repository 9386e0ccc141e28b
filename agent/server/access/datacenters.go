package access

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"lictor/agent/server/call"
	"lictor/agent/server/state"
	rpcroute "lictor/rpc/client/route"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// This file sends each request about access control to the datacenter that owns the object, which is called its home.
//
// Policies, roles and global tokens belong to the primary datacenter, and are valid everywhere. A local token is valid only in its
// own datacenter, and its secret never leaves that datacenter. Auth methods and binding rules belong to the datacenter in which
// they were made.

// Secondary reports whether this datacenter gets its policies from another datacenter, the primary.
func (e *ACLSystem) Secondary() bool {
	primary := e.cfg.Settings.PrimaryDatacenter
	return e.Enabled() && primary != "" && !e.calls.Here(primary)
}

// PrimaryDatacenter returns the setting primary_datacenter, also without access control. "" means this datacenter.
func (e *ACLSystem) PrimaryDatacenter() string { return e.cfg.Settings.PrimaryDatacenter }

// lacksGlobalTokens reports whether this is a secondary datacenter without token replication. Such a datacenter asks the primary
// about every global token, and cannot create local tokens.
func (e *ACLSystem) lacksGlobalTokens() bool { return e.Secondary() && !e.cfg.Settings.ReplicateTokens }

// Errors of a datacenter without local tokens.
var (
	errNoLocalTokens = errors.New("Local tokens are disabled: set acl.enable_token_replication on the servers in this datacenter")
	errNoAuthMethods = errors.New("Token replication is required for auth methods to function: " +
		"set acl.enable_token_replication on the servers in this datacenter")
)

// checkLogins returns an error if this datacenter cannot have auth methods.
func (e *ACLSystem) checkLogins() error {
	switch {
	case !e.Enabled():
		return wire.ErrACLDisabled
	case e.lacksGlobalTokens():
		return errNoAuthMethods
	}
	return nil
}

// home says which datacenter has an object.
type home int

const (
	homeHere home = iota
	homePrimary
	homeUnknown // perhaps here, and otherwise in the primary datacenter
)

// findHome says which datacenter has the object of a request.
type findHome[Req any] = func(s *state.Store, req *Req) home

// movable is a request that can be redirected to another datacenter.
type movable[Req any] interface {
	*Req
	wire.WithToken
	RequestDatacenter() string
	SetDatacenter(string)
}

// movableRead is a movable request that reads.
type movableRead[Req any] interface {
	movable[Req]
	wire.ReadRequest
}

// atHome wraps the method m. In a secondary datacenter, the wrapper forwards a request to the primary datacenter if the object
// belongs to the primary. If the home is unknown, this datacenter tries first, and forwards the request only if it does not have
// the requested token or the caller's token.
func atHome[Reply, Req any, P movable[Req]](e *ACLSystem, m call.Method, homeOf findHome[Req]) call.Method {
	if !e.Secondary() {
		return m
	}
	return call.Wrap(m, func(ctx context.Context, req *Req, reply *Reply, next call.Func[Req, Reply]) error {
		if !e.calls.Here(P(req).RequestDatacenter()) {
			return next(ctx, req, reply)
		}
		objectHome := homeOf(e.cfg.State(), req)
		if objectHome != homePrimary {
			err := next(ctx, req, reply)
			if objectHome == homeHere || !isUnknownToken(err) {
				return err
			}
		}
		return forwardToPrimary[Reply, Req, P](ctx, e, req, reply, next)
	})
}

// forwardToPrimary sends a request for this datacenter to the primary instead, and hides the primary's local tokens from the caller.
// next routes a request to the datacenter that the request names.
func forwardToPrimary[Reply, Req any, P movable[Req]](ctx context.Context, e *ACLSystem, req *Req, reply *Reply, next call.Func[Req, Reply]) error {
	if rpcserver.FromRemote(ctx) { // the request has come from another datacenter already
		return fmt.Errorf("%w: only datacenter %s can do this: send the request there",
			call.ErrSecondHop, e.cfg.Settings.PrimaryDatacenter)
	}
	forPrimary := *req
	P(&forPrimary).SetDatacenter(e.cfg.Settings.PrimaryDatacenter)
	if list, ok := any(&forPrimary).(*wire.ACLListRequest); ok {
		if list.LocalOnly { // the caller wants the local tokens of this datacenter, so the request stays here
			return next(ctx, req, reply)
		}
		list.GlobalOnly = true
	}
	err := next(ctx, &forPrimary, reply)
	if err == nil && revealsLocalToken(req, reply) {
		*reply = *new(Reply)
		return errNoToken
	}
	if wire.WithoutACLs(err) {
		// The primary's error must not be passed on. Client agents would conclude from it that this datacenter has no access
		// control, and permit everything.
		return fmt.Errorf("%w: the primary datacenter has no access control: set acl.enabled on the servers of %s",
			wire.ErrACLNotFound, e.cfg.Settings.PrimaryDatacenter)
	}
	return err
}

// isUnknownToken reports whether err says that the requested token, or the caller's token, does not exist.
func isUnknownToken(err error) bool {
	return errors.Is(err, wire.ErrNoSuchToken) || errors.Is(err, wire.ErrACLNotFound)
}

// tokenReadMethod returns the method ACL.TokenRead. A caller that knows the secret of a token may read that token.
//
// There is one exception. An agent of another datacenter that resolves a local token of this datacenter is told that the token does
// not exist. Otherwise servers of Consul 1.7 would accept the foreign token, and servers of Consul 1.8 would accept it for one
// request. Agents set AllowStale when they resolve a token, and the method recognizes them by that.
func (e *ACLSystem) tokenReadMethod() call.Method {
	m := call.ReadAs(e.calls, wire.MethodACLTokenRead, call.InHandler, ifEnabled[wire.ACLTokenReadRequest](e), e.tokenRead)
	m = call.Wrap(m, func(ctx context.Context, req *wire.ACLTokenReadRequest, reply *wire.ACLTokenReadReply,
		next call.Func[wire.ACLTokenReadRequest, wire.ACLTokenReadReply]) error {
		e.awaitInitialManagement(ctx, req.TokenID) // so that the read does not miss the first token of a new cluster
		if !e.Enabled() && !e.cfg.Consensus.CaughtUp() && e.calls.Here(req.Datacenter) {
			// This server has just started without access control, but its cluster may have it. So it must not answer that access
			// control is off: client agents would then permit everything. After ErrNoLeader, they try again.
			return wire.ErrNoLeader
		}
		if req.TokenIDType == "secret" {
			ctx = asAgentLookup(ctx)
		}
		err := next(ctx, req, reply)
		if err == nil && req.AllowStale && rpcserver.FromRemote(ctx) && revealsLocalToken(req, reply) {
			return errNoToken
		}
		return err
	})
	m = atHome[wire.ACLTokenReadReply](e, m, homeForRead(e, func(s *state.Store, req *wire.ACLTokenReadRequest) home {
		_, t := requestedToken(s, nil, req)
		return e.tokenHome(t)
	}))
	return guardReadByAccessor(call.Wrap(m, e.withOwnDefaultPolicy))
}

// guardReadByAccessor makes ACL.TokenRead behave like a method with wire.Facts.Guarded, unless the caller has the token's secret already.
func guardReadByAccessor(m call.Method) call.Method {
	handle := m.Handle
	m.Handle = func(ctx context.Context, c *rpcserver.Call) error {
		var req wire.ACLTokenReadRequest
		err := c.Decode(&req)
		if err == nil && req.TokenIDType != "secret" {
			err = c.StillAccepted()
		}
		if err != nil {
			return err
		}
		return handle(ctx, c)
	}
	return m
}

// withOwnDefaultPolicy puts the default policy of this server into a reply that came from another datacenter. Client agents
// without a default policy of their own take it from the reply. An expanded reply describes the server that has resolved the
// token, and stays unchanged.
func (e *ACLSystem) withOwnDefaultPolicy(ctx context.Context, req *wire.ACLTokenReadRequest, reply *wire.ACLTokenReadReply,
	next call.Func[wire.ACLTokenReadRequest, wire.ACLTokenReadReply]) error {
	if err := next(ctx, req, reply); err != nil {
		return err
	}
	if e.Enabled() && !req.Expanded && !e.calls.Here(reply.SourceDatacenter) {
		reply.AgentACLDefaultPolicy, reply.DefaultPolicyOf = defaultPolicy(e.cfg.Settings.Default), e.cfg.Datacenter
	}
	return nil
}

// revealsLocalToken reports whether a reply gives an agent the rights of a local token. Agents of Consul 1.7 do not check which
// datacenter the token belongs to.
func revealsLocalToken(req, reply any) bool {
	r, ok := req.(*wire.ACLTokenReadRequest)
	if !ok || r.TokenIDType != "secret" {
		return false
	}
	t := reply.(*wire.ACLTokenReadReply).Token
	return t != nil && t.Local
}

// inPrimary is the findHome of objects that only the primary datacenter changes.
func inPrimary[Req any](*state.Store, *Req) home { return homePrimary }

// tokenHome returns the home of a token. t is nil if this server does not have the token.
func (e *ACLSystem) tokenHome(t *wire.ACLToken) home {
	switch {
	case t != nil && t.Local:
		return homeHere
	case t != nil || e.lacksGlobalTokens():
		return homePrimary
	}
	return homeUnknown
}

func (e *ACLSystem) homeOfSet(s *state.Store, req *wire.ACLSetRequest[wire.ACLToken]) home {
	if createsToken(req) {
		return e.tokenHome(&req.Object)
	}
	return e.homeOfClone(s, req)
}

func (e *ACLSystem) homeOfClone(s *state.Store, req *wire.ACLSetRequest[wire.ACLToken]) home {
	_, t := s.ACLToken(nil, req.Object.AccessorID)
	return e.tokenHome(t)
}

func (e *ACLSystem) homeOfDelete(s *state.Store, req *wire.ACLDeleteRequest[wire.ACLToken]) home {
	_, t := s.ACLToken(nil, req.ID)
	return e.tokenHome(t)
}

// homeOfCaller finds the datacenter of the caller's token.
func homeOfCaller[Req any, P movable[Req]](e *ACLSystem) findHome[Req] {
	return func(s *state.Store, req *Req) home {
		_, t := s.ACLTokenBySecret(nil, P(req).RequestToken())
		return e.tokenHome(t)
	}
}

// homeForRead adapts homeOf to a method that only reads. A datacenter that has all tokens answers such a request itself.
func homeForRead[Req any](e *ACLSystem, homeOf findHome[Req]) findHome[Req] {
	if !e.lacksGlobalTokens() {
		return func(*state.Store, *Req) home { return homeHere }
	}
	return homeOf
}

// tokenTimeout is how long another datacenter may take to answer a question about a token. The agent that asked does not wait
// longer, and retries soon.
const tokenTimeout = 10 * time.Second

// CallRemote calls a method of another datacenter. If the token in req is valid only in this datacenter, req is sent without the
// token. A request to read such a token by its secret is not sent at all.
func (e *ACLSystem) CallRemote(ctx context.Context, method string, req, reply any, o rpcroute.CallOptions) error {
	switch req.(type) {
	case *wire.ACLTokenReadRequest, *wire.ACLRoleResolveRequest, *wire.ACLPolicyResolveRequest:
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, tokenTimeout)
		defer cancel()
	}
	if r, ok := req.(*wire.ACLTokenReadRequest); ok && r.TokenIDType == "secret" {
		_, withheld, err := e.RemoteToken(ctx, r.TokenID)
		if err != nil {
			return err
		}
		if withheld {
			return ErrOnlyHere(wire.ErrACLNotFound, e.cfg.Datacenter, o.Datacenter)
		}
	}
	outgoing, withheld, err := e.withoutLocalToken(ctx, req)
	if err != nil {
		return err
	}
	err = e.cfg.Router.Call(ctx, method, outgoing, reply, o)
	if withheld && errors.Is(err, wire.ErrPermissionDenied) {
		return ErrOnlyHere(err, e.cfg.Datacenter, o.Datacenter)
	}
	return err
}

// withoutLocalToken returns req itself if its token may leave this datacenter. Otherwise it returns a copy without the token, and
// withheld is true.
func (e *ACLSystem) withoutLocalToken(ctx context.Context, req any) (outgoing any, withheld bool, err error) {
	r, ok := req.(wire.WithToken)
	if !ok || r.RequestToken() == "" {
		return req, false, nil
	}
	token, withheld, err := e.RemoteToken(ctx, r.RequestToken())
	if err != nil || !withheld {
		return req, false, err
	}
	r = shallowCopy(r)
	r.SetToken(token)
	return r, true, nil
}

// ErrOnlyHere explains the refusal of a request that went to remoteDC without its token.
func ErrOnlyHere(err error, ownDC, remoteDC string) error {
	return fmt.Errorf("%w (this request's token is only valid in datacenter %s, so it was not sent to %s; use a global token)",
		err, ownDC, remoteDC)
}

// shallowCopy returns a copy of the request that r points to. The original must stay unchanged, because the caller of a
// method may use it again.
func shallowCopy(r wire.WithToken) wire.WithToken {
	c := reflect.New(reflect.TypeOf(r).Elem())
	c.Elem().Set(reflect.ValueOf(r).Elem())
	return c.Interface().(wire.WithToken)
}

// RemoteToken returns the token for a request to another datacenter. withheld is true if the secret must not leave this
// datacenter, because it belongs to a local token or only this agent knows it.
func (e *ACLSystem) RemoteToken(ctx context.Context, secret string) (token string, withheld bool, err error) {
	if !e.Enabled() || secret == "" || secret == wire.ACLAnonymousSecret {
		return secret, false, nil
	}
	if agentCaller := e.cfg.Settings.AgentCaller; agentCaller != nil && agentCaller(secret) != nil {
		return "", true, nil
	}
	_, t := e.cfg.State().ACLTokenBySecret(nil, secret)
	if t == nil && !e.lacksGlobalTokens() {
		// The secret may belong to a new local token that this server does not have yet.
		if _, err := e.leaderHasToken(ctx, secret); err != nil {
			return "", false, err
		}
		_, t = e.cfg.State().ACLTokenBySecret(nil, secret)
	}
	if t != nil && t.Local {
		return "", true, nil
	}
	return secret, false, nil
}

// primaryTimeout is how long the primary datacenter may take to say whether it has a token. It is shorter than newTokenTimeout, so
// that a follower that has asked the leader is still waiting when the leader answers.
const primaryTimeout = newTokenTimeout * 3 / 5

// awaitTokenFromPrimary reports whether the primary datacenter has a global token with the secret. If so, it first waits until the
// token is replicated to this server. If the primary does not answer, the token counts as unknown.
func (e *ACLSystem) awaitTokenFromPrimary(secret string) (bool, error) {
	primary := wire.Fold(e.cfg.Settings.PrimaryDatacenter)
	if len(e.cfg.Router.Servers(primary)) == 0 {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), newTokenTimeout)
	defer cancel()
	req := &wire.ACLTokenReadRequest{TokenID: secret, TokenIDType: "secret", Datacenter: e.cfg.Settings.PrimaryDatacenter}
	req.Token = secret
	var reply wire.ACLTokenReadReply
	// The secret may be sent: this datacenter does not know it, so it does not belong to a local token.
	callCtx, cancelCall := context.WithTimeout(ctx, primaryTimeout)
	defer cancelCall()
	err := e.cfg.Router.Call(callCtx, wire.MethodACLTokenRead, req, &reply, rpcroute.CallOptions{Datacenter: primary})
	e.primaryIsDown.Store(err != nil && !isUnknownToken(err))
	if err != nil || reply.Token == nil || reply.Token.Local {
		return false, nil
	}
	if !e.awaitToken(ctx, secret) {
		return false, fmt.Errorf("%w: this datacenter has not replicated the token from %s yet; see /v1/acl/replication for the reason",
			wire.ErrACLNotFound, req.Datacenter)
	}
	return true, nil
}
