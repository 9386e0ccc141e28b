package httpapi

import (
	"context"
	"errors"
	"net/http"
	"sync"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/agent/httpapi/listener"
	"lictor/rpc/wire"
)

// This file ends a blocking query or a stream when its rights change in a way that the servers cannot see. There are two such
// cases: this agent authorizes the request itself, or this agent gets another default token. In all other cases, the servers end
// the wait. See acl.Caller.Stamp.

// ErrNewRights cancels the context of a request whose rights have changed. The request is then authorized again.
var ErrNewRights = errors.New("the request's permissions have changed")

// errRetired cancels the context of a blocking query whose listener a reload has closed. The query is then answered at once.
var errRetired = errors.New("the request's listener is closed")

// defaultToken notifies requests without a token when the agent's default token changes. The zero value is ready to use, and is
// safe for concurrent use.
type defaultToken struct {
	mu     sync.Mutex // guards the fields below
	secret string
	ctx    context.Context // ends when secret is replaced
	cancel context.CancelFunc
}

// updateLocked records the agent's current default token. If the token has changed, it ends the context of the old token.
func (d *defaultToken) updateLocked(backend Tokens) {
	current, _ := backend.TokenFor(tokens.Default)
	if d.ctx != nil {
		if current == d.secret {
			return
		}
		d.cancel()
	}
	d.secret = current
	d.ctx, d.cancel = context.WithCancel(context.Background())
}

// TokensChanged ends the waits of requests without a token, if the agent's default token has changed.
func (a *API) TokensChanged() {
	d := &a.defaultToken
	d.mu.Lock()
	defer d.mu.Unlock()
	d.updateLocked(a.cfg.Backend)
}

// defaultTokenContext returns a context that ends when secret is not the agent's default token any more.
func (a *API) defaultTokenContext(secret string) context.Context {
	d := &a.defaultToken
	d.mu.Lock()
	defer d.mu.Unlock()
	d.updateLocked(a.cfg.Backend)
	if secret == d.secret {
		return d.ctx
	}
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	return ended
}

// credentialContext returns a context that ends when the request would get another token. That happens only to a request that uses the
// agent's default token.
func (a *API) credentialContext(r *Request) context.Context {
	if r.SentToken() != "" {
		return context.Background()
	}
	return a.defaultTokenContext(r.Token())
}

// serveWaiting serves a blocking query or a stream. If the rights of the request change, a blocking query is answered at once with
// the new rights, and a stream ends unless the token still permits it. A blocking query is also answered at once if a reload
// closes its listener.
func (a *API) serveWaiting(w *timedWriter, r *Request) error {
	original := r.Request
	ctx, cancel := context.WithCancelCause(original.Context())
	defer context.AfterFunc(listener.UntilRetired(original), func() {
		if !r.row.stream && a.stopping.Err() == nil { // if the agent stops, API.run ends the wait
			cancel(errRetired)
		}
	})()
	var watching sync.WaitGroup
	// Two things cancel the handler with errNewRights: a new default token, and new rights of a token that this agent checks itself.
	stopWatchingDefault := context.AfterFunc(a.credentialContext(r), func() { cancel(ErrNewRights) })
	keptUntil := ctx
	if a.agentAuthorizes(r) {
		c, err := a.caller(r)
		if err != nil {
			stopWatchingDefault()
			cancel(nil)
			return a.explainRefusal(r, err)
		}
		watched := *r // a copy for the goroutine, because the handler changes r
		watched.Request = original.WithContext(ctx)
		untilNewRights, release := context.WithCancel(ctx)
		keptUntil = untilNewRights
		watching.Go(func() {
			if a.awaitNewRights(&watched, c.Stamp(), release) {
				cancel(ErrNewRights)
			}
		})
	}
	r.Request = original.WithContext(ctx)
	r.Waits, r.KeptUntil = true, keptUntil
	err := a.authorizeAndHandle(w, r)
	stopWatchingDefault()
	cancel(nil)
	watching.Wait()
	r.Request = original
	r.Waits, r.KeptUntil = false, nil
	cause := context.Cause(ctx)
	interrupted := errors.Is(err, ErrNewRights) || errors.Is(cause, ErrNewRights) || errors.Is(cause, errRetired)
	answerHasBegun := w.status != 0
	if err == nil || !interrupted || answerHasBegun {
		return err
	}
	return a.answerWithCurrentRights(w, r)
}

// answerWithCurrentRights answers a request at once, with its current rights. It bypasses the cache, which may learn of the new rights a
// moment later.
func (a *API) answerWithCurrentRights(w http.ResponseWriter, r *Request) error {
	if r.SentToken() == "" {
		current := a.agentCredential()
		r.Secret, r.Slot = current.Secret, current.Slot
	}
	// Remove the headers that the first attempt may have set.
	for _, name := range []string{seesNothingHeader, filteredHeader, "X-Cache", "Age"} {
		w.Header().Del(name)
	}
	if err := a.checkAccess(r.Request, r.row, r.Credential); err != nil {
		return err
	}
	r.Params = r.Params.Without("index", "hash", "cached")
	return a.authorizeAndHandle(w, r)
}

// agentAuthorizes reports whether this agent authorizes a request, and not the servers.
func (a *API) agentAuthorizes(r *Request) bool {
	by := r.row.right.by
	byAgent := by == agentDecides || by == handlerDecides
	return a.cfg.Backend.AccessControl().Enabled && byAgent
}

// awaitNewRights returns true when the rights of the request's token have changed. stamp identifies the old rights. For a stream, it
// returns true only if the new rights do not permit the stream. It returns false when the context of the request ends.
// release takes the refusals of the old rights out of the report: see request.keptUntil.
func (a *API) awaitNewRights(r *Request, stamp uint64, release context.CancelFunc) bool {
	defer func() { release() }()
	lookup := func(context.Context) (*acl.Caller, error) { return a.caller(r) }
	for acl.AwaitChange(r.Context(), stamp, lookup) {
		c, err := a.caller(r)
		if !r.row.stream || a.tokenIsRefused(r) {
			return true
		}
		if err == nil { // the stream may go on, so wait for the next change
			stamp = c.Stamp()
			release()
			if c.Observe != nil {
				release = a.keepInReport(*r)
			}
		}
	}
	return false
}

// keepInReport keeps in the report what the present rights of a stream refuse, until release is called.
func (a *API) keepInReport(r Request) (release context.CancelFunc) {
	r.KeptUntil, release = context.WithCancel(r.Context())
	a.authorize(&r)
	return release
}

// tokenIsRefused reports whether the token of a request fails one of the two checks of its route. authorize alone is not enough: in
// report mode it lets the token pass, while checkAccess still enforces the token's rights.
func (a *API) tokenIsRefused(r *Request) bool {
	return wire.RefusedByACLs(a.checkAccess(r.Request, r.row, r.Credential)) || wire.RefusedByACLs(a.authorize(r))
}

// checkRightsUnchanged returns errNewRights if a request has waited, and its answer may have been made with rights that the token
// has lost since. It must be called before such an answer is written.
func (a *API) checkRightsUnchanged(r *Request) error {
	switch {
	case !r.Waits:
		return nil
	case errors.Is(context.Cause(r.Context()), ErrNewRights):
		return ErrNewRights
	case r.rightsStamp == 0: // this agent has not looked at the token: only the servers have decided
		return nil
	}
	// The agent also answers waiting requests when it stops, and their contexts have ended by then.
	c, err := a.cfg.Backend.Authorize(context.WithoutCancel(r.Context()), r.Token())
	if err != nil || c.Stamp() != r.rightsStamp {
		return ErrNewRights
	}
	return nil
}

// mayWait reports whether a request is a blocking query or a stream.
func (r *Request) mayWait() bool {
	return r.row.stream || r.Params.Has("index") || r.Params.Has("hash")
}

// IsRead reports whether a request changes nothing, so that its handler may run twice.
func (r *Request) IsRead() bool { return r.Method == http.MethodGet }
