package evict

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
	forgetFor   = time.Hour        // how long after a revocation a failure in gossip is the machine's end, whatever its node has
)

// forgetWaitPerAgent is added to forgetWait for each agent, because gossip suspects a member for longer in a larger pool.
const forgetWaitPerAgent = 4 * time.Millisecond

// awaitForgotten waits until the leader has removed the names of a machine from all its lists: see listsNode. It reports
// whether they are gone.
func (e *Evictor) awaitForgotten(ctx context.Context, names []string) bool {
	ctx, cancel := context.WithTimeout(ctx, forgetWait+e.cfg.Plan.PerAgent(forgetWaitPerAgent))
	defer cancel()
	for slices.ContainsFunc(names, e.listsNode) {
		if !sleep.For(ctx, forgetEvery/4) {
			return false
		}
	}
	return true
}

// listsNode reports whether the member list, the catalog or the record of lost servers has a node.
func (e *Evictor) listsNode(node string) bool {
	return e.nodeOfMachine(node) != nil || len(e.cfg.MembersNamed(node)) > 0 || e.isLost(node)
}

func (e *Evictor) isLost(node string) bool {
	return slices.ContainsFunc(e.cfg.State().Lost().Servers, func(l wire.LostServer) bool { return wire.SameName(l.Node, node) })
}

// announceLeave tells the servers of all datacenters that an evicted server has left. WAN gossip is slow, and would show the server
// as alive for half a minute. The evicted machine cannot refute the message without the new gossip key.
func (e *Evictor) announceLeave(node string) {
	for _, p := range e.cfg.Remote() {
		m := members.Named(p.Members(), node+"."+e.cfg.Datacenter)
		if m == nil || m.Status != serf.StatusAlive {
			continue
		}
		if err := p.ForceLeave(m.Name); err != nil {
			e.log.Debug("could not tell others that a machine was evicted", "member", m.Name, "error", err)
		}
	}
}

// ForgetRevoked removes machines whose certificates were revoked from the gossip pools and from the catalog, as soon as gossip
// shows them as failed or left. It returns when ctx ends. A restore starts it again.
func (e *Evictor) ForgetRevoked(ctx context.Context) {
	for !e.forgetRestored(ctx) && sleep.For(ctx, forgetEvery) {
	}
	for ctx.Err() == nil {
		ws, s := state.NewWatchSet(), e.cfg.State()
		_, revoked := s.Revocations(ws)
		due := slices.DeleteFunc(revoked, func(r *wire.Revocation) bool {
			mayLinger := time.Since(r.Time) <= forgetFor || e.isHearsay(ws, r.Node)
			return !mayLinger || s.HasRejoined(r)
		})
		for _, r := range due {
			e.forgetNode(ctx, r.Node)
		}
		if sleep.For(ctx, forgetEvery) && len(due) == 0 {
			ws.WatchCtx(ctx)
		}
	}
}

// isHearsay reports whether the catalog has a node that nobody uses, and that no agent has registered. A member that has missed an eviction
// can bring the machine's name back into gossip, however late, and the leader then registers such a node.
func (e *Evictor) isHearsay(ws state.WatchSet, name string) bool {
	s := e.cfg.State()
	_, node := s.Node(ws, name)
	if node == nil {
		return false
	}
	_, isFromAgent := node.Meta[wire.SegmentMeta]
	return !isFromAgent && s.HasOnlySerfHealth(name)
}

// forgetRestored deletes the nodes of evicted machines that a restore has brought back, unless somebody has taken their place. It returns
// false if it must be repeated.
func (e *Evictor) forgetRestored(ctx context.Context) (done bool) {
	restored := e.cfg.State().EvictedNodes()
	if len(restored) == 0 {
		return true
	}
	rows := e.cfg.Certificates.MemberRows()
	for name, index := range restored {
		_, node := e.cfg.State().Node(nil, name)
		isMember := len(e.cfg.MembersNamed(name)) > 0 || slices.ContainsFunc(rows, func(row *wire.RosterRow) bool { return wire.SameName(row.Node, name) })
		if node != nil && node.ModifyIndex == index && !isMember && !e.deregister(ctx, node) {
			return false
		}
	}
	return e.calls.WriteNotes(ctx, state.EvictedNodes{}.Change()) == nil
}

// forgetNode removes a revoked machine from each gossip pool in which it has failed or left. Once the LAN pool does not list the machine,
// forgetNode also removes its node from the catalog.
func (e *Evictor) forgetNode(ctx context.Context, node string) {
	removeFromPool := func(pool *gossip.Pool, name string) {
		m := members.Named(pool.MembersNamed(name), name)
		if m == nil || m.Status == serf.StatusAlive || m.Status == serf.StatusLeaving { // a live member would refute the message
			return
		}
		if err := pool.Prune(m.Name); err != nil && ctx.Err() == nil {
			e.log.Warn("could not remove a machine from the member list", "member", m.Name, "error", err)
		}
	}
	removeFromPool(e.cfg.LAN, node)
	for _, p := range e.cfg.Remote() {
		removeFromPool(p, node+"."+e.cfg.Datacenter)
	}
	if catalogNode := e.nodeOfMachine(node); catalogNode != nil && len(e.cfg.MembersNamed(node)) == 0 {
		e.deregister(ctx, catalogNode)
	}
}

// nodeOfMachine returns the catalog's node with the name of a machine. It returns nil if there is none, or if the node was registered through
// the API after the machine's revocation.
func (e *Evictor) nodeOfMachine(name string) *wire.Node {
	s := e.cfg.State()
	_, node := s.Node(nil, name)
	if r := s.Revocation(name); node != nil && r != nil && node.ModifyIndex > r.ModifyIndex && len(s.ChecksWithID(name, wire.SerfHealth)) == 0 {
		return nil
	}
	return node
}

// deregister deletes a node from the catalog, and reports whether that has succeeded.
func (e *Evictor) deregister(ctx context.Context, node *wire.Node) bool {
	req := &wire.DeregisterRequest{Datacenter: e.cfg.Datacenter, Node: node.Node}
	err := e.calls.Call(call.ByServer(ctx), wire.MethodCatalogDeregister, req, nil)
	if err != nil && ctx.Err() == nil {
		e.log.Warn("could not remove a machine from the catalog", "node", node.Node, "error", err)
	}
	return err == nil
}
