package call

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/acl"
	"lictor/agent/server/state"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

// This file applies ACLs to calls. Each method has a Right, which can refuse a request before it runs, and can remove objects
// from the reply. In report mode, the decisions of the ACL rules are recorded, and enforced only for the resource acl.

// Asker is the caller of a method, together with the state store from which the call is answered.
type Asker struct {
	*acl.Caller
	State *state.Store
	// ListKeys is acl.enable_key_list_policy: lists of KV keys need a right of their own.
	ListKeys bool
	// Scope has the permissions on which the answer can depend: see Right.Within.
	Scope acl.Scope
}

// Stamp identifies the caller's rights, as far as the answer can depend on them.
func (a *Asker) Stamp() uint64 { return a.StampIn(a.Scope) }

// Right says what a method requires of the caller's token. It is applied by the server that answers a call, not by a server
// that only forwards the call.
type Right struct {
	free, inHandler bool                               // see Free and InHandler
	need            func(a *Asker, req any) error      // refuses the request; see Needs and To
	hide            func(a *Asker, reply any) bool     // removes objects from the reply; see Shows
	mayReadSome     func(a *Asker, req any) bool       // see OnlyIf
	filter          func(reply any, expr string) error // see Filters
	scope           func(a *Asker, req any) acl.Scope  // see Within
}

var (
	// Free methods need no token. Either they reveal nothing that is worth protecting, or only agents call them on their own
	// behalf, which wire.Methods enforces.
	Free = Right{free: true}
	// InHandler methods check the token themselves, because the other kinds of Right cannot express what they need.
	InHandler = Right{inHandler: true}
)

// isSet reports whether the right says anything about the caller's token.
func (r Right) isSet() bool { return r.free || r.inHandler || r.need != nil || r.hide != nil }

// Needs returns the right for a method that refuses a request if the function need returns an error.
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

// Shows returns the right for a method that any token may call, and whose replies are filtered by the token's rights. The
// function hide removes from the reply the objects that the token may not read, and reports whether it has removed any. The
// reply may share its lists and objects with the state store, so hide must replace them instead of changing them.
func Shows[Reply any](hide func(a *Asker, reply *Reply) bool) Right {
	return Right{hide: func(a *Asker, reply any) bool { return hide(a, reply.(*Reply)) }}
}

// Filters returns the part of a right that applies the filter expression of a read to its reply. The filter runs after Shows.
// If it ran on hidden objects too, it would leak them through the metadata of the reply, through errors, and through timing.
// Read methods without Filters ignore the expression.
func Filters[Reply any](apply func(reply *Reply, expr string) error) Right {
	return Right{filter: func(reply any, expr string) error { return apply(reply.(*Reply), expr) }}
}

// IgnoringBadFilters returns r for a method on which Consul does not filter. A program may send it the filter of another list, so an
// invalid expression is no error.
func (r Right) IgnoringBadFilters() Right {
	apply := r.filter
	r.filter = func(reply any, expr string) error {
		if err := apply(reply, expr); !errors.Is(err, wire.ErrBadFilter) {
			return err
		}
		return nil
	}
	return r
}

// Lists is Shows and Filters for a reply with one list. The caller gets the objects that mayRead permits.
func Lists[Reply, T any](list func(*Reply) *[]T, mayRead func(*Asker, T) bool) Right {
	return Shows(func(a *Asker, r *Reply) (hidSome bool) {
		*list(r), hidSome = Keep(a, *list(r), mayRead)
		return hidSome
	}).And(Filters(func(r *Reply, expr string) (err error) {
		*list(r), err = filter.List(expr, *list(r))
		return err
	}))
}

// Keep returns the items that mayRead permits, and whether it has left any out. It does not change
// the list, which may be shared.
func Keep[T any](a *Asker, items []T, mayRead func(*Asker, T) bool) ([]T, bool) {
	firstHidden := slices.IndexFunc(items, func(v T) bool { return !mayRead(a, v) })
	if firstHidden < 0 {
		return items, false
	}
	readable := append(make([]T, 0, len(items)-1), items[:firstHidden]...)
	for _, v := range items[firstHidden+1:] {
		if mayRead(a, v) {
			readable = append(readable, v)
		}
	}
	return readable, true
}

// OnlyIf returns the right r, restricted to callers for whom mayReadSome reports that they may read some of the requested data. Other
// callers must not learn whether the data exists: not from the index of the reply, not from the time at which a blocking query
// ends, and not from the flag ResultsFilteredByACLs. They get the answer of an empty cluster. That answer is cheap, and
// changes only when their rights change.
func OnlyIf[Req any](mayReadSome func(a *Asker, req *Req) bool, r Right) Right {
	r.mayReadSome = func(a *Asker, req any) bool {
		inReportMode := a.Observe != nil // report mode records the decision, and hides nothing
		return mayReadSome(a, req.(*Req)) || inReportMode
	}
	return r
}

// Within returns r for a read whose answer depends only on the permissions that the function scope returns. An edit of other permissions
// neither wakes its blocking queries, nor changes the stamp of its answers. Without Within, every edit of the caller's rules does both.
func (r Right) Within[Req any](scope func(a *Asker, req *Req) acl.Scope) Right {
	r.scope = func(a *Asker, req any) acl.Scope { return scope(a, req.(*Req)) }
	return r
}

// And combines rights of different kinds: one of Needs or To, one of Shows, one of Filters. It panics if other
// is from Needs, To or OnlyIf.
func (r Right) And(other Right) Right {
	if other.need != nil || other.mayReadSome != nil {
		panic("call: the right that refuses callers comes first")
	}
	if other.hide != nil {
		r.hide = other.hide
	}
	if other.filter != nil {
		r.filter = other.filter
	}
	return r
}

// hideUnreadable removes from a reply the objects that the caller may not read, and sets ResultsFilteredByACLs. The flag is
// not set if the request selects by tags or metadata, because the flag would tell the caller that a hidden object has them.
func (r Right) hideUnreadable(a *Asker, req, reply any) {
	if r.hide == nil || !r.hide(a, reply) {
		return
	}
	if c, ok := req.(interface{ HasConditions() bool }); ok && c.HasConditions() {
		return
	}
	if m, ok := reply.(interface{ Meta() *wire.QueryMeta }); ok {
		m.Meta().ResultsFilteredByACLs = true
	}
}

// SeesSome reports whether the caller may read some objects of each resource.
func (a *Asker) SeesSome(resources ...acl.Resource) bool {
	return !slices.ContainsFunc(resources, func(res acl.Resource) bool { return !a.MaySome(res, "", acl.Read) })
}

// emptyStore returns a store without objects.
var emptyStore = sync.OnceValue(state.New)

// byServerKey marks a context in which a server acts on its own behalf, and not for a user.
type byServerKey struct{}

// ByServer returns a context for calls that this server makes for itself. They need no token.
func ByServer(ctx context.Context) context.Context {
	return context.WithValue(ctx, byServerKey{}, true)
}

// ForItself returns the context for a request from peer. A request can claim, with its flag ByServer, that a server sends it on its own
// behalf and not for a user. If the peer is a server, calls with the returned context then need no token. For any other peer,
// ForItself clears the flag in req, so that the false claim is not forwarded either. It also calls fillInSender and
// dropUnprovedKey.
func (ms *Methods) ForItself(ctx context.Context, peer rpcserver.Peer, req any) context.Context {
	ms.fillInSender(peer, req)
	dropUnprovedKey(peer, req)
	r, ok := req.(interface{ ByServer() *bool })
	if !ok {
		return ctx
	}
	isServer := peer.Classes()&wire.AllowServers != 0
	if !isServer {
		*r.ByServer() = false
	}
	if *r.ByServer() {
		return ByServer(ctx)
	}
	return ctx
}

// fillInSender names the peer as the sender of a request that names no sender. Only report mode needs that. Such a request is either
// the agent's own, or comes from an agent that does not name senders: a Consul agent, or an agent without access control.
func (ms *Methods) fillInSender(peer rpcserver.Peer, req any) {
	if r, ok := req.(wire.WithToken); ok && ms.cfg.Report.Observer() != nil && *r.Caller() == "" {
		*r.Caller() = "agent " + peer.IP().String()
	}
}

// Asker resolves the token of a request, which may need a call to another server. It does not watch for later changes of the rights.
func (ms *Methods) Asker(ctx context.Context, req wire.WithToken) (*Asker, error) {
	return ms.asker(ctx, InHandler, ms.cfg.State(), nil, req)
}

// asker resolves the caller of a method with the right r. It adds channels to ws that are closed when the caller's token may
// have changed.
func (ms *Methods) asker(ctx context.Context, r Right, s *state.Store, ws state.WatchSet, req any) (*Asker, error) {
	aclsAreOff := ms.cfg.Caller == nil
	needsNoToken := aclsAreOff || r.free || ctx.Value(byServerKey{}) != nil
	if needsNoToken {
		return &Asker{Caller: acl.Unrestricted(), State: s}, nil
	}
	withToken, carriesToken := req.(wire.WithToken)
	if !carriesToken {
		withToken = &wire.WriteRequest{} // anonymous
	}
	c, err := ms.cfg.Caller(ctx, ws, withToken.RequestToken())
	if err != nil {
		return nil, err
	}
	if c.Observe != nil && carriesToken {
		// Report mode records who has sent the request. c may be changed, because in this mode every request gets its own copy.
		c.From = cmp.Or(*withToken.Caller(), "agent "+c.DecidedBy) // DecidedBy is the name of this agent
	}
	a := &Asker{Caller: ms.withOwnNode(c, s, ws, req), State: s, ListKeys: ms.cfg.ListKeys}
	if r.scope != nil {
		a.Scope = r.scope(a, req)
	}
	return a, nil
}

// withTimer returns a function that calls run and measures its duration, if the method has a metric.
func withTimer(method string, run untypedFunc) untypedFunc {
	key := wire.Methods[method].Metric
	if key == nil {
		return run
	}
	return func(ctx context.Context, req, reply any) error {
		defer metrics.MeasureSince(key, time.Now())
		return run(ctx, req, reply)
	}
}

// withRights returns a function that checks the request before run, and filters the reply after run. It also measures the
// duration of run, if the method has a metric.
func withRights(ms *Methods, name string, r Right, run untypedFunc) untypedFunc {
	run = withTimer(name, run)
	aclsAreOff := ms.cfg.Caller == nil
	if aclsAreOff || r.free || r.inHandler {
		return run
	}
	return func(ctx context.Context, req, reply any) error {
		a, err := ms.asker(ctx, r, ms.cfg.State(), nil, req)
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
		r.hideUnreadable(a, req, reply)
		return nil
	}
}
