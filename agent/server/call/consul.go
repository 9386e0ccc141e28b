package call

import (
	"context"
	"fmt"
	"slices"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// While a cluster is taken over, some of its servers and clients run Consul. This file handles the methods that only one of
// the two programs has, and the calls for which Consul's agents need a special error.

// RefuseDuringTakeover returns wire.ErrMayRollBack if the method makes a change that only Lictor knows, and the cluster may still roll
// back to Consul. It does not wait.
func (ms *Methods) RefuseDuringTakeover(method string) error {
	if wire.Methods[method].Program == wire.LictorChange && ms.cfg.State().MayRollBack() {
		return wire.ErrMayRollBack
	}
	return nil
}

// RunsConsul reports whether any live server of dc runs Consul. Gossip remembers departed servers for days, so they are ignored.
func (ms *Methods) RunsConsul(dc string) bool {
	return slices.ContainsFunc(members.Servers(ms.cfg.AllServers()), func(m members.Member) bool {
		return wire.SameName(m.Datacenter, dc) && m.Answers() && !m.IsLictor()
	})
}

// serverRunsConsul reports whether the server with this ID runs Consul.
func (ms *Methods) serverRunsConsul(id string) bool {
	return slices.ContainsFunc(members.Servers(ms.cfg.ServerMembers()), func(m members.Member) bool {
		return m.ID == id && !m.IsLictor()
	})
}

// lacksMethod reports whether the server s runs Consul, and only Lictor has the method.
func (ms *Methods) lacksMethod(s peer, method string) bool {
	onlyLictorHasIt := wire.Methods[method].Program >= wire.LictorMethod
	return onlyLictorHasIt && ms.serverRunsConsul(s.id)
}

// fromConsul reports whether an agent of Consul runs at the address of a peer.
func (ms *Methods) fromConsul(peer rpcserver.Peer) bool {
	candidates := slices.Concat(ms.cfg.MembersAt(peer.IP()), ms.cfg.MembersCallingFrom(peer.IP()), ms.cfg.AllServers())
	return slices.ContainsFunc(candidates, func(m serf.Member) bool {
		return members.CallsFrom(&m, peer.IP()) && !members.Parse(m).IsLictor()
	})
}

// AskAgain returns a variant of m that reports temporary failures to Consul's agents as "permission denied". It is for the
// methods that such an agent calls while it resolves a token. After that error, the agent resolves the token again. After any other
// error it would never ask for the token's policies again, and the token would have no rights on that agent until the agent restarts.
func (m Method) AskAgain() Method {
	handle := m.Handle
	m.Handle = func(ctx context.Context, c *rpcserver.Call) error {
		err := handle(ctx, c)
		if err == nil || wire.RefusedByACLs(err) || wire.WithoutACLs(err) || !m.ms.fromConsul(c.Peer) {
			return err
		}
		return fmt.Errorf("%w: ask again: %w", wire.ErrPermissionDenied, err)
	}
	return m
}

// ForConsul returns a method that only Consul implements. If both the leader and the caller run Consul, the request is
// forwarded unchanged, and the leader checks its token. Otherwise the method returns refusal.
func (ms *Methods) ForConsul(method string, refusal error) Method {
	return Raw(method, Free, func(ctx context.Context, c *rpcserver.Call) error {
		addr, id := ms.cfg.Consensus.Leader()
		if id == "" {
			return wire.ErrNoLeader
		}
		isBetweenConsuls := ms.serverRunsConsul(id) && ms.fromConsul(c.Peer)
		if !isBetweenConsuls {
			return refusal
		}
		var body, reply any
		if err := c.Decode(&body); err != nil {
			return err
		}
		if err := ms.CallServer(ctx, addr, method, &body, &reply); err != nil {
			return Hop(err)
		}
		return c.Reply(reply)
	})
}
