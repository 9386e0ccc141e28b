package localrpc

import (
	"context"
	"strings"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// mayRun returns an error unless the caller may run a request. The caller's user, group or auth key decides first. If that
// refuses and access control is on, the token in the request can still permit it.
func (c *session) mayRun(ctx context.Context, head *requestHeader, need access, body any) error {
	if c.caller.InSocketGroup && !concernsGossipKeys(head.Command, body) {
		return nil
	}
	refusal := c.checkCaller(ctx, head, need)
	if refusal == nil || c.s.permits == nil || head.token() == "" {
		return refusal
	}
	right, tokenCanPermit := rightFor(head.Command, body)
	onlyReads := need == accessReadMembers || need == accessReadAgent
	switch {
	case tokenCanPermit:
		return c.s.permits(ctx, head.token(), right)
	case head.Command == cmdStop: // stop needs no permission, because it ends only the caller's own streams
		return nil
	case onlyReads && c.caller.Socket: // for a caller over TCP, checkCaller has already checked the token
		return c.s.backend.MayRead(ctx, head.token(), need == accessReadAgent)
	}
	return refusal
}

// concernsGossipKeys reports whether a request can read or change gossip keys.
func concernsGossipKeys(command string, body any) bool {
	if q, isQuery := body.(*queryRequest); isQuery {
		return strings.HasPrefix(q.Name, serf.InternalQueryPrefix) // Serf lists and changes keys with such queries
	}
	right, tokenCanPermit := rightFor(command, body)
	return tokenCanPermit && right.Resource == acl.Keyring
}

// hangUpWhenRefused ends the connection when the token that has opened a stream loses the right to it. The protocol has no record
// that ends a single stream. hangUpWhenRefused also returns when ctx ends.
func (c *session) hangUpWhenRefused(ctx context.Context, head *requestHeader) {
	right, _ := rightFor(head.Command, nil)
	for sleep.For(ctx, acl.RecheckEvery) {
		if err := c.s.permits(ctx, head.token(), right); wire.RefusedByACLs(err) {
			c.s.warn("connection closed: the token has lost its right", "command", head.Command, "from", c.caller.Name, "err", err)
			c.hangUp()
			return
		}
	}
}

// rightFor returns the permission that an untrusted caller's token needs for a command. It is the same as on the HTTP
// API. body is the body of the request. rightFor returns false for commands that only Serf has, which no token permits.
// It also returns false for commands with accessReadMembers or accessReadAgent: Backend.MayRead decides about those.
func rightFor(command string, body any) (acl.Permission, bool) {
	switch command {
	case cmdJoin, cmdLeave, cmdReload, cmdReloadRun:
		return acl.Permission{Resource: acl.Agent, Level: acl.Write}, true
	case cmdMonitor:
		return acl.Permission{Resource: acl.Agent, Level: acl.Read}, true
	case cmdForceLeave, cmdVerify:
		return acl.Permission{Resource: acl.Operator, Level: acl.Write}, true
	case cmdListKeys:
		return acl.Permission{Resource: acl.Keyring, Level: acl.Read}, true
	case cmdInstallKey, cmdUseKey, cmdRemoveKey:
		return acl.Permission{Resource: acl.Keyring, Level: acl.Write}, true
	}
	switch req := body.(type) {
	case *wire.KeyringRequest:
		if req.Operation == wire.KeyringList {
			return rightFor(cmdListKeys, nil)
		}
		return rightFor(cmdInstallKey, nil)
	case *eventFireRequest:
		return acl.Permission{Resource: acl.Event, Name: req.Event.Name, Level: acl.Write}, true
	}
	return acl.Permission{}, false
}
