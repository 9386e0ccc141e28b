package call

import (
	"context"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/state"
)

// Watch waits until something in ws has changed, or until the caller's rights in a.Scope have changed. It returns false if ctx ends first.
//
// ws announces a change of the token, and a.Follow an edit of its roles and policies. Nothing announces that a token expires, or that it
// changes in another datacenter. To notice these changes, Watch calls lookup at the time a.Until, unless that is zero. If the rights are
// the same, the result says when to look again. A failed lookup that proves no change is repeated after acl.RecheckEvery.
func Watch(ctx context.Context, ws state.WatchSet, a *Asker, lookup func(context.Context) (*acl.Caller, error)) bool {
	defer a.KeepInReport()()
	if a.Follow != nil {
		edited, stop := a.Follow(a.Scope)
		defer stop()
		ws.Add(edited)
	}
	for recheckAt := a.Until; !recheckAt.IsZero(); {
		if ws.WatchFor(ctx, max(time.Until(recheckAt), acl.RecheckEvery)) == nil {
			return true // something in ws has changed
		}
		if ctx.Err() != nil {
			return false
		}
		current, err := lookup(ctx)
		if acl.Changed(a.Stamp(), a.Scope, current, err) {
			return true
		}
		if err == nil {
			recheckAt = current.Until
		}
	}
	return ws.WatchCtx(ctx) == nil
}
