package access

import (
	"cmp"
	"context"
	"errors"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file resolves tokens on a server that is behind the leader. The state of such a server may still have tokens and rights
// that were deleted, so the server asks the leader. A server that is cut off from the leader asks another server that has a leader
// (see call.Methods.Relay). In this file, "the leader" also stands for that server.

const (
	// leaderRightsTTL is how long the leader's answer about a token is cached.
	leaderRightsTTL = 2 * time.Second
	// leaderRightsTimeout is how long the leader may take to answer. After the timeout, the state of this server decides.
	leaderRightsTimeout = 2 * time.Second
)

// leaderToAsk returns the address of the leader if the leader must decide about a token, and otherwise "". It adds a channel to ws
// that is closed when the address changes.
func (e *ACLSystem) leaderToAsk(ws state.WatchSet, secret string) string {
	leader, valid := e.calls.Relay()
	ws.Add(valid.Done())
	if leader == "" || e.needsNoLeader(secret) {
		return ""
	}
	return leader
}

// callerAtLeader is Caller for a server that is behind the leader at addr. If the leader gives no answer, decided is false, and
// the state of this server must decide.
func (e *ACLSystem) callerAtLeader(ctx context.Context, ws state.WatchSet, addr, secret string) (c *acl.Caller, decided bool, err error) {
	c, err = e.rightsAtLeader(ctx, addr, cmp.Or(secret, wire.ACLAnonymousSecret))
	switch {
	case err == nil:
		return e.cfg.Settings.Report.Watch(c), true, nil
	case !wire.RefusedByACLs(err): // the leader has not answered
		return nil, false, nil
	case secret == "": // the anonymous token is valid even before the leader has made it
		return nil, false, nil
	case !e.InReportMode():
		return nil, true, err
	}
	// The leader has refused the token. In report mode, an unknown token gets the rights of the anonymous token.
	c, err = e.Caller(ctx, ws, "")
	if err != nil {
		return nil, true, err
	}
	return c.AsUnknown(), true, nil
}

// needsNoLeader reports whether the rights of a secret do not depend on the tokens of this datacenter.
func (e *ACLSystem) needsNoLeader(secret string) bool {
	agentCaller := e.cfg.Settings.AgentCaller
	isAgentSecret := agentCaller != nil && secret != "" && agentCaller(secret) != nil
	return isAgentSecret || e.lacksGlobalTokens() || isServersToken(e.cfg.State(), nil, secret)
}

// rightsAtLeader resolves a token at the leader, whose address is addr.
func (e *ACLSystem) rightsAtLeader(ctx context.Context, addr, secret string) (*acl.Caller, error) {
	if entry := e.callersFromLeader.get(secret); entry != nil && entry.valid(noStore) {
		return entry.caller, nil
	}
	return e.leaderLookups.Do(ctx, secret, func() (*acl.Caller, error) {
		cachedUntil := time.Now().Add(leaderRightsTTL)
		grant, err := e.readGrant(ctx, addr, secret)
		if err != nil {
			return nil, err
		}
		c, err := e.callerOf(grant)
		if err != nil {
			return nil, err
		}
		c.Until = cachedUntil
		if expiry := grant.Token.ExpirationTime; expiry != nil && expiry.Before(cachedUntil) {
			c.Until = *expiry
		}
		e.callersFromLeader.put(secret, &resolvedCaller{caller: c, expires: c.Until})
		return c, nil
	})
}

// readGrant reads a token with its roles and policies from the server at addr.
func (e *ACLSystem) readGrant(ctx context.Context, addr, secret string) (*acl.Grant, error) {
	ctx, cancel := context.WithTimeout(ctx, leaderRightsTimeout)
	defer cancel()
	call := func(ctx context.Context, method string, args, reply any) error {
		return e.calls.CallServer(ctx, addr, method, args, reply)
	}
	req := &wire.ACLTokenReadRequest{TokenID: secret, TokenIDType: "secret", Datacenter: e.cfg.Datacenter}
	req.Token = secret
	var reply wire.ACLTokenReadReply
	err := call(ctx, wire.MethodACLTokenRead, req, &reply)
	switch {
	case errors.Is(err, wire.ErrACLNotFound), err == nil && reply.Token == nil:
		return nil, wire.ErrACLNotFound
	case err != nil:
		return nil, err
	case reply.Token.Local && !e.calls.Here(reply.SourceDatacenter):
		// The leader has forwarded the request to the primary datacenter, whose local tokens are not valid here.
		return nil, wire.ErrACLNotFound
	}
	grant, err := acl.ReadGrant(ctx, call, e.cfg.Datacenter, secret, reply.Token)
	if err == nil {
		grant.Shared = &e.shared
	}
	return grant, err
}
