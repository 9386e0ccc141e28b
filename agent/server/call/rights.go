package call

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/acl"
	"lictor/agent/server/state"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// Asker is the caller of a method, and the state from which it is answered.
type Asker struct {
	*acl.Caller
	State *state.Store
	// ListKeys is acl.enable_key_list_policy: lists of keys need a right of their own.
	ListKeys bool
}

// Right says what a method requires of the caller's token. The server that answers a call applies it, and
// not one that forwards the call.
type Right struct {
	free, own bool
	need      func(a *Asker, req any) error
	hide      func(a *Asker, reply any) bool
	sees      func(a *Asker, req any) bool
}

var (
	// Free methods need no token. Either they tell nothing that is worth protecting, or only
	// agents call them for themselves, which wire.Methods controls.
	Free = Right{free: true}
	// Own methods check the token themselves, because the answer depends on it in another way.
	Own = Right{own: true}
)

func (r Right) set() bool { return r.free || r.own || r.need != nil || r.hide != nil }

// Needs returns the right for a method whose requests may be refused.
func Needs[Req any](need func(a *Asker, req *Req) error) Right {
	return Right{need: func(a *Asker, req any) error {
		r, ok := req.(*Req)
		if !ok {
			return fmt.Errorf("%w: the rights of this method are for a %T, not for a %T", wire.ErrPermissionDenied, r, req)
		}
		return need(a, r)
	}}
}

// To returns the right for a method that always needs the same permission.
func To(res acl.Resource, level acl.Level) Right {
	return Right{need: func(a *Asker, _ any) error { return a.Require(res, "", level) }}
}

// Shows returns the right for a method that everybody may call, and whose replies are shortened. The
// function hide removes from the reply what the token does not permit to see, and reports whether it has
// removed something. The reply may share its lists and objects with the state store, so hide replaces
// them and does not change them.
func Shows[Reply any](hide func(a *Asker, reply *Reply) bool) Right {
	return Right{hide: func(a *Asker, reply any) bool { return hide(a, reply.(*Reply)) }}
}

// ShowsIf is like Shows, for callers who may read something of what they ask for, as sees reports. Others must not learn
// whether it exists: not from the index of the reply, nor from when a blocking query ends, nor from a note that something
// is hidden. They get the answer of an empty cluster. It costs nothing, and only changes with their rights.
func ShowsIf[Req, Reply any](sees func(a *Asker, req *Req) bool, hide func(a *Asker, reply *Reply) bool) Right {
	r := Shows(hide)
	r.sees = func(a *Asker, req any) bool { return a.Observe != nil || sees(a, req.(*Req)) } // report mode hides nothing
	return r
}

// And combines a right of Needs or To with one of Shows.
func (r Right) And(shows Right) Right {
	r.hide, r.sees = shows.hide, shows.sees
	return r
}

// SeesSome reports whether the caller may read some objects of each resource.
func (a *Asker) SeesSome(all ...acl.Resource) bool {
	return !slices.ContainsFunc(all, func(res acl.Resource) bool { return !a.MaySome(res, "", acl.Read) })
}

// empty returns a store without objects.
var empty = sync.OnceValue(state.New)

// byServerKey is the key of a context in which a server works for itself, and not for a user.
type byServerKey struct{}

// ByServer returns a context for calls that this server makes for itself. They need no token.
func ByServer(ctx context.Context) context.Context {
	return context.WithValue(ctx, byServerKey{}, true)
}

// ForItself returns a context that needs no token if the peer is a server that sends the request for
// itself, and not for a user. No other peer can claim that, here or in another datacenter.
func ForItself(ctx context.Context, peer rpc.Peer, req any) context.Context {
	if ctx.Value(reportKey{}) != nil {
		nameAgent(peer, req)
	}
	r, ok := req.(interface{ ByServer() *bool })
	if !ok {
		return ctx
	}
	if peer.Classes()&wire.AllowServers == 0 {
		*r.ByServer() = false
	}
	if *r.ByServer() {
		return ByServer(ctx)
	}
	return ctx
}

// Asker returns the caller of a request that is answered only once.
func (ms *Methods) Asker(ctx context.Context, req any) (*Asker, error) {
	now := ms.cfg.State()
	if ms.cfg.Caller == nil || ctx.Value(byServerKey{}) != nil {
		return &Asker{acl.Unrestricted(), now, false}, nil
	}
	c, err := ms.cfg.Caller(ctx, nil, tokenOf(req))
	if err != nil {
		return nil, err
	}
	sentFrom(c, req)
	return &Asker{c, now, ms.cfg.ListKeys}, nil
}

// sentFrom notes for a report where a request comes from. In report mode, every request has a Caller of
// its own. Requests that name no sender are from this agent itself.
func sentFrom(c *acl.Caller, req any) {
	if c.Observe == nil {
		return
	}
	if r, ok := req.(wire.WithToken); ok {
		c.From = cmp.Or(*r.Caller(), "agent "+c.DecidedBy)
	}
}

// reportKey is the key of a context in which a request arrived in report mode.
type reportKey struct{}

// namingAgents returns a handler whose context says whether report mode is on.
func (ms *Methods) namingAgents(handle rpc.Handler) rpc.Handler {
	report := ms.cfg.Report
	if handle == nil || report == nil {
		return handle
	}
	return func(ctx context.Context, c *rpc.Call) error {
		if report.Observer() != nil {
			ctx = context.WithValue(ctx, reportKey{}, true)
		}
		return handle(ctx, c)
	}
}

// nameAgent makes the agent that sent a request its sender, if the request names none. Such a request
// is for the agent itself, or from an agent that does not name the senders: one of Consul, or one
// without access control.
func nameAgent(peer rpc.Peer, req any) {
	if r, ok := req.(wire.WithToken); ok && *r.Caller() == "" {
		*r.Caller() = "agent " + peer.IP().String()
	}
}

func tokenOf(req any) string {
	if r, ok := req.(wire.WithToken); ok {
		return r.RequestToken()
	}
	return ""
}

// WithRights returns a function that applies a right before and after run. It also measures run.
func WithRights[Req, Reply any](ms *Methods, name string, r Right, run func(ctx context.Context, req *Req, reply *Reply) error) func(context.Context, *Req, *Reply) error {
	if key := wire.Methods[name].Metric; key != nil {
		untimed := run
		run = func(ctx context.Context, req *Req, reply *Reply) error {
			defer metrics.MeasureSince(key, time.Now())
			return untimed(ctx, req, reply)
		}
	}
	if ms.cfg.Caller == nil || r.free || r.own {
		return run
	}
	return func(ctx context.Context, req *Req, reply *Reply) error {
		a, err := ms.Asker(ctx, req)
		if err != nil {
			return err
		}
		if r.need != nil {
			if err := r.need(a, req); err != nil {
				return err
			}
		}
		if err := run(ctx, req, reply); err != nil {
			return err
		}
		if r.hide != nil && r.hide(a, reply) && !HasConditions(req) {
			hidden(reply)
		}
		return nil
	}
}

// hidden notes in the metadata of a reply that something was left out.
func hidden(reply any) {
	if m, ok := reply.(interface{ Meta() *wire.QueryMeta }); ok {
		m.Meta().ResultsFilteredByACLs = true
	}
}
