package access

import (
	"context"
	"slices"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/members"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// Some operations concern all datacenters: the steps of lictor secure, and access to the gossip keys. For these, a datacenter
// trusts the request of another datacenter, and sees no token. So a datacenter with weaker access control must first check the
// caller's token in each stricter datacenter.

// RequireIn returns an error if one of the datacenters is stricter than this datacenter, and denies the token the permission.
func (e *ACLSystem) RequireIn(ctx context.Context, datacenters []string, token string, res acl.Resource, level acl.Level) error {
	for _, dc := range e.stricterDatacenters() {
		if !slices.Contains(datacenters, dc) {
			continue
		}
		if err := e.askPermission(ctx, dc, token, res, level); err != nil {
			return err
		}
	}
	return nil
}

func (e *ACLSystem) askPermission(ctx context.Context, dc, token string, res acl.Resource, level acl.Level) error {
	ctx, cancel := context.WithTimeout(ctx, tokenTimeout)
	defer cancel()
	call := func(ctx context.Context, method string, args, reply any) error {
		return e.CallRemote(ctx, method, args, reply, rpcroute.CallOptions{Datacenter: dc})
	}
	return acl.AskServers(ctx, call, dc, token, res, level)
}

// stricterDatacenters returns the other datacenters that enforce access control, and refuse requests that this datacenter permits.
func (e *ACLSystem) stricterDatacenters() (names []string) {
	var lacking members.Protections // a server that has all of these settings is stricter than this server
	switch settings := e.cfg.Settings; {
	case !settings.Enabled || e.InReportMode():
		lacking = members.Enforcing
	case settings.Default == acl.Write:
		lacking = members.Enforcing | members.DenyByDefault
	default:
		return nil
	}
	for _, s := range members.Servers(e.calls.AllServers()) {
		if s.Status != serf.StatusLeft && !e.calls.Here(s.Datacenter) && s.Has().Includes(lacking) {
			names = append(names, s.Datacenter)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// CopiesEnforcedTokens reports whether this datacenter has copies of tokens that the primary datacenter enforces. In two cases, known
// is false, and copies has no meaning:
//
//   - Gossip has no server of the primary datacenter.
//   - The primary may enforce tokens, and token replication is off. Copies may remain from a time when replication was on.
func (e *ACLSystem) CopiesEnforcedTokens() (copies, known bool) {
	if !e.Secondary() {
		return false, true
	}
	primaryServers := slices.DeleteFunc(members.Servers(e.calls.AllServers()), func(s members.Member) bool {
		return s.Status == serf.StatusLeft || !wire.SameName(s.Datacenter, e.cfg.Settings.PrimaryDatacenter)
	})
	mayEnforce := func(s members.Member) bool { return !s.Lacks().Includes(members.Enforcing) }
	if slices.ContainsFunc(primaryServers, mayEnforce) {
		known = e.cfg.Settings.ReplicateTokens
		return true, known
	}
	known = len(primaryServers) > 0
	return false, known
}
