package security

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/gossip"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file removes revoked and evicted machines from the gossip pools and from the catalog.

// Times for removing a machine from the member list.
const (
	forgetWait  = 20 * time.Second // how long evict waits until the machine is gone
	forgetEvery = time.Second      // between two attempts of the leader to remove the machine
	forgetFor   = time.Hour        // how long after a revocation the leader removes the machine; a later failure is an ordinary outage
)

// forgetWaitPerAgent is added to forgetWait for each agent, because gossip suspects a member for longer in a larger pool.
const forgetWaitPerAgent = 4 * time.Millisecond

// awaitForgotten waits until the leader has removed the names of a machine from all its lists: see listsNode. It reports
// whether they are gone.
func (e *Enforcer) awaitForgotten(ctx context.Context, names []string) bool {
	ctx, cancel := context.WithTimeout(ctx, forgetWait+e.Plan.PerAgent(forgetWaitPerAgent))
	defer cancel()
	for slices.ContainsFunc(names, e.listsNode) {
		if !sleep.For(ctx, forgetEvery/4) {
			return false
		}
	}
	return true
}

// listsNode reports whether the member list, the catalog or the record of lost servers has a node.
func (e *Enforcer) listsNode(node string) bool {
	_, catalogNode := e.cfg.State().Node(nil, node)
	return catalogNode != nil || len(e.cfg.MembersNamed(node)) > 0 || e.isLost(node)
}

func (e *Enforcer) isLost(node string) bool {
	return slices.ContainsFunc(e.cfg.State().Lost().Servers, func(l wire.LostServer) bool { return wire.SameName(l.Node, node) })
}

// announceLeave tells the servers of all datacenters that an evicted server has left. WAN gossip is slow, and would show the server
// as alive for half a minute. The evicted machine cannot refute the message without the new gossip key.
func (e *Enforcer) announceLeave(node string) {
	for _, p := range e.cfg.Remote() {
		m := members.Named(p.Members(), node+"."+e.cfg.Datacenter)
		if m == nil || m.Status != serf.StatusAlive {
			continue
		}
		const prune = false
		if err := p.ForceLeave(m.Name, prune); err != nil {
			e.log.Debug("could not tell others that a machine was evicted", "member", m.Name, "error", err)
		}
	}
}

// forgetRevoked removes machines whose certificates were revoked from the gossip pools and from the catalog, as soon as gossip
// shows them as failed or left. It returns when ctx ends.
func (e *Enforcer) forgetRevoked(ctx context.Context) {
	for ctx.Err() == nil {
		ws, s := state.NewWatchSet(), e.cfg.State()
		_, revoked := s.Revocations(ws)
		recent := slices.DeleteFunc(revoked, func(r *wire.Revocation) bool { return time.Since(r.Time) > forgetFor || s.HasRejoined(r) })
		if len(recent) == 0 {
			ws.WatchCtx(ctx)
			continue
		}
		for _, r := range recent {
			e.forgetNode(ctx, r.Node)
		}
		ws.WatchFor(ctx, forgetEvery)
	}
}

// forgetNode removes a node from each gossip pool in which it has failed or left. Once the LAN pool does not list the node, forgetNode
// also removes it from the catalog.
func (e *Enforcer) forgetNode(ctx context.Context, node string) {
	removeFromPool := func(pool *gossip.Pool, name string) {
		m := members.Named(pool.MembersNamed(name), name)
		if m == nil || m.Status == serf.StatusAlive || m.Status == serf.StatusLeaving { // a live member would refute the message
			return
		}
		const prune = true
		if err := pool.ForceLeave(m.Name, prune); err != nil && ctx.Err() == nil {
			e.log.Warn("could not remove a machine from the member list", "member", m.Name, "error", err)
		}
	}
	removeFromPool(e.cfg.LAN, node)
	for _, p := range e.cfg.Remote() {
		removeFromPool(p, node+"."+e.cfg.Datacenter)
	}
	_, catalogNode := e.cfg.State().Node(nil, node)
	if catalogNode == nil || len(e.cfg.MembersNamed(node)) > 0 {
		return
	}
	req := &wire.DeregisterRequest{Datacenter: e.cfg.Datacenter, Node: catalogNode.Node}
	err := e.calls.Call(call.ByServer(ctx), wire.MethodCatalogDeregister, req, nil)
	if err != nil && ctx.Err() == nil {
		e.log.Warn("could not remove a machine from the catalog", "node", catalogNode.Node, "error", err)
	}
}
