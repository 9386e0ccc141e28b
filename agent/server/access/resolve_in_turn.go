package access

import (
	"context"
	"time"

	"lictor/internal/limit"
	"lictor/rpc/wire"
)

// This file limits how many unknown tokens a server of a secondary datacenter looks up at once, and how long the others wait. The wait
// must end by itself: a call occupies the server meanwhile, and may not notice that its caller has left.

// maxSlotWait is how long a call waits for a lookup slot. It is longer than a lookup takes while the primary datacenter hangs, so an
// outage is detected before the wait ends.
const maxSlotWait = 8 * time.Second

// errNoLookupSlot says nothing about the token, and agents do not take it for an outage.
var errNoLookupSlot = limit.TokenLookups.Errorf("%w: too many unknown tokens are being looked up in the primary datacenter; "+
	"stop the programs that send expired or deleted tokens", wire.ErrBusy)

// lookUpInTurn is like lookUp, but first waits for a slot if the call needs one. Calls with the same token share the slot.
func (e *ACLSystem) lookUpInTurn(ctx context.Context, secret string) error {
	if !e.needsLookupSlot(ctx) {
		return e.lookUp(ctx, secret)
	}
	_, err := e.queuedLookups.Do(ctx, secret, func() (struct{}, error) {
		if err := e.awaitLookupSlot(ctx); err != nil {
			return struct{}{}, err
		}
		defer e.lookupSlots.Release()
		return struct{}{}, e.lookUp(ctx, secret)
	})
	if _, token := e.cfg.State().ACLTokenBySecret(nil, secret); token != nil {
		return nil // whatever the result was, the token has arrived meanwhile
	}
	return err
}

// awaitLookupSlot takes a slot, or returns an error. If the primary datacenter does not answer, a call that gets no slot has the same
// result as a call that gets one: its token counts as unknown.
func (e *ACLSystem) awaitLookupSlot(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, maxSlotWait)
	defer cancel()
	err := e.lookupSlots.Acquire(limited)
	switch {
	case err == nil, ctx.Err() != nil:
		return err
	case e.primaryIsDown.Load():
		return wire.ErrACLNotFound
	}
	return errNoLookupSlot
}

// needsLookupSlot reports whether a request with an unknown token must wait its turn before the primary datacenter is asked.
//
// A read of a token by its secret never waits here, because that is how other agents look up a token. Their lookup has waited for a slot
// at that agent, which would take a second wait for an outage and apply acl.down_policy.
func (e *ACLSystem) needsLookupSlot(ctx context.Context) bool {
	isAgentLookup := ctx.Value(agentLookupKey{}) != nil
	return e.Secondary() && !isAgentLookup
}

type agentLookupKey struct{}

// asAgentLookup marks a call as one with which agents resolve a token: see needsLookupSlot.
func asAgentLookup(ctx context.Context) context.Context {
	return context.WithValue(ctx, agentLookupKey{}, true)
}
