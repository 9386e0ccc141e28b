package call

import (
	"context"
	"fmt"
	"slices"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// While a cluster is taken over, some of its servers and clients are Consul's. This file handles the calls that only one
// of the two programs has, and those for which Consul's agents need a special error.

// AfterTakeover returns an error if a method has to wait for the end of the takeover.
func (ms *Methods) AfterTakeover(method string) error {
	if wire.Methods[method].Program == wire.LictorChange && ms.cfg.State().MayGoBack() {
		return wire.ErrMayGoBack
	}
	return nil
}

// RunsConsul reports whether servers of a datacenter run Consul. Gossip remembers for days those that are gone, and they do
// not count.
func (ms *Methods) RunsConsul(dc string) bool {
	return slices.ContainsFunc(members.Servers(ms.cfg.Everyone()), func(m members.Member) bool {
		return wire.SameName(m.Datacenter, dc) && m.Answers() && !m.IsLictor()
	})
}

// isConsuls reports whether the server with an ID runs Consul.
func (ms *Methods) isConsuls(id string) bool {
	return slices.ContainsFunc(members.Servers(ms.cfg.Members()), func(m members.Member) bool { return m.ID == id && !m.IsLictor() })
}

// fromConsul reports whether an agent of Consul runs at the address of a peer.
func (ms *Methods) fromConsul(peer rpc.Peer) bool {
	return slices.ContainsFunc(ms.cfg.Everyone(), func(m serf.Member) bool {
		return members.CallsFrom(&m, peer.IP()) && !members.Parse(m).IsLictor()
	})
}

// AskAgain returns the method as one that refuses agents of Consul if it cannot answer them at the moment. They then begin
// again with the token. After any other error they would never ask for its policies again, and the token would have no rights
// there until the agent restarts.
func (m Method) AskAgain() Method {
	handle := m.Handle
	m.Handle = func(ctx context.Context, c *rpc.Call) error {
		err := handle(ctx, c)
		if err == nil || wire.RefusedByACLs(err) || wire.WithoutACLs(err) || !m.ms.fromConsul(c.Peer) {
			return err
		}
		return fmt.Errorf("%w: ask again: %w", wire.ErrPermissionDenied, err)
	}
	return m
}

// ForConsul returns a method that only Consul has. A leader that runs Consul gets the requests of Consul's agents as they
// are, and decides about their tokens. Otherwise the answer is refusal.
func (ms *Methods) ForConsul(method string, refusal error) Method {
	return Raw(method, Free, func(ctx context.Context, c *rpc.Call) error {
		addr, id := ms.cfg.Consensus.Leader()
		if id == "" {
			return wire.ErrNoLeader
		}
		if !ms.isConsuls(id) || !ms.fromConsul(c.Peer) {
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
