package guard

import (
	"context"
	"slices"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/members"
)

// A client agent performs two actions directly through gossip, where no server sees the request: it fires user events,
// and it forces members to leave. If its access control is weaker than that of its servers, a server must authorize
// these actions.

// isWeakerThanServers reports whether this is a client agent whose access control is weaker than that of one of its servers. The
// result depends on this agent's settings, and on what a server that has not left announces in gossip:
//
//	this client agent                         true if a server announces
//	ACLs disabled, or report mode             all the given protections
//	enforces, default_policy = "allow"        all the given protections, and DenyByDefault
//	enforces, any other default_policy        (never true)
//
// A protection is a setting of access control that a server announces: see members.Protections.
func (g *Guard) isWeakerThanServers(protections members.Protections) bool {
	enforces := g.cfg.ACL.Enabled && !g.InReportMode()
	isAtLeastAsStrict := enforces && g.cfg.ACL.DefaultPolicy != "allow"
	if g.cfg.Server || isAtLeastAsStrict {
		return false
	}
	if enforces {
		protections |= members.DenyByDefault
	}
	return slices.ContainsFunc(members.Servers(g.cfg.LAN.ServerMembers()), func(s members.Member) bool {
		return s.Status != serf.StatusLeft && s.Has().Includes(protections)
	})
}

// FiresThroughServer reports whether this agent must fire its events through a server, so that the server checks the token. That
// is so for a client agent in two cases:
//   - The agent has ACLs disabled, and a server has them enabled. That server may run Consul, or be in report mode.
//   - The agent has ACLs enabled, but is weaker than a server that announces Enforcing.
func (g *Guard) FiresThroughServer() bool {
	if !g.cfg.ACL.Enabled {
		return g.isWeakerThanServers(members.AccessControl) // "ACLs are enabled": the only protection that Consul servers announce
	}
	return g.isWeakerThanServers(members.Enforcing)
}

// AuthorizeForceLeave asks the servers whether the token may remove members, if their access control is stricter than this agent's. It
// returns nil if the force-leave may proceed.
//
// Only servers that announce Enforcing count as stricter, even if this agent has ACLs disabled. A server in
// report mode would refuse nothing. Consul servers never announce Enforcing, so if all servers run Consul, this agent decides
// alone.
func (g *Guard) AuthorizeForceLeave(ctx context.Context, token string) error {
	if !g.isWeakerThanServers(members.Enforcing) {
		return nil
	}
	return acl.AskServers(ctx, g.cfg.Call, g.cfg.Datacenter, token, acl.Operator, acl.Write)
}
