package httpapi

import (
	"context"
	"errors"
	"net/http"
	"sync"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/listener"
	"lictor/rpc/wire"
)

// This file ends a blocking query or a stream when its rights change in a way that the servers cannot see. There are two such
// cases: this agent authorizes the request itself, or this agent gets another default token. In all other cases, the servers end
// the wait. See acl.Caller.Stamp.

// errRetired cancels the context of a blocking query whose listener a reload has closed. The query is then answered at once.
var errRetired = errors.New("the request's listener is closed")

// waitScopes has the permissions on which the answer to a blocking query depends, for routes that this agent authorizes. On the other
// routes, any change of the rules ends the wait.
var waitScopes = map[string]acl.Scope{
	eventListPath:    {acl.ReadAll(acl.Event, "")},
	agentServicePath: {acl.ReadAll(acl.Service, "")},
}

// serveWaiting serves a blocking query or a stream. If the rights of the request change, a blocking query is answered at once with
// the new rights, and a stream ends unless the token still permits it. A blocking query is also answered at once if a reload
// closes its listener.
func (a *API) serveWaiting(w *timedWriter, r *handler.Request, row *compiledRoute) error {
	original := r.Request
	ctx, cancel := context.WithCancelCause(original.Context())
	defer context.AfterFunc(listener.UntilRetired(original), func() {
		if !row.stream && a.stopping.Err() == nil { // if the agent stops, API.run ends the wait
			cancel(errRetired)
		}
	})()
	var watching sync.WaitGroup
	// Two things cancel the handler with ErrNewRights: a new default token, and new rights of a token that this agent checks itself.
	stopWatchingDefault := context.AfterFunc(r.TokenContext(), func() { cancel(handler.ErrNewRights) })
	keptUntil := ctx
	if a.agentAuthorizes(row) {
		c, err := r.Caller()
		if err != nil {
			stopWatchingDefault()
			cancel(nil)
			return r.ExplainRefusal(err)
		}
		watched := *r // a copy for the goroutine, because the handler changes r
		watched.Request = original.WithContext(ctx)
		untilNewRights, release := context.WithCancel(ctx)
		keptUntil = untilNewRights
		watching.Go(func() {
			if a.awaitNewRights(&watched, row, c.StampIn(waitScopes[row.path]), release) {
				cancel(handler.ErrNewRights)
			}
		})
	}
	r.Request = original.WithContext(ctx)
	r.Waits, r.KeptUntil, r.MayPark = true, keptUntil, !a.agentAuthorizes(row)
	err := a.authorizeAndHandle(w, r, row)
	stopWatchingDefault()
	cancel(nil)
	watching.Wait()
	r.Request = original
	r.Waits, r.KeptUntil, r.MayPark = false, nil, false
	cause := context.Cause(ctx)
	interrupted := errors.Is(err, handler.ErrNewRights) || errors.Is(cause, handler.ErrNewRights) || errors.Is(cause, errRetired)
	answerHasBegun := w.status != 0
	if err == nil || !interrupted || answerHasBegun {
		return err
	}
	return a.answerWithCurrentRights(w, r, row)
}

// answerWithCurrentRights answers a request at once, with its current rights.
func (a *API) answerWithCurrentRights(w http.ResponseWriter, r *handler.Request, row *compiledRoute) error {
	r.StartOver(w)
	if err := a.checkAccess(r.Request, row, r.Credential); err != nil {
		return err
	}
	return a.authorizeAndHandle(w, r, row)
}

// agentAuthorizes reports whether this agent authorizes the requests of a route, and not the servers.
func (a *API) agentAuthorizes(row *compiledRoute) bool {
	by := row.right.by
	byAgent := by == agentDecides || by == handlerDecides
	return a.cfg.Backend.AccessControl().Enabled && byAgent
}

// awaitNewRights returns true when the rights of the request's token have changed. stamp identifies the old rights. For a stream, it
// returns true only if the new rights do not permit the stream. It returns false when the context of the request ends.
// release takes the refusals of the old rights out of the report: see Request.KeptUntil.
func (a *API) awaitNewRights(r *handler.Request, row *compiledRoute, stamp uint64, release context.CancelFunc) bool {
	defer func() { release() }()
	lookup := func(context.Context) (*acl.Caller, error) { return r.Caller() }
	scope := waitScopes[row.path]
	for acl.AwaitChange(r.Context(), stamp, scope, lookup) {
		c, err := r.Caller()
		if !row.stream || a.tokenIsRefused(r, row) {
			return true
		}
		if err == nil { // the stream may go on, so wait for the next change
			stamp = c.StampIn(scope)
			release()
			if c.Observe != nil {
				release = a.keepInReport(*r, row)
			}
		}
	}
	return false
}

// keepInReport keeps in the report what the present rights of a stream refuse, until release is called.
func (a *API) keepInReport(r handler.Request, row *compiledRoute) (release context.CancelFunc) {
	r.KeptUntil, release = context.WithCancel(r.Context())
	a.authorize(&r, row)
	return release
}

// tokenIsRefused reports whether the token of a request fails one of the two checks of its route. authorize alone is not enough: in
// report mode it lets the token pass, while checkAccess still enforces the token's rights.
func (a *API) tokenIsRefused(r *handler.Request, row *compiledRoute) bool {
	return wire.RefusedByACLs(a.checkAccess(r.Request, row, r.Credential)) || wire.RefusedByACLs(a.authorize(r, row))
}
