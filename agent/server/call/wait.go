package call

import (
	"context"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/state"
)

// Watch waits until something in ws has changed, or until the caller's rights have changed. It returns false if ctx ends first.
//
// The state store announces most changes of rights through ws. It cannot announce that a token expires, or that it changes in
// another datacenter. To notice these changes, Watch calls lookup at the time c.Until, unless that is zero. If the rights are
// the same, the result says when to look again. A failed lookup that proves no change is repeated after acl.RecheckEvery.
func Watch(ctx context.Context, ws state.WatchSet, c *acl.Caller, lookup func(context.Context) (*acl.Caller, error)) bool {
	defer c.KeepInReport()()
	stamp := c.Stamp() // a number that changes when the rights do
	for recheckAt := c.Until; !recheckAt.IsZero(); {
		if ws.WatchFor(ctx, max(time.Until(recheckAt), acl.RecheckEvery)) == nil {
			return true // something in ws has changed
		}
		if ctx.Err() != nil {
			return false
		}
		current, err := lookup(ctx)
		if acl.Changed(stamp, current, err) {
			return true
		}
		if err == nil {
			recheckAt = current.Until
		}
	}
	return ws.WatchCtx(ctx) == nil
}
