package localrpc

import (
	"context"
	"fmt"
	"net/netip"
	"strings"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// mayRun returns an error unless the caller may run a request. Each of these three rules can permit the request:
//  1. The caller is in the group of the unix socket, and the request does not concern gossip keys.
//  2. checkCaller permits the request.
//  3. ACLs are on, and the caller has sent a token that permits the request.
func (c *session) mayRun(ctx context.Context, head *requestHeader, r row, body any) error {
	if c.caller.InSocketGroup && !concernsGossipKeys(r, body) {
		return nil
	}
	refusal := c.checkCaller(ctx, head, r)
	aclsAreOff := c.s.authorize == nil
	if refusal == nil || aclsAreOff || head.token() == "" {
		return refusal
	}
	switch {
	case head.Command == cmdStop: // stop needs no permission, because it ends only the caller's own streams
		return nil
	case r.access == accessPrivileged && r.right != ignoresToken:
		return c.s.requireOwnToken(ctx, head.token(), r.rightFor(body))
	case r.access == accessRead && c.caller.Socket: // for a caller over TCP, checkCaller has already checked the token
		return c.s.mayRead(ctx, head.token(), r.right.Resource)
	}
	return refusal
}

// checkCaller permits the requests for which a caller need not send a token, and returns the refusal for all others:
//   - Every caller may use the commands with accessBeforeAuth and accessAnyone.
//   - A trusted caller may use every command. That is a caller with rpc_auth_key or, if none is set, root, the agent's own user, or
//     the user in unix_sockets.
//   - An untrusted caller over TCP may stop its own streams, and may read what its token permits, or else the agent's default token.
func (c *session) checkCaller(ctx context.Context, head *requestHeader, r row) error {
	command := head.Command
	overTCP := !c.caller.Socket
	stopsOwnStream := command == cmdStop && overTCP
	switch {
	case r.access == accessBeforeAuth, r.access == accessAnyone, c.trusted, stopsOwnStream:
		return nil
	case r.access == accessRead && overTCP:
		return c.s.mayRead(ctx, c.s.tokenOrDefault(head), r.right.Resource)
	case c.caller.InSocketGroup: // mayRun has already permitted all other commands of this group
		return fmt.Errorf("Permission denied: %s can read or change gossip keys, which the group in unix_sockets may not do. "+
			"Run the command as root, as the agent's own user, or as the user in unix_sockets", command)
	case c.caller.Unknown != nil:
		return fmt.Errorf("Permission denied: %s is for the agent's own user and root, and the user of this caller is unknown: %w: "+
			"use a unix:// socket or rpc_auth_key",
			command, c.caller.Unknown)
	}
	return fmt.Errorf("Permission denied: %s is for the agent's own user and root, not for %s",
		command, c.caller.Name)
}

// tokenOrDefault returns the token of a request, or the agent's default token if the request has none.
func (s *Server) tokenOrDefault(head *requestHeader) string {
	token := head.token()
	if token == "" && s.defaultToken != nil {
		token, _ = s.defaultToken()
	}
	return token
}

// requireOwnToken checks the token of a caller who is admitted only because of that token. ACLs must be on.
func (s *Server) requireOwnToken(ctx context.Context, token string, right acl.Permission) error {
	holder, err := s.authorize(ctx, token)
	if err != nil {
		return err
	}
	if right.Resource == acl.Agent {
		right.Name = s.node
	}
	return holder.RequireWithKnownToken(right)
}

// requireWrite returns an error if ACLs are on and the token may not write an object. It is for commands that affect the whole cluster
// without passing through a server. Trusted callers need a token for those too.
func (s *Server) requireWrite(ctx context.Context, token string, res acl.Resource, name string) error {
	if s.authorize == nil {
		return nil
	}
	holder, err := s.authorize(ctx, token)
	if err != nil {
		return err
	}
	return holder.Require(res, name, acl.Write)
}

// mayRead returns an error if ACLs are on and the token may not read the member list (acl.Node), the information about this agent
// (acl.Agent), or the encryption status (acl.Operator). agent:read is enough for the encryption status, because the servers check the
// token again for that of other agents.
func (s *Server) mayRead(ctx context.Context, token string, res acl.Resource) error {
	if s.authorize == nil {
		return nil
	}
	holder, err := s.authorize(ctx, token)
	if err != nil {
		return err
	}
	if holder.Observe != nil { // in report mode, no other request shares holder
		holder.From = acl.Sender(netip.Addr{}, s.node)
	}
	switch {
	case res == acl.Node:
		return holder.RequireAll(acl.Node, "", acl.Read)
	case res == acl.Agent || holder.Rules().Allow(acl.Agent, s.node, acl.Read):
		return holder.Require(acl.Agent, s.node, acl.Read)
	}
	return holder.Require(res, "", acl.Read)
}

// concernsGossipKeys reports whether a request can read or change gossip keys.
func concernsGossipKeys(r row, body any) bool {
	if q, isQuery := body.(*queryRequest); isQuery {
		return strings.HasPrefix(q.Name, serf.InternalQueryPrefix) // Serf lists and changes keys with such queries
	}
	return r.right.Resource == acl.Keyring
}

// hangUpWhenRefused ends the connection when the token that has opened a stream loses the right to it. The protocol has no record
// that ends a single stream. hangUpWhenRefused also returns when ctx ends.
func (c *session) hangUpWhenRefused(ctx context.Context, head *requestHeader, right acl.Permission) {
	for sleep.For(ctx, acl.RecheckEvery) {
		if err := c.s.requireOwnToken(ctx, head.token(), right); wire.RefusedByACLs(err) {
			c.s.warn("connection closed: the token has lost its right", "command", head.Command, "from", c.caller.Name, "err", err)
			c.hangUp()
			return
		}
	}
}
