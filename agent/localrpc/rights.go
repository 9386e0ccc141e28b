package localrpc

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/gossip"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// mayRun returns an error unless the caller may run a request. The session must be ready.
func (c *session) mayRun(ctx context.Context, head *requestHeader, r row, body any) error {
	switch {
	case r.access == accessBeforeAuth, r.access == accessAnyone, c.trusted:
		return nil
	case c.caller.InSocketGroup && !concernsGossipKeys(r, body):
		return nil
	}
	route, hasRoute := r.routeFor(head, body)
	if !hasRoute || c.s.api == nil {
		return c.errOnlyTrusted(head.Command)
	}
	return c.checkLikeAPI(ctx, head, route, r.rightFor(body))
}

// checkLikeAPI returns an error unless the HTTP API would let the caller use a route, for which a token needs the permission right.
func (c *session) checkLikeAPI(ctx context.Context, head *requestHeader, route route, right acl.Permission) error {
	if err := c.s.api.CheckSettings(route.method, route.path, c.addr); err != nil {
		return fmt.Errorf("%w: http_config forbids %s, except for root and the agent's own user: %w", wire.ErrPermissionDenied, head.Command, err)
	}
	if right.Resource == acl.Agent {
		right.Name = c.s.node
	}
	refusal := c.s.api.CheckUser(route.method, route.path, c.caller)
	aclsAreOff := c.s.authorize == nil
	switch {
	case aclsAreOff:
		return refusal
	case refusal == nil:
		return c.s.require(ctx, c.s.tokenOrDefault(head), right)
	case head.token() == "":
		return fmt.Errorf("%w. Or send a token with %s", refusal, right)
	}
	// The caller is admitted only because of its token.
	holder, err := c.s.authorize(ctx, head.token())
	if err != nil {
		return err
	}
	return holder.RequireWithKnownToken(right)
}

// errOnlyTrusted returns the refusal of a command that the HTTP API does not have.
func (c *session) errOnlyTrusted(command string) error {
	switch {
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

// operatesAgent reports whether the caller needs no token for the commands that concern only this agent.
func (c *session) operatesAgent() bool { return c.trusted || c.caller.InSocketGroup }

// tokenOrDefault returns the token of a request, or the agent's default token if the request has none.
func (s *Server) tokenOrDefault(head *requestHeader) string {
	token := head.token()
	if token == "" && s.defaultToken != nil {
		token, _ = s.defaultToken()
	}
	return token
}

// holderOf returns what a token permits.
func (s *Server) holderOf(ctx context.Context, token string) (*acl.Caller, error) {
	if s.authorize == nil {
		return acl.Unrestricted(), nil
	}
	holder, err := s.authorize(ctx, token)
	if err == nil && holder.Observe != nil { // in report mode, no other request shares holder
		holder.From = acl.Sender(netip.Addr{}, s.node)
	}
	return holder, err
}

// require returns an error unless a token has a permission. The commands that affect the whole cluster without passing through a
// server call it for trusted callers too.
func (s *Server) require(ctx context.Context, token string, right acl.Permission) error {
	holder, err := s.holderOf(ctx, token)
	switch {
	case err != nil:
		return err
	case right == nodeRead && holder.MaySome(acl.Node, "", acl.Read): // visibleMembers leaves out the other nodes
		return nil
	case right == operatorRead && holder.Rules().Allow(acl.Agent, s.node, acl.Read):
		// That is enough for this agent's encryption status, and the servers check the token again for that of other agents.
		return nil
	}
	return holder.Require(right.Resource, right.Name, right.Level)
}

// visibleMembers returns the members of a pool that the caller may read. someHidden is true if there are others.
func (c *session) visibleMembers(ctx context.Context, head *requestHeader, kind gossip.Kind) (_ []serf.Member, someHidden bool, _ error) {
	all := c.s.backend.Members(kind)
	visible := slices.Clone(all)
	if c.operatesAgent() {
		return visible, false, nil
	}
	holder, err := c.s.holderOf(ctx, c.s.tokenOrDefault(head))
	if err != nil {
		return nil, false, err
	}
	visible = slices.DeleteFunc(visible, func(m serf.Member) bool {
		node := m.Name
		if kind == gossip.WAN {
			node = strings.TrimSuffix(node, "."+m.Tags["dc"])
		}
		return !holder.May(acl.Node, node, acl.Read)
	})
	return visible, len(visible) < len(all), nil
}

// concernsGossipKeys reports whether a request can read or change gossip keys.
func concernsGossipKeys(r row, body any) bool {
	if q, isQuery := body.(*queryRequest); isQuery {
		return strings.HasPrefix(q.Name, serf.InternalQueryPrefix) // Serf lists and changes keys with such queries
	}
	return r.right.Resource == acl.Keyring
}

// hangUpWhenRefused ends the connection when the caller loses the right to the log stream that head has opened. The protocol has no
// record that ends a single stream. hangUpWhenRefused also returns when ctx ends.
func (c *session) hangUpWhenRefused(ctx context.Context, head *requestHeader) {
	for sleep.For(ctx, acl.RecheckEvery) {
		if err := c.checkLikeAPI(ctx, head, monitorRoute, agentRead); wire.RefusedByACLs(err) {
			c.s.warn("connection closed: the caller has lost its right", "command", head.Command, "from", c.caller.Name, "err", err)
			c.hangUp()
			return
		}
	}
}
