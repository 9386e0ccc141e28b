package access

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// Policies, roles and global tokens belong to the primary datacenter, and are valid everywhere. A
// local token is valid only in its own datacenter, and its secret does not leave it. Auth methods and
// binding rules belong to their datacenter.

// Secondary reports whether the policies of this datacenter come from another one.
func (e *Control) Secondary() bool {
	primary := e.cfg.Settings.PrimaryDatacenter
	return e.Enabled() && primary != "" && !e.calls.Here(primary)
}

// asksPrimary reports whether global tokens are only in the primary datacenter.
func (e *Control) asksPrimary() bool { return e.Secondary() && !e.cfg.Settings.ReplicateTokens }

// Errors of a datacenter without local tokens.
var (
	errNoLocalTokens = errors.New("Local tokens are disabled: set acl.enable_token_replication on the servers of this datacenter")
	errNoAuthMethods = errors.New("Token replication is required for auth methods to function: set acl.enable_token_replication on the servers of this datacenter")
)

// checkLogins returns an error if this datacenter cannot have auth methods.
func (e *Control) checkLogins() error {
	switch {
	case !e.Enabled():
		return wire.ErrACLDisabled
	case e.asksPrimary():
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

// movable is a request that can be sent to another datacenter than it names.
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

// atHome returns the method m, which in a secondary datacenter sends requests about objects of the
// primary datacenter there.
func atHome[Reply, Req any, P movable[Req]](e *Control, m call.Method, find findHome[Req]) call.Method {
	if !e.Secondary() {
		return m
	}
	return call.Instead(m, func(ctx context.Context, req *Req, reply *Reply, next call.Func[Req, Reply]) error {
		if !e.calls.Here(P(req).RequestDatacenter()) {
			return next(ctx, req, reply)
		}
		at := find(e.cfg.State(), req)
		if at != homePrimary {
			if err := next(ctx, req, reply); at == homeHere || !errors.Is(err, wire.ErrNoSuchToken) && !errors.Is(err, wire.ErrACLNotFound) {
				return err
			}
		}
		if rpc.FromRemote(ctx) {
			return fmt.Errorf("%w: only datacenter %s can do this: send the request there", call.ErrSecondHop, e.cfg.Settings.PrimaryDatacenter)
		}
		there := *req
		P(&there).SetDatacenter(e.cfg.Settings.PrimaryDatacenter)
		if list, ok := any(&there).(*wire.ACLListRequest); ok {
			list.GlobalOnly = true
		}
		err := next(ctx, &there, reply)
		if err == nil && showsLocalToken(req, reply) {
			*reply = *new(Reply)
			return errNoToken
		}
		if wire.WithoutACLs(err) {
			// Client agents would take it for the answer of this datacenter, and permit everything.
			return fmt.Errorf("%w: the primary datacenter has no access control: set acl.enabled on the servers of %s", wire.ErrACLNotFound, e.cfg.Settings.PrimaryDatacenter)
		}
		return err
	})
}

// tokenReadMethod returns the method ACL.TokenRead. The secret of a token permits reading it.
//
// It hides the rights of a local token from servers of other datacenters. Those of Consul 1.7 would accept the token, and
// those of 1.8 would for one request. Agents ask with AllowStale.
func (e *Control) tokenReadMethod() call.Method {
	m := call.ReadAs(e.calls, wire.MethodACLTokenRead, call.InHandler, ifEnabled[wire.ACLTokenReadRequest](e), e.tokenRead)
	m = call.Instead(m, func(ctx context.Context, req *wire.ACLTokenReadRequest, reply *wire.ACLTokenReadReply, next call.Func[wire.ACLTokenReadRequest, wire.ACLTokenReadReply]) error {
		e.awaitInitial(ctx, req.TokenID) // so that it does not miss the first token of a new cluster
		err := next(ctx, req, reply)
		if err == nil && req.AllowStale && rpc.FromRemote(ctx) && showsLocalToken(req, reply) {
			return errNoToken
		}
		return err
	})
	return atHome[wire.ACLTokenReadReply](e, m, readsTokens(e, func(s *state.Store, req *wire.ACLTokenReadRequest) home {
		_, t := requestedToken(s, nil, req)
		return e.tokenHome(t)
	}))
}

// showsLocalToken reports whether a reply tells an agent the rights of a local token. Agents of Consul 1.7 do not check
// which datacenter it belongs to.
func showsLocalToken(req, reply any) bool {
	r, ok := req.(*wire.ACLTokenReadRequest)
	if !ok || r.TokenIDType != "secret" {
		return false
	}
	t := reply.(*wire.ACLTokenReadReply).Token
	return t != nil && t.Local
}

// inPrimary is for objects that only the primary datacenter changes.
func inPrimary[Req any](*state.Store, *Req) home { return homePrimary }

// tokenHome returns the datacenter that has a token.
func (e *Control) tokenHome(t *wire.ACLToken) home {
	switch {
	case t != nil && t.Local:
		return homeHere
	case t != nil || e.asksPrimary():
		return homePrimary
	}
	return homeUnknown
}

func (e *Control) homeOfSet(s *state.Store, req *wire.ACLSetRequest[wire.ACLToken]) home {
	if req.Create {
		return e.tokenHome(&req.Object)
	}
	return e.homeOfClone(s, req)
}

func (e *Control) homeOfClone(s *state.Store, req *wire.ACLSetRequest[wire.ACLToken]) home {
	_, t := s.ACLToken(nil, req.Object.AccessorID)
	return e.tokenHome(t)
}

func (e *Control) homeOfDelete(s *state.Store, req *wire.ACLDeleteRequest[wire.ACLToken]) home {
	_, t := s.ACLToken(nil, req.ID)
	return e.tokenHome(t)
}

// homeOfCaller finds the datacenter of the caller's token.
func homeOfCaller[Req any, P movable[Req]](e *Control) findHome[Req] {
	return func(s *state.Store, req *Req) home {
		_, t := s.ACLTokenBySecret(nil, P(req).RequestToken())
		return e.tokenHome(t)
	}
}

// readsTokens is find for a method that only reads. With copies of all tokens, this datacenter answers.
func readsTokens[Req any](e *Control, find findHome[Req]) findHome[Req] {
	if !e.asksPrimary() {
		return func(*state.Store, *Req) home { return homeHere }
	}
	return find
}

// tokenTimeout is how long another datacenter may take to tell about a token. The agent that asks does
// not wait longer, and asks again soon.
const tokenTimeout = 10 * time.Second

// CallRemote calls a method of another datacenter. If the token in req is valid only here, req is sent
// without it.
func (e *Control) CallRemote(ctx context.Context, method string, req, reply any, o rpc.CallOptions) error {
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
	withheld := false
	if r, ok := req.(wire.WithToken); ok && r.RequestToken() != "" {
		token, stays, err := e.RemoteToken(ctx, r.RequestToken())
		if err != nil {
			return err
		}
		if withheld = stays; withheld {
			r = shallowCopy(r)
			r.SetToken(token)
			req = r
		}
	}
	err := e.cfg.Router.Call(ctx, method, req, reply, o)
	if withheld && errors.Is(err, wire.ErrPermissionDenied) {
		return ErrOnlyHere(err, e.cfg.Datacenter, o.Datacenter)
	}
	return err
}

// ErrOnlyHere explains the refusal of a request that went to the datacenter dc without its token.
func ErrOnlyHere(err error, here, dc string) error {
	return fmt.Errorf("%w (the token of this request is only valid in datacenter %s, so it was not sent to %s; use a global token)", err, here, dc)
}

// shallowCopy returns a copy of the request that r points to. The caller of a method may use the
// request again.
func shallowCopy(r wire.WithToken) wire.WithToken {
	c := reflect.New(reflect.TypeOf(r).Elem())
	c.Elem().Set(reflect.ValueOf(r).Elem())
	return c.Interface().(wire.WithToken)
}

// RemoteToken returns the token for a request to another datacenter. withheld is true if the secret stays
// here, because it is that of a local token or one that only this agent knows.
func (e *Control) RemoteToken(ctx context.Context, secret string) (token string, withheld bool, err error) {
	if !e.Enabled() || secret == "" || secret == wire.ACLAnonymousSecret {
		return secret, false, nil
	}
	if agent := e.cfg.Settings.AgentCaller; agent != nil && agent(secret) != nil {
		return "", true, nil
	}
	_, t := e.cfg.State().ACLTokenBySecret(nil, secret)
	if t == nil && !e.asksPrimary() && !e.cfg.Consensus.IsLeader() {
		// It may be a new local token.
		if _, err := e.learning.Do(ctx, secret, false, func() (bool, error) { return e.learnToken(secret) }); err != nil {
			return "", false, err
		}
		_, t = e.cfg.State().ACLTokenBySecret(nil, secret)
	}
	if t != nil && t.Local {
		return "", true, nil
	}
	return secret, false, nil
}

// primaryTimeout is how long the primary datacenter may take to say whether it has a token. A follower that has asked the
// leader still waits then.
const primaryTimeout = learnTimeout * 3 / 5

// copiedSoon looks for a token in the primary datacenter. If it is there, copiedSoon waits until this
// server has it, too. It returns wire.ErrRateLimited if there were too many unknown tokens.
func (e *Control) copiedSoon(secret string) (bool, error) {
	primary := wire.Fold(e.cfg.Settings.PrimaryDatacenter)
	if len(e.cfg.Router.Servers(primary)) == 0 {
		return false, nil
	}
	if err := e.guesses.Begin(secret, time.Now()); err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), learnTimeout)
	defer cancel()
	req := &wire.ACLTokenReadRequest{TokenID: secret, TokenIDType: "secret", Datacenter: e.cfg.Settings.PrimaryDatacenter}
	req.Token = secret
	var reply wire.ACLTokenReadReply
	// This datacenter does not know the secret, so it is not that of a local token.
	asked, cancelAsked := context.WithTimeout(ctx, primaryTimeout)
	defer cancelAsked()
	err := e.cfg.Router.Call(asked, wire.MethodACLTokenRead, req, &reply, rpc.CallOptions{Datacenter: primary})
	if err != nil || reply.Token == nil || reply.Token.Local {
		return false, nil
	}
	e.guesses.TakeBack(secret)
	if !e.awaitToken(ctx, secret) {
		return false, fmt.Errorf("%w: this datacenter has not copied the token from %s yet; /v1/acl/replication says why", wire.ErrACLNotFound, req.Datacenter)
	}
	return true, nil
}
